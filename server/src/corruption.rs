//! Detects corruption by comparing the hashes of the members' data.
//!
//! `InitialCorruptCheck` compares before a member serves. `--corrupt-check-time` and `CompactHashCheck` make
//! the leader compare periodically. Regardless of flags, a member also compares itself with its peers once
//! after each start (see `divergence`).
//!
//! Two hashes are compared only if they cover the same history after the same compaction. A member that does
//! not respond, lags behind or has compacted further is skipped: an incomplete check raises no alarm.

mod divergence;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::api::{AlarmAction, AlarmKind, AlarmMember, AlarmRequest, Request};
use cairn_core::cluster::quorum;
use cairn_core::mvcc::StoreView;
use cairn_core::node::{Role, Status};
use cairn_core::types::MemberId;
use cairn_net::dispatch::handle::Handle;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::driver::Peers;
use crate::driver::peer_calls::{Hash, other_members, own_hash, peer_hash};
use crate::log::hex;

/// The pause before the initial check retries an unreachable peer.
const REACH_RETRY: Duration = Duration::from_millis(50);

/// The handles that the corruption checks use.
#[derive(Clone)]
pub(crate) struct Checks {
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<Status>,
    /// The timeout for computing or fetching a hash.
    pub(crate) timeout: Duration,
}

type PeerHashes = Vec<(MemberId, Result<Hash, String>)>;

impl Checks {
    async fn peer_hashes(&self, revision: i64) -> PeerHashes {
        let peers = other_members(&self.status.borrow());
        let requests = peers.into_iter().map(|id| async move {
            (id, peer_hash(self.peers.transport(), id, revision, self.timeout).await)
        });
        join_all(requests).await
    }

    /// Compares this member's initial state with its peers'. Unreachable peers do not prevent the start,
    /// because the whole cluster may be starting.
    pub(crate) async fn initial(&self, view: &StoreView, dial_timeout: Duration) -> Result<(), String> {
        let local = hex(self.status.borrow().member_id);
        tracing::info!("local-member-id" = local, "starting initial corruption check");
        let failed = |what: String| format!("{local} failed to fetch hash ({what})");
        let own = view
            .hash_kv(0)
            .map_err(|fatal| failed(fatal.message))?
            .map_err(|error| failed(error.to_string()))?;
        let urls: Vec<String> =
            self.status.borrow().members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let dialer = cairn_client::dial::Dialer::default();
        join_all(urls.iter().map(|url| dialer.look_up(url))).await;
        let deadline = Instant::now() + dial_timeout;
        let mut hashes = self.peer_hashes(own.hash_revision).await;
        while hashes.iter().any(|(_, result)| result.is_err()) && Instant::now() < deadline {
            tokio::time::sleep(REACH_RETRY).await;
            hashes = self.peer_hashes(own.hash_revision).await;
        }
        let mut mismatches = 0;
        for (id, result) in hashes {
            let peer = hex(id);
            match result {
                Err(error) => {
                    tracing::warn!("remote-peer-id" = peer, error, "cannot fetch hash from remote peer");
                }
                Ok(theirs) if theirs.compact_revision != own.compact_revision => tracing::warn!(
                    "remote-peer-id" = peer,
                    "local-member-compact-revision" = own.compact_revision,
                    "remote-peer-compact-revision" = theirs.compact_revision,
                    "found different compact revision values from remote peer"
                ),
                Ok(theirs) if theirs.hash != own.hash => {
                    tracing::warn!(
                        "remote-peer-id" = peer,
                        "local-member-revision" = own.hash_revision,
                        "local-member-hash" = own.hash,
                        "remote-peer-hash" = theirs.hash,
                        "found different hash values from remote peer"
                    );
                    mismatches += 1;
                }
                Ok(_) => {}
            }
        }
        if mismatches > 0 {
            return Err(format!("{local} found data inconsistency with peers"));
        }
        tracing::info!("local-member-id" = local, "initial corruption checking passed; no corruption");
        Ok(())
    }

    /// Runs the background checks that the configuration enables, until the future is dropped.
    pub(crate) async fn run(self, config: Config, handle: Handle) {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().check_divergence(handle.clone()));
        if !config.corrupt_check_time.is_zero() {
            tasks.spawn(self.clone().monitor(handle.clone(), config.corrupt_check_time));
        }
        if config.gates.enabled("CompactHashCheck") {
            tasks.spawn(self.monitor_compactions(handle, config.compact_hash_check_time));
        }
        while tasks.join_next().await.is_some() {}
    }

    fn is_leader(&self) -> bool {
        self.status.borrow().role == Role::Leader
    }

    /// While this member is the leader, compares the hashes at its current revision every `interval`.
    async fn monitor(self, handle: Handle, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            if self.is_leader()
                && let Err(error) = self.compare_now(&handle).await
            {
                tracing::warn!(error, "failed to check hash KV");
            }
        }
    }

    async fn compare_now(&self, handle: &Handle) -> Result<(), String> {
        let before = own_hash(handle, 0).await?;
        let hashes = self.peer_hashes(before.hash_revision).await;
        // After a linearizable read, this member has applied everything that its followers had applied.
        let confirmed = handle.request(Request::MemberList { linearizable: true }, None).await;
        confirmed.map_err(|error| error.to_string())?;
        let after = own_hash(handle, 0).await?;
        let checked = hashes.iter().filter(|(_, result)| result.is_ok()).count();
        let local = self.status.borrow().member_id;
        if let Some(suspect) = suspect(local, before, after, &hashes) {
            self.raise_alarm(handle, suspect).await?;
        }
        tracing::info!("number-of-peers-checked" = checked, "finished peer corruption check");
        Ok(())
    }

    /// While this member is the leader, checks every `interval` for a new compaction and compares the hashes
    /// at its revision.
    async fn monitor_compactions(self, handle: Handle, interval: Duration) {
        let mut checked = 0;
        loop {
            tokio::time::sleep(interval).await;
            if !self.is_leader() {
                continue;
            }
            let compacted = self.status.borrow().compact_revision;
            let is_new = compacted > checked;
            if is_new {
                match self.compare_compaction(&handle, compacted).await {
                    Ok(true) => checked = compacted,
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(error, "failed to check compaction hash");
                        continue;
                    }
                }
            }
            tracing::info!("number-of-hashes-checked" = u8::from(is_new), "finished compaction hash check");
        }
    }

    /// Compares the hashes at a compaction's revision. Returns whether all members could be compared.
    async fn compare_compaction(&self, handle: &Handle, revision: i64) -> Result<bool, String> {
        let own = own_hash(handle, revision).await?;
        let hashes = self.peer_hashes(revision).await;
        let (local, voters) = {
            let status = self.status.borrow();
            (status.member_id, status.members.iter().filter(|member| !member.is_learner).count())
        };
        let members = hashes.len() + 1;
        let comparable: Vec<(MemberId, u32)> = std::iter::once((local, Ok(own)))
            .chain(hashes)
            .filter_map(|(id, result)| Some((id, result.ok()?)))
            .filter(|(_, hash)| hash.compact_revision == revision)
            .map(|(id, hash)| (id, hash.hash))
            .collect();
        for suspect in minority(&comparable, quorum(voters)) {
            self.raise_alarm(handle, suspect).await?;
        }
        Ok(comparable.len() == members)
    }

    /// Raises the CORRUPT alarm for a member. ID 0 means that the corrupt member could not be identified.
    async fn raise_alarm(&self, handle: &Handle, member_id: MemberId) -> Result<(), String> {
        let alarm = AlarmMember { member_id, alarm: AlarmKind::Corrupt };
        if self.status.borrow().alarms.contains(&alarm) {
            return Ok(());
        }
        let request =
            AlarmRequest { action: AlarmAction::Activate, member_id, alarm: Some(AlarmKind::Corrupt) };
        let raised = handle.request(Request::Alarm(request), None).await;
        raised.map(drop).map_err(|error| error.to_string())
    }
}

/// Returns the member whose data contradicts the leader's, by etcd's rules. `before` and `after` are the
/// leader's hashes from before and after it fetched its peers' hashes, which cover the same revision as
/// `before`.
fn suspect(local: MemberId, before: Hash, after: Hash, hashes: &PeerHashes) -> Option<MemberId> {
    let unchanged =
        (before.hash_revision, before.compact_revision) == (after.hash_revision, after.compact_revision);
    if unchanged && before.hash != after.hash {
        tracing::warn!("revision" = before.hash_revision, "found hash mismatch");
        return Some(local);
    }
    let contradicts = |theirs: &Hash| {
        if theirs.revision > after.revision {
            Some("revision from follower must be less than or equal to leader's")
        } else if theirs.compact_revision > after.compact_revision {
            Some("compact revision from follower must be less than or equal to leader's")
        } else if theirs.compact_revision == before.compact_revision && theirs.hash != before.hash {
            Some("same compact revision then hashes must match")
        } else {
            None
        }
    };
    hashes.iter().find_map(|(id, result)| {
        let theirs = result.as_ref().ok()?;
        let why = contradicts(theirs)?;
        tracing::warn!(
            "remote-peer-id" = hex(id),
            "revision" = before.hash_revision,
            "leader-hash" = before.hash,
            "follower-hash" = theirs.hash,
            "{why}"
        );
        Some(*id)
    })
}

/// Returns the members whose hash differs from the quorum's, or ID 0 if no quorum has the same hash.
fn minority(hashes: &[(MemberId, u32)], quorum: usize) -> Vec<MemberId> {
    let votes = |hash: u32| hashes.iter().filter(|(_, other)| *other == hash).count();
    let Some((_, common)) = hashes.iter().max_by_key(|(_, hash)| votes(*hash)) else { return Vec::new() };
    if votes(*common) == hashes.len() {
        return Vec::new();
    }
    tracing::error!("hashes" = format!("{hashes:x?}"), "Detected compaction hash mismatch");
    if votes(*common) < quorum {
        return vec![MemberId::NONE];
    }
    hashes.iter().filter(|(_, hash)| hash != common).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Hash = Hash { hash: 5, compact_revision: 3, hash_revision: 10, revision: 10 };

    fn suspect_given(theirs: Result<Hash, String>) -> Option<MemberId> {
        // The leader has applied more writes in the meantime.
        let after = Hash { hash: 6, hash_revision: 12, revision: 12, ..OWN };
        suspect(MemberId(1), OWN, after, &vec![(MemberId(2), Ok(OWN)), (MemberId(3), theirs)])
    }

    #[test]
    fn only_a_contradicting_hash_marks_a_suspect() {
        assert_eq!(suspect_given(Ok(OWN)), None);
        assert_eq!(suspect_given(Err("mvcc: required revision has been compacted".to_owned())), None);
        assert_eq!(
            suspect_given(Ok(Hash { hash: 9, compact_revision: 2, ..OWN })),
            None,
            "after another compaction"
        );
        assert_eq!(suspect_given(Ok(Hash { hash: 9, ..OWN })), Some(MemberId(3)));
        assert_eq!(suspect_given(Ok(Hash { revision: 12, ..OWN })), None);
        assert_eq!(suspect_given(Ok(Hash { revision: 13, ..OWN })), Some(MemberId(3)));
        assert_eq!(suspect_given(Ok(Hash { compact_revision: 4, ..OWN })), Some(MemberId(3)));
        let none = Vec::new();
        assert_eq!(suspect(MemberId(1), OWN, Hash { hash: 9, ..OWN }, &none), Some(MemberId(1)));
        assert_eq!(suspect(MemberId(1), OWN, Hash { hash: 9, compact_revision: 4, ..OWN }, &none), None);
    }

    #[test]
    fn the_quorum_identifies_the_corrupt_member() {
        assert_eq!(minority(&[(MemberId(1), 5), (MemberId(2), 5), (MemberId(3), 5)], 2), []);
        assert_eq!(minority(&[(MemberId(1), 5), (MemberId(2), 5), (MemberId(3), 9)], 2), [MemberId(3)]);
        assert_eq!(
            minority(&[(MemberId(1), 9), (MemberId(2), 5), (MemberId(3), 5)], 2),
            [MemberId(1)],
            "the leader too"
        );
        assert_eq!(
            minority(&[(MemberId(1), 5), (MemberId(3), 9)], 2),
            [MemberId::NONE],
            "one member did not respond"
        );
        assert_eq!(minority(&[(MemberId(1), 5)], 2), []);
    }
}
