//! Compares a member with each peer once after its start, in the background.
//!
//! A takeover by release 0.1.1 could leave members with different states at the same log index, which their
//! files do not reveal. Such members may have no revision in common, so monotonic counters are compared by
//! log index before the hashes are. A difference in keys or users raises the CORRUPT alarm; a difference in
//! leases or members is logged.
//!
//! A hash reads the whole database and cannot be cancelled. The comparison therefore waits for each hash, and does not
//! repeat hashes that take long.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_core::node::Status;
use cairn_core::node::condition::Limit;
use cairn_core::types::{Index, MemberId};
use cairn_net::dispatch::handle::Handle;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::Checks;
use crate::driver::peer_calls::{Hash, other_members, own_hash, peer_hash, peer_report};
use crate::log::hex;

/// The delay before the first round, which doubles with each round. A peer that starts later runs the
/// comparison itself.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const ROUNDS: u32 = 9;
/// The round from which a difference is reported although some peers have not been compared.
const REPORT_FROM_ROUND: u32 = 3;
const REPORT_RETRY: Duration = Duration::from_millis(100);
/// The time for a peer's hash, which suffices for 100 GB at 30 MB/s.
const HASH_TIMEOUT: Duration = Duration::from_secs(3600);

/// How a peer's data relates to this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Same,
    /// At the same log index, the peer has fewer changes, more changes, or equally many but different
    /// changes.
    Differs(Ordering),
}

impl Checks {
    pub(super) async fn check_divergence(self, handle: Handle) {
        let mut status = self.status.clone();
        let mut compared = BTreeMap::new();
        let mut hashing = Duration::ZERO;
        for round in 0..ROUNDS {
            sleep(FIRST_PAUSE * (1 << round)).await;
            let serving = status.wait_for(|status| {
                status.published && !status.leader.is_none() && !status.is_limited(Limit::Migration)
            });
            let Ok((local, peers)) = serving.await.map(|status| (status.member_id, other_members(&status)))
            else {
                return;
            };
            compared.retain(|id, _| peers.contains(id));
            let mut own = None;
            for id in &peers {
                if !compared.contains_key(id)
                    && let Some(comparison) = self.compare_peer(&handle, *id, &mut own, &mut hashing).await
                {
                    compared.insert(*id, comparison);
                }
            }
            let (complete, suspects) = (compared.len() == peers.len(), suspects(local, &compared));
            if suspects.is_empty() && complete {
                if !peers.is_empty() {
                    tracing::info!("this member's keys match its peers' keys");
                }
                return;
            }
            if !suspects.is_empty() && (complete || round >= REPORT_FROM_ROUND) {
                let alarms = futures::future::try_join_all(
                    suspects.into_iter().map(|id| self.raise_alarm(&handle, id)),
                );
                match alarms.await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::warn!(error, "cannot raise the alarm for a member that has diverged")
                    }
                }
            }
        }
        tracing::info!("could not compare this member's keys with every peer");
    }

    /// Returns `None` if the peer cannot be compared at the moment. `own` caches this member's hash for the
    /// next peer. `hashing` is the time that all hashes have taken.
    async fn compare_peer(
        &self,
        handle: &Handle,
        id: MemberId,
        own: &mut Option<Hash>,
        hashing: &mut Duration,
    ) -> Option<Comparison> {
        let (before, peer, after) = timeout(self.timeout, self.enclose_report(id)).await.ok()??;
        let report = |what: &str| {
            tracing::error!(
                "remote-peer-id" = hex(id),
                "local-member-revision" = after.revision,
                "remote-peer-revision" = peer["revision"].as_i64(),
                "local-member-keys" = after.store_counts.keys,
                "remote-peer-keys" = peer["keys"].as_i64(),
                "this member and a peer have diverged: their {what} differ; replace the member whose data is wrong"
            );
        };
        if peer["applied"] == after.applied.0 {
            let members: Vec<_> =
                after.members.iter().map(|member| (hex(member.id), member.is_learner)).collect();
            for (what, own) in [("leases", json!(after.leases)), ("members", json!(members))] {
                if peer.get(what).is_some_and(|theirs| *theirs != own) {
                    report(what);
                }
            }
        }
        // Healthy etcd members may have different auth revisions, so only the existence of users is compared.
        let has_users = |revision: u64| i64::from(revision > 1);
        for (what, low, theirs, high) in [
            ("revisions", before.revision, peer["revision"].as_i64(), after.revision),
            (
                "users",
                has_users(before.auth_revision),
                peer["authRevision"].as_u64().map(has_users),
                has_users(after.auth_revision),
            ),
        ] {
            if let Some(theirs) = theirs.filter(|theirs| !(low..=high).contains(theirs)) {
                report(what);
                return Some(Comparison::Differs(theirs.cmp(&low)));
            }
        }
        if before.revision == 1 {
            return Some(Comparison::Same);
        }
        let started = Instant::now();
        let own = match *own {
            Some(own) => own,
            None if *hashing > self.timeout => return None,
            None => *own.insert(own_hash(handle, before.revision).await.ok()?),
        };
        let theirs = peer_hash(self.peers.transport(), id, own.hash_revision, HASH_TIMEOUT).await;
        *hashing += started.elapsed();
        let theirs = theirs.ok()?;
        if theirs.compact_revision != own.compact_revision {
            return None;
        }
        if theirs.hash == own.hash {
            return Some(Comparison::Same);
        }
        report("hashes");
        Some(Comparison::Differs(Ordering::Equal))
    }

    /// Fetches a peer's report, and returns it between two statuses of this member whose applied indexes
    /// enclose the peer's.
    async fn enclose_report(&self, id: MemberId) -> Option<(Status, Value, Status)> {
        let mut status = self.status.clone();
        let before = status.borrow().clone();
        loop {
            let peer = peer_report(self.peers.transport(), id, self.timeout).await.ok()?;
            let applied = Index(peer["applied"].as_u64()?);
            if applied >= before.applied {
                let after = status.wait_for(|status| status.applied >= applied).await.ok()?.clone();
                // A migration may clear the history.
                return (!before.is_limited(Limit::Migration) && !after.is_limited(Limit::Migration))
                    .then_some((before, peer, after));
            }
            sleep(REPORT_RETRY).await;
        }
    }
}

/// Returns the members to raise the alarm for, where ID 0 means an unidentified member. A majority alone is
/// no proof, because every member that was added after a takeover may lack the same data.
fn suspects(local: MemberId, compared: &BTreeMap<MemberId, Comparison>) -> Vec<MemberId> {
    let agreeing = compared.values().filter(|comparison| **comparison == Comparison::Same).count();
    let votes = (compared.len() - agreeing).cmp(&(agreeing + 1));
    let suspect = |(id, comparison): (&MemberId, &Comparison)| {
        let Comparison::Differs(changes) = *comparison else { return None };
        Some(match changes.then(votes) {
            _ if changes == votes.reverse() => MemberId::NONE,
            Ordering::Less => *id,
            _ => local,
        })
    };
    let mut suspects: Vec<MemberId> = compared.iter().filter_map(suspect).collect();
    suspects.dedup();
    suspects
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Differs, Same};
    use super::Ordering::{Equal, Greater, Less};
    use super::*;

    #[test]
    fn a_member_is_blamed_only_if_the_evidence_agrees() {
        let named = |peers: &[Comparison]| {
            suspects(MemberId(1), &(2..).map(MemberId).zip(peers.iter().copied()).collect())
        };
        assert_eq!(named(&[Same, Same]), []);
        assert_eq!(named(&[Differs(Less)]), [MemberId(2)]);
        assert_eq!(named(&[Differs(Greater)]), [MemberId(1)]);
        assert_eq!(named(&[Differs(Equal)]), [MemberId::NONE]);
        assert_eq!(named(&[Same, Differs(Equal)]), [MemberId(3)]);
        assert_eq!(named(&[Differs(Equal), Differs(Equal)]), [MemberId(1)]);
        assert_eq!(named(&[Differs(Less), Differs(Less)]), [MemberId::NONE], "the majority lacks data");
        assert_eq!(named(&[Same, Differs(Greater)]), [MemberId::NONE]);
    }
}
