//! A leader has every entry that was committed in an earlier term.
//!
//! Entries committed in later terms are excluded, because a paused member may learn of its election only
//! after a later leader has committed them.

use cairn_checkers::Violation;
use cairn_core::types::{MemberId, Term};

use super::LogMirror;
use super::state_machine_safety::CommittedLog;
use crate::rule::Rule;

/// Checks a new leader's log.
pub(super) fn check(
    member: MemberId,
    term: Term,
    log: &LogMirror,
    committed: &CommittedLog,
) -> Result<(), Violation> {
    for index in log.start().next().through(committed.last()) {
        let Some(expected) = committed.get(index).map(|entry| entry.term) else { continue };
        let found = log.get(index).map(|entry| entry.term);
        if committed.committed_in(index).is_some_and(|committed| committed < term) && found != Some(expected)
        {
            return Rule::LeaderCompleteness.fail(format!(
                "{member:x} leads in term {term} without the committed entry {index} of term {expected}: it has term \
                 {found:?} there"
            ));
        }
    }
    Ok(())
}
