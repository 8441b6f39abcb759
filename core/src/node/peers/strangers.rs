//! The only voter's judgement of a peer that it does not know.
//!
//! Every change of the membership passes through the log of the only voter, so such a *stranger* has data that the voter
//! lacks. If both have the same history, the voter was rolled back, and stops. Otherwise the voter ignores the stranger.
//!
//! A voter that founded its cluster alone, in an empty data directory, may be the wiped first member of the stranger's
//! cluster, and stops too. A restored or forced member continues. The stranger may also be left over from an abandoned
//! cluster, which the founder has replaced on purpose. A stranger is *stranded* if it has no leader, and its cluster has voters
//! besides these two members. A voter that has the only copy of some data does not stop for such a stranger. If the old
//! cluster is alive, it elects a leader.

use std::collections::BTreeSet;

use crate::command::{ClusterChange, Command, Op};
use crate::identity::{Change, HistoryId};
use crate::node::replica::{BOOTSTRAP_TERM, Replica};
use crate::start::{Refusal, Refused};
use crate::time::Time;
use crate::types::MemberId;
use crate::wal::{EntryKind, LogEntry};
use crate::work;

/// The maximum number of strangers that are reported in one run.
const STRANGERS_MAX: usize = 64;

/// The only voter's search for peers of another history.
#[derive(Debug)]
pub(crate) struct Strangers {
    /// The time until which a blank founder listens for strangers instead of electing itself.
    listen_until: Option<Time>,
    reported: BTreeSet<MemberId>,
}

/// What the only voter does about a stranger.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The log may add the stranger, or begin another history.
    Wait,
    /// The stranger has the real data.
    Stop(Refused),
    /// The operator learns that the stranger is ignored.
    Report,
    /// The operator knows of the stranger.
    Ignore,
}

impl Strangers {
    pub(crate) fn new(replica: &Replica) -> Self {
        let wait = replica.config.founder_wait.filter(|_| replica.consensus.last_term() <= BOOTSTRAP_TERM);
        Self { listen_until: wait.map(|wait| replica.now + wait), reported: BTreeSet::new() }
    }

    pub(crate) fn listens_until(&self) -> Option<Time> {
        self.listen_until
    }

    /// Returns true once, when no stranger has connected in time.
    pub(crate) fn end_listening(&mut self, now: Time) -> bool {
        self.listen_until.take_if(|until| *until <= now).is_some()
    }

    /// Judges a peer that the applied membership lacks.
    pub(crate) fn judge(
        &mut self,
        replica: &Replica,
        peer: MemberId,
        history: Option<HistoryId>,
        is_stranded: bool,
    ) -> Verdict {
        assert!(replica.consensus.is_only_voter(), "only the only voter knows all members");
        let refused = refusal(replica, peer, history, is_stranded);
        if refused.is_none() && self.reported.contains(&peer) {
            return Verdict::Ignore;
        }
        let may_explain = |index| {
            work::add(1);
            replica
                .consensus
                .log()
                .entry(index)
                .is_none_or(|entry| entry.kind == EntryKind::ConfChange || is_fork(entry))
        };
        if replica.unapplied().any(may_explain) {
            return Verdict::Wait;
        }
        match refused {
            Some(refused) => Verdict::Stop(refused),
            None if self.reported.len() < STRANGERS_MAX && self.reported.insert(peer) => Verdict::Report,
            None => Verdict::Ignore,
        }
    }
}

/// Returns why the only voter must stop for a stranger, if it must.
fn refusal(
    replica: &Replica,
    peer: MemberId,
    history: Option<HistoryId>,
    is_stranded: bool,
) -> Option<Refused> {
    let lineage = replica.state.lineage();
    let is_later =
        history.is_some() && history == lineage.history() && !lineage.may_hide_fork(replica.state.cluster());
    if is_later && !is_stranded {
        return Some(Refusal::RolledBack.because(format!(
            "member {peer:x} has joined this cluster, but the log has no record of that: the data directory was rolled \
             back to an older copy"
        )));
    }
    if !is_founder(replica) || (is_stranded && !is_unused(replica)) {
        return None;
    }
    let detail = already_bootstrapped(
        replica,
        peer,
        "belongs to its cluster, but the data directory has no record of that",
    );
    Some(match is_unused(replica) {
        true => Refusal::Wiped.because(detail),
        false => Refusal::SecondCluster.because(format!("{detail}, because it began as a new cluster")),
    })
}

/// A removal may come from `--force-new-cluster`, which abandons members that this member never knew.
fn is_founder(replica: &Replica) -> bool {
    replica.config.founder_wait.is_some() && replica.state.cluster().removed().next().is_none()
}

fn is_fork(entry: &LogEntry) -> bool {
    let op = Command::decode(&entry.data).map(|command| command.op);
    matches!(op, Ok(Op::Cluster(ClusterChange::Identity(Change::Fork(_)))))
}

/// Returns whether it is certain that no client has stored a key, a user or a role.
fn is_unused(replica: &Replica) -> bool {
    replica.unapplied().next().is_none() && !replica.state.has_data()
}

/// Describes a member that has run before with another data directory. The first clause is etcd's.
pub(crate) fn already_bootstrapped(replica: &Replica, witness: MemberId, evidence: &str) -> String {
    format!("member {:x} has already been bootstrapped: member {witness:x} {evidence}", replica.id())
}
