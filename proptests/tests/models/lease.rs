//! The lessor against its promises to clients, under a series of leaders whose checkpoints are applied late.
//!
//! A lease is never revoked before the time that was promised to its client. Its remaining TTL grows only by a
//! renewal, or back to the last checkpoint after a leader change.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lease::{Lease, Lessor, LessorOptions};
use cairn_core::time::Time;
use cairn_core::types::{Index, LeaseId, Term};
use cairn_proptests::{Coverage, check, config, operations};
use proptest::prelude::*;
use proptest::sample;

#[derive(Clone, Debug)]
enum Op {
    Grant {
        id: LeaseId,
        ttl: i64,
    },
    Renew(sample::Index),
    ProposeCheckpoints,
    ApplyCheckpoints(usize),
    /// Collects the expired leases. Their revocations are either applied or lost.
    Expire {
        revoke: bool,
    },
    ChangeLeader,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        10 => (any::<LeaseId>(), 0..2000_i64).prop_map(|(id, ttl)| Op::Grant { id, ttl }),
        10 => any::<sample::Index>().prop_map(Op::Renew),
        5 => Just(Op::ProposeCheckpoints),
        5 => (0..4_usize).prop_map(Op::ApplyCheckpoints),
        19 => any::<bool>().prop_map(|revoke| Op::Expire { revoke }),
        1 => Just(Op::ChangeLeader),
    ]
}

/// Returns a new leader's lessor. It writes few checkpoints, 300 s apart.
fn leader(leases: &[Lease], now: Time) -> Lessor {
    let mut lessor = Lessor::new(2, LessorOptions { checkpoints_per_ttl: 1, ..LessorOptions::default() });
    let row = |lease: &Lease| (Bytes::copy_from_slice(&Lease::key(lease.id)), lease.encode().into());
    lessor.load(leases.iter().map(row), Term(1)).unwrap();
    lessor.promote(now, &[]);
    lessor
}

struct Run<'a> {
    lessor: Lessor,
    now: Time,
    /// The time until which each lease was promised to its client.
    promised: BTreeMap<LeaseId, Time>,
    /// The largest remaining TTL that each lease may report.
    ttl_max: BTreeMap<LeaseId, i64>,
    /// Checkpoints that are proposed but not applied.
    proposed: VecDeque<(LeaseId, i64)>,
    coverage: &'a Coverage,
}

impl Run<'_> {
    fn apply(&mut self, op: Op) {
        let now = self.now;
        match op {
            Op::Grant { id, ttl } => {
                if let Ok(lease) = self.lessor.grant(id, ttl, now) {
                    self.promise(id, lease.ttl);
                }
            }
            Op::Renew(_) if self.lessor.count() == 0 => {}
            Op::Renew(which) => self.renew(*which.get(&self.lessor.leases())),
            Op::ProposeCheckpoints => self.proposed.extend(self.lessor.checkpoints_due(now, Index(1))),
            Op::ApplyCheckpoints(count) => self.apply_checkpoints(count),
            Op::Expire { revoke } => {
                for id in self.lessor.due(now) {
                    assert!(self.promised[&id] <= now, "lease {id} expired early");
                    if revoke {
                        self.lessor.revoke(id).unwrap();
                        self.coverage.add("revocation", 1);
                    }
                }
            }
            Op::ChangeLeader => self.change_leader(),
        }
        self.lessor.invariants();
        for id in self.lessor.leases() {
            let remaining = self.lessor.time_to_live(id, now).unwrap().1;
            let before = self.ttl_max.insert(id, remaining).unwrap();
            assert!(remaining <= before, "the TTL of lease {id} grew from {before} s to {remaining} s");
        }
    }

    fn promise(&mut self, id: LeaseId, ttl: i64) {
        self.promised.insert(id, self.now + Duration::from_secs(ttl.unsigned_abs()));
        self.ttl_max.insert(id, ttl);
    }

    fn renew(&mut self, id: LeaseId) {
        // Checkpoints are proposed at index 1, which counts as applied once none of them is pending.
        let applied = u64::from(self.proposed.is_empty());
        let Some(renewal) = self.lessor.renew(id, self.now, self.now, Index(applied)) else { return };
        assert!(self.promised[&id] > self.now, "lease {id} was renewed after its expiry");
        self.promise(id, renewal.ttl);
        self.coverage.add("renewal", 1);
        if renewal.reset_checkpoint {
            // The reset is applied after all earlier proposals.
            self.proposed.push_back((id, 0));
            self.apply_checkpoints(usize::MAX);
        }
    }

    fn apply_checkpoints(&mut self, count: usize) {
        for (id, remaining) in self.proposed.drain(..count.min(self.proposed.len())) {
            self.lessor.checkpoint(id, remaining, Term(1));
        }
    }

    fn change_leader(&mut self) {
        // The old leader's checkpoints are committed, even if they are stale.
        self.proposed.extend(self.lessor.checkpoints_due(self.now, Index(1)));
        self.apply_checkpoints(usize::MAX);
        self.lessor.invariants();
        let leases: Vec<Lease> =
            self.lessor.leases().iter().map(|id| self.lessor.lease(*id).unwrap()).collect();
        self.lessor.demote();
        assert!(self.lessor.due(self.now + Duration::from_secs(100_000)).is_empty());
        self.lessor = leader(&leases, self.now);
        self.coverage.add("leader change", 1);
        // The new leader may promise more than the old leader did, up to the last checkpoint.
        for lease in leases {
            let remaining = self.lessor.time_to_live(lease.id, self.now).unwrap().1;
            let until = self.now + Duration::from_secs(remaining.unsigned_abs());
            self.promised.entry(lease.id).and_modify(|promised| *promised = until.max(*promised));
            self.ttl_max.insert(lease.id, lease.seconds_left());
        }
    }
}

#[test]
fn a_lease_never_expires_early_and_its_ttl_never_grows_without_cause() {
    let coverage = Coverage::default();
    check(config(300), operations((0..20_000_u64, op()), 200..=600), |steps| {
        let (promised, ttl_max, proposed) = Default::default();
        let mut run = Run {
            lessor: leader(&[], Time(0)),
            now: Time(0),
            promised,
            ttl_max,
            proposed,
            coverage: &coverage,
        };
        for (pause_millis, op) in steps {
            run.now = run.now + Duration::from_millis(pause_millis);
            run.apply(op);
        }
    });
    coverage.require(1000, &["revocation", "renewal"]);
    coverage.require(300, &["leader change"]);
}
