//! The lessor's rules, one per test. Its model test is in `proptests`.

use super::*;

fn at(seconds: u64) -> Time {
    Time(0) + Duration::from_secs(seconds)
}

/// Returns a lessor that writes few checkpoints, 300 s apart.
fn lessor() -> Lessor {
    Lessor::new(2, LessorOptions { checkpoints_per_ttl: 1, ..LessorOptions::default() })
}

fn primary() -> Lessor {
    let mut lessor = lessor();
    lessor.promote(Time(0), &[]);
    lessor
}

fn rows(leases: &[Lease]) -> Vec<(Bytes, Bytes)> {
    leases.iter().map(|l| (Bytes::copy_from_slice(&Lease::key(l.id)), l.encode().into())).collect()
}

#[test]
fn grant_checks_the_ttl_and_the_id() {
    let mut l = lessor();
    assert_eq!(l.grant(1, TTL_MAX + 1, at(0)), Err(Error::LeaseTtlTooLarge));
    assert_eq!(l.grant(1, TTL_MAX, at(0)).unwrap().ttl, TTL_MAX);
    assert_eq!(l.grant(1, 10, at(0)), Err(Error::LeaseExists));
    assert_eq!(l.grant(1, TTL_MAX + 1, at(0)), Err(Error::LeaseTtlTooLarge));
    assert_eq!(l.grant(2, 0, at(0)).unwrap().ttl, 2);
    assert_eq!(l.grant(3, -5, at(0)).unwrap().ttl, 2);
    assert_eq!(l.grant(-4, 60, at(0)).unwrap(), Lease { id: -4, ttl: 60, remaining_ttl: 0 });
    assert_eq!(l.granted_ttl(-5), 2);
    assert!(l.contains(-4));
    assert_eq!(l.revoke(-4), Ok(()));
    assert_eq!(l.revoke(-4), Err(Error::LeaseNotFound));
    assert!(!l.contains(-4));
    l.invariants();
}

#[test]
fn rows_survive_a_restart_with_negative_ids() {
    let leases = [
        Lease { id: i64::MIN, ttl: 10, remaining_ttl: 0 },
        Lease { id: -1, ttl: TTL_MAX, remaining_ttl: 4711 },
        Lease { id: i64::MAX, ttl: 2, remaining_ttl: 1 },
    ];
    let mut l = primary();
    l.grant(5, 10, at(0)).unwrap();
    l.load(rows(&leases), Term(1)).unwrap();
    assert!(!l.is_primary() && !l.contains(5));
    for lease in leases {
        assert_eq!(l.lease(lease.id), Some(lease));
        assert_eq!(Lease::decode(&Lease::key(lease.id), &lease.encode()), Ok(lease));
    }
    l.invariants();
    let good = leases[1].encode();
    for bad in [&good[..16], &[&good[..], &[0]].concat(), &[&[9], &good[1..]].concat(), &[]] {
        assert!(Lease::decode(&Lease::key(1), bad).is_err());
    }
    assert!(Lease::decode(&[1, 2], &good).is_err());
}

#[test]
fn chosen_ids_are_positive_and_unused() {
    let mut l = lessor();
    let first = l.choose_id(7);
    assert!(first > 0);
    l.grant(first, 10, at(0)).unwrap();
    let second = l.choose_id(7);
    assert!(second > 0 && second != first);
}

#[test]
fn an_expired_lease_is_reported_until_it_is_revoked_and_cannot_be_renewed() {
    let mut l = primary();
    l.grant(1, 10, at(0)).unwrap();
    l.grant(2, 5, at(0)).unwrap();
    assert_eq!(l.leases(), [2, 1]);
    assert_eq!(l.next_deadline(), Some(at(5)));
    assert!(l.due(at(4)).is_empty());
    assert_eq!(l.renew(1, at(4), at(4), Index(1)), Some(Renewal { ttl: 10, reset_checkpoint: false }));
    assert_eq!(l.time_to_live(1, at(4)), Some((10, 10)));
    assert_eq!(l.time_to_live(1, at(6)), Some((10, 8)));
    assert_eq!(l.time_to_live(3, at(6)), None);
    assert_eq!(l.due(at(5)), [2]);
    assert!(l.due(at(5)).is_empty());
    assert_eq!(l.renew(2, at(5), at(5), Index(1)), None, "expired, though not revoked yet");
    assert_eq!(l.time_to_live(2, at(6)), Some((5, 0)));
    assert_eq!(l.next_deadline(), Some(at(8)));
    assert_eq!(l.due(at(8)), [2]);
    l.revoke(2).unwrap();
    assert!(l.due(at(11)).is_empty());
    assert_eq!(l.due(at(20)), [1]);
    assert_eq!(l.renew(3, at(1), at(1), Index(1)), None, "unknown");
    l.invariants();
}

#[test]
fn a_deposed_leader_neither_revokes_nor_renews() {
    let mut l = primary();
    l.grant(1, 10, at(0)).unwrap();
    l.grant(2, 1000, at(0)).unwrap();
    l.demote();
    assert_eq!(l.next_deadline(), None);
    assert!(l.due(at(1000)).is_empty());
    assert!(l.checkpoints_due(at(1000), Index(1)).is_empty());
    assert_eq!(l.renew(1, at(1), at(1), Index(1)), None);
    l.grant(3, 10, at(1)).unwrap();
    assert_eq!(l.leases(), [1, 2, 3]);
    assert!(l.due(at(1000)).is_empty());
    l.invariants();
    l.promote(at(1000), &[]);
    l.invariants();
    assert_eq!(l.renew(1, at(1001), at(1001), Index(1)), Some(Renewal { ttl: 10, reset_checkpoint: false }));
    assert_eq!(l.due(at(1010)), [3]);
}

#[test]
fn expiries_are_rate_limited_and_ordered() {
    let mut l = primary();
    for id in 1..=2500 {
        l.grant(id, 10, at(0)).unwrap();
    }
    let mut reported: Vec<(Time, usize)> = Vec::new();
    let mut order = Vec::new();
    let mut now = at(10);
    while order.len() < 2500 {
        let ids = l.due(now);
        assert!(ids.len() <= 500);
        reported.push((now, ids.len()));
        for &id in &ids {
            l.revoke(id).unwrap();
        }
        order.extend(ids);
        l.invariants();
        now = now + Duration::from_millis(37);
    }
    assert_eq!(order, (1..=2500).collect::<Vec<_>>());
    for (i, &(start, _)) in reported.iter().enumerate() {
        let within = reported[i..].iter().take_while(|(at, _)| at.since(start) < SECOND);
        assert!(within.map(|(_, count)| count).sum::<usize>() <= 1000);
    }
    // When the rate limit is reached, the next deadline is the end of the current second, so the caller does
    // not spin.
    let mut l = primary();
    for id in 1..=1500 {
        l.grant(id, 10, at(0)).unwrap();
    }
    assert_eq!((l.due(at(10)).len(), l.due(at(10)).len(), l.due(at(10)).len()), (500, 500, 0));
    assert_eq!(l.next_deadline(), Some(at(11)));
    assert_eq!(l.due(at(11)).len(), 500);
}

#[test]
fn checkpoints_survive_a_leader_change() {
    let mut l = primary();
    l.grant(1, 1000, at(0)).unwrap();
    l.grant(2, 300, at(0)).unwrap();
    assert_eq!(l.next_deadline(), Some(at(300)));
    assert!(l.checkpoints_due(at(299), Index(1)).is_empty());
    assert_eq!(l.checkpoints_due(at(300), Index(1)), [(1, 700)], "only leases longer than the interval");
    assert_eq!(l.checkpoint(1, 700, Term(1)), Some(Lease { id: 1, ttl: 1000, remaining_ttl: 700 }));
    assert_eq!(l.checkpoint(9, 700, Term(1)), None);
    assert_eq!(l.time_to_live(1, at(310)), Some((1000, 690)), "the leader's own timer keeps running");
    assert_eq!(l.checkpoints_due(at(605), Index(1)), [(1, 395)]);
    l.demote();
    assert_eq!(l.time_to_live(1, at(700)), Some((1000, 700)));
    l.promote(at(700), &[]);
    assert_eq!(l.time_to_live(1, at(700)), Some((1000, 700)), "not the full TTL again");
    // A renewal restores the full TTL. It requests a reset of the checkpoint until that reset is applied.
    assert_eq!(l.renew(1, at(800), at(800), Index(1)), Some(Renewal { ttl: 1000, reset_checkpoint: true }));
    assert_eq!(l.renew(1, at(801), at(801), Index(1)), Some(Renewal { ttl: 1000, reset_checkpoint: true }));
    l.checkpoint(1, 0, Term(1));
    assert_eq!(l.renew(1, at(802), at(802), Index(1)), Some(Renewal { ttl: 1000, reset_checkpoint: false }));
    l.demote();
    l.promote(at(900), &[]);
    assert_eq!(l.time_to_live(1, at(900)), Some((1000, 1000)));
    assert_eq!(l.checkpoint(1, 5000, Term(1)).unwrap().remaining_ttl, 1000, "never above the TTL");
    l.invariants();
}

#[test]
fn a_renewal_resets_a_checkpoint_that_is_still_in_flight() {
    let mut l = primary();
    l.grant(1, 1000, at(0)).unwrap();
    assert_eq!(l.checkpoints_due(at(300), Index(1)), [(1, 700)]);
    for _ in 0..2 {
        assert_eq!(
            l.renew(1, at(301), at(301), Index::ZERO),
            Some(Renewal { ttl: 1000, reset_checkpoint: true })
        );
    }
    l.checkpoint(1, 700, Term(1));
    assert_eq!(l.renew(1, at(301), at(301), Index(1)), Some(Renewal { ttl: 1000, reset_checkpoint: true }));
    l.checkpoint(1, 0, Term(1));
    assert_eq!(l.renew(1, at(301), at(301), Index(2)), Some(Renewal { ttl: 1000, reset_checkpoint: false }));
    l.invariants();
    assert_eq!(l.checkpoints_due(at(800), Index(3)), []);
    assert_eq!(l.checkpoints_due(at(801), Index(3)), [(1, 500)]);
}

#[test]
fn a_new_leader_starts_the_timers_of_many_leases_in_slices() {
    let options = LessorOptions { started_max: 10, ..LessorOptions::default() };
    let mut l = Lessor::new(2, options);
    for id in 1..=35 {
        l.grant(id, 10 + id, at(0)).unwrap();
    }
    l.promote(at(100), &[]);
    l.invariants();
    assert_eq!((l.due.len(), l.next_deadline()), (10, Some(Time(0))));
    // Responses are the same whether or not a lease's timer has been started yet.
    assert_eq!(l.time_to_live(30, at(101)), Some((40, 39)));
    assert_eq!(l.leases(), (1..=35).collect::<Vec<_>>());
    assert_eq!(l.renew(30, at(101), at(101), Index(1)), Some(Renewal { ttl: 40, reset_checkpoint: false }));
    l.revoke(29).unwrap();
    l.grant(-5, 60, at(101)).unwrap();
    for started in [22, 31, 35, 35] {
        assert!(l.due(at(102)).is_empty());
        l.invariants();
        assert_eq!(l.due.len(), started);
    }
    assert_eq!(l.time_to_live(30, at(102)), Some((40, 39)));
    assert_eq!(l.due(at(111)), [1]);
    l.demote();
    l.promote(at(200), &[]);
    l.demote();
    assert!(l.due(at(1000)).is_empty());
    l.invariants();
}

#[test]
fn short_leases_are_checkpointed_unless_they_are_renewed() {
    let mut l = Lessor::new(2, LessorOptions::default());
    l.promote(at(0), &[]);
    for id in [1, 2] {
        l.grant(id, 25, at(0) + Duration::from_millis(250)).unwrap();
    }
    let mut left = 25;
    for tenth in 3..=240 {
        let now = at(0) + Duration::from_millis(100 * tenth);
        if tenth % 80 == 5 {
            assert_eq!(
                l.renew(2, now, now, Index(1)),
                Some(Renewal { ttl: 25, reset_checkpoint: false }),
                "{tenth}"
            );
        }
        for (id, seconds) in l.checkpoints_due(now, Index(1)) {
            assert_eq!((id, seconds), (1, left - 1), "only the abandoned lease is checkpointed");
            left = l.checkpoint(id, seconds, Term(1)).unwrap().remaining_ttl;
        }
        let exact = l.time_to_live(1, now).unwrap().1;
        assert!((exact..=exact + 1).contains(&left), "{left} s are checkpointed, {exact} s are left");
    }
    l.invariants();
}

/// A renewal that must reset a checkpoint waits for the disks, and a stall would make its client give the lease up.
#[test]
fn the_renewals_of_the_go_client_need_no_log_entry() {
    for ttl in 3..40 {
        let mut l = Lessor::new(2, LessorOptions::default());
        l.promote(at(0), &[]);
        l.grant(1, ttl, at(0)).unwrap();
        l.renew(1, at(0), at(0), Index(1)).unwrap();
        let latest = at(0) + seconds(ttl) / 3 + Duration::from_millis(600);
        assert_eq!(l.checkpoints_due(latest, Index(2)), [], "TTL {ttl}");
    }
}

#[test]
fn checkpoints_are_bounded() {
    let mut l = primary();
    for id in 1..=2500 {
        l.grant(id, 1000, at(0)).unwrap();
    }
    let sizes: Vec<usize> = (0..4).map(|_| l.checkpoints_due(at(300), Index(1)).len()).collect();
    assert_eq!(sizes, [1000, 1000, 500, 0]);
}

#[test]
fn a_lease_stays_renewable_for_a_grace_period_after_an_outage() {
    for (ttl, after_outage, deadline) in [(60, false, 3), (60, true, 10), (6, true, 6)] {
        let mut l = lessor();
        l.load(rows(&[1, 2].map(|id| Lease { id, ttl, remaining_ttl: 3 })), Term(1)).unwrap();
        l.promote(at(0), after_outage.then(|| Grace::starting(Term(2), at(0))).as_slice());
        assert_eq!(l.time_to_live(1, at(0)), Some((ttl, 3)), "the grace period is not reported");
        let last = at(deadline - 1);
        assert!(l.due(last).is_empty());
        assert!(l.renew(1, last, last, Index(1)).is_some());
        assert_eq!(l.due(at(deadline)), [2]);
        l.invariants();
    }
}

/// Returns how many seconds of leadership pass until an abandoned lease expires, if each leadership lasts
/// `term` seconds and follows an outage.
fn lifetime_between_outages(ttl: i64, term: u64) -> Option<u64> {
    let mut l = Lessor::new(2, LessorOptions::default());
    l.grant(1, ttl, at(0)).unwrap();
    let mut graces = Vec::new();
    (0..10 * ttl.unsigned_abs()).find(|second| {
        let now = at(*second);
        for (id, left) in l.checkpoints_due(now, Index(1)) {
            l.checkpoint(id, left, Term(graces.len() as u64));
        }
        let expired = !l.due(now).is_empty();
        if second % term == 0 {
            graces.push(Grace::starting(Term(graces.len() as u64 + 1), now));
            l.promote(now, &graces[graces.len().saturating_sub(10)..]);
        }
        l.invariants();
        expired
    })
}

#[test]
fn an_abandoned_lease_expires_despite_repeated_outages() {
    for ttl in [2, 5, 12, 45, 600, 3600] {
        for term in 1..=40 {
            let lifetime = lifetime_between_outages(ttl, term).expect("the lease expires") as i64;
            // A long lease has fewer checkpoints, so up to half of a short leadership is not counted.
            let bound = if ttl < 60 { ttl + GRACE_SECONDS } else { 2 * ttl + GRACE_SECONDS };
            assert!((ttl..=bound).contains(&lifetime), "TTL {ttl}, terms of {term} s: {lifetime} s");
        }
    }
}
