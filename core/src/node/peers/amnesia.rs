//! Keeps a member that lost its data directory out of every quorum.
//!
//! Such a member has forgotten its votes and acknowledgements. Its vote could elect a lagging member that lacks
//! committed entries. It cannot tell that it has run before, but its peers can. A member is *blank* until it has an
//! entry from an elected leader, and a blank member marks its Raft messages and its requests for a state. A peer that
//! knows the member's published attributes ignores those messages and tells the member to stop.
//!
//! A member that founds a cluster alone needs no vote, so it does not stay blank. Other evidence exposes it: every
//! change of the membership passes through the log of the only voter, so a peer that this voter does not know belongs
//! to another history. The only voter ignores such a *stranger*. If the voter's own history began with an empty data
//! directory, the stranger's history is the real one, and the voter stops. A restored or forced member continues.
//!
//! The stranger may also be left over from an abandoned cluster, which the voter has replaced on purpose. A stranger
//! is *stranded* if it has no leader, and its cluster has voters besides these two members. A voter that has the only
//! copy of some data does not stop for such a stranger. If the old cluster is alive, it elects a leader.
//!
//! Invariant: a member publishes its attributes only when it can no longer be blank after a restart. A member that is
//! really new is therefore never refused, and its messages take no additional round trip.

use std::collections::BTreeSet;

use crate::command::{Command, Op};
use crate::error::Fatal;
use crate::node::replica::{BOOTSTRAP_TERM, Replica};
use crate::time::Time;
use crate::types::MemberId;
use crate::wal::EntryKind;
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
    /// The stranger's history is the real one.
    Stop(Fatal),
    /// The operator learns that the stranger is ignored.
    Report,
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

    /// Judges a peer that the applied membership lacks, unless the log may add that peer.
    pub(crate) fn judge(&mut self, replica: &Replica, peer: MemberId, is_stranded: bool) -> Option<Verdict> {
        assert!(replica.consensus.is_only_voter(), "only the only voter knows all members");
        let may_add = |index| {
            work::add(1);
            replica.consensus.log().entry(index).is_none_or(|entry| entry.kind == EntryKind::ConfChange)
        };
        // A removal may come from `--force-new-cluster`, which abandons members that this member never knew.
        let is_founder =
            replica.config.founder_wait.is_some() && replica.state.cluster().removed().next().is_none();
        let must_stop = is_founder && (!is_stranded || is_unused(replica));
        if !must_stop && self.reported.contains(&peer) || replica.unapplied().any(may_add) {
            return None;
        }
        if must_stop {
            let evidence = "belongs to its cluster, but the data directory has no record of that";
            let mut fatal = already_bootstrapped(replica, peer, evidence);
            fatal.message += if is_unused(replica) {
                ". If that cluster is abandoned, stop its members"
            } else {
                ". If that cluster is abandoned, keep this data directory and start once with --force-new-cluster"
            };
            return Some(Verdict::Stop(fatal));
        }
        (self.reported.len() < STRANGERS_MAX && self.reported.insert(peer)).then_some(Verdict::Report)
    }
}

/// Returns whether it is certain that no client has stored a key, a user or a role.
fn is_unused(replica: &Replica) -> bool {
    replica.unapplied().next().is_none()
        && replica.state.store().revision() <= 1
        && replica.state.features().next().is_none()
}

/// Returns whether the state or the log has a member's attributes. An uncommitted entry is proof too.
pub(crate) fn has_published(replica: &Replica, id: MemberId) -> bool {
    let publishes = |index| {
        replica.consensus.log().entry(index).is_some_and(|entry| {
            work::add(1);
            Command::decode(&entry.data)
                .is_ok_and(|command| matches!(command.op, Op::Publish { member, .. } if member == id))
        })
    };
    replica.state.cluster().member(id).is_some_and(|member| !member.client_urls.is_empty())
        || replica.unapplied().any(publishes)
}

/// Returns the error of a member that has run before with another data directory.
pub(crate) fn already_bootstrapped(replica: &Replica, witness: MemberId, evidence: &str) -> Fatal {
    Fatal::corrupt(format!(
        "member {:x} has already been bootstrapped: member {witness:x} {evidence}. Is the data directory mounted? If \
         the data is lost, remove this member and add it again with an empty data directory",
        replica.id()
    ))
}
