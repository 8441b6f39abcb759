//! The inferences that protect a member without an identity.
//!
//! A new directory, and one of a release before 0.4.0, has no recorded [identity](crate::identity) until a leader has committed
//! its binding. Until then, three inferences keep a wiped member out of quorums and repairs:
//!
//! - A member is *blank* until it has an entry from an elected leader. It marks its Raft messages and its requests for a
//!   state. A peer that knows the member's published attributes ignores those messages, and tells the member so.
//! - A member without such an entry offers no state, and reports no entry as absent.
//! - A member under repair counts no absence from a peer that lacks a committed command, the *witness*.
//!
//! Invariant: a member publishes its attributes only when it can no longer be blank after a restart. A member that is
//! really new is therefore never refused, and its messages take no additional round trip.

use super::peer_message::RepairResponse;
use super::replica::{BOOTSTRAP_TERM, Replica};
use super::{Config, Recovered};
use crate::command::{Command, Op};
use crate::types::{MemberId, Term};
use crate::wal::{EntryKind, LogEntry, LogStart};
use crate::work;

/// The term in a blank member's request for a state. Older releases treat it like any term without an entry.
pub(crate) const BLANK_MARK: Term = Term(u64::MAX - 1);

/// Returns whether a log that ends in `last_term`, and answers for `promised`, has never had an entry of a leader.
pub(crate) fn is_blank(last_term: Term, promised: Option<LogStart>) -> bool {
    !has_history(last_term) && promised.is_none_or(|promised| !has_history(promised.term))
}

/// Returns whether a log under repair has never had an entry that a peer has seen.
pub(crate) fn is_blank_log(log: &Recovered, config: &Config) -> bool {
    // The driver may have stopped before it recorded the first addition of a member.
    let was_alone =
        config.founder_wait.is_some() && log.entries.iter().all(|entry| entry.kind == EntryKind::Normal);
    was_alone || is_blank(log.last().term, log.promised)
}

/// Returns whether a position in this term comes from an elected leader. A restored member and a wiped member start in the
/// same term, with different data.
pub(crate) fn has_history(term: Term) -> bool {
    term > BOOTSTRAP_TERM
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

/// Returns the latest committed command that `is_usable` accepts. A peer that lacks this command may have lost its log, so
/// that the absence of a later entry proves nothing.
pub(crate) fn witness(log: &Recovered, is_usable: impl Fn(&LogEntry) -> bool) -> Option<&LogEntry> {
    let is_command = |entry: &LogEntry| entry.index <= log.hard_state.commit && !entry.data.is_empty();
    log.entries.iter().rfind(|entry| is_command(entry) && is_usable(entry))
}

/// Returns whether a reply shows that its sender lacks the witness. A sender that has compacted it says nothing.
pub(crate) fn lacks(witness: &LogEntry, responses: &[RepairResponse]) -> bool {
    responses.iter().any(|response| match response {
        RepairResponse::Have(entry) => entry.index == witness.index && entry != witness,
        RepairResponse::Absent(index) => *index == witness.index,
    })
}
