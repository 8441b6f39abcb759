//! A member never replaces an entry that it knows to be committed.

use cairn_checkers::Violation;
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::Append;

use super::state_machine_safety::CommittedLog;
use crate::rule::Rule;

/// Checks an append by a member whose commit index is `known`.
pub(super) fn check(
    member: MemberId,
    known: Index,
    append: &Append,
    committed: &CommittedLog,
) -> Result<(), Violation> {
    // The entries that follow a snapshot may arrive before its installation.
    if let Some(start) = append.log_start
        && append.entries.last().map_or(start.index, |entry| entry.index) < known
    {
        return Rule::CommittedImmutable
            .fail(format!("{member:x} goes back to {} from {known}", start.index));
    }
    for entry in append.entries.iter().take_while(|entry| entry.index <= known) {
        if committed.get(entry.index).is_some_and(|expected| expected != entry) {
            return Rule::CommittedImmutable.fail(format!(
                "{member:x} replaces the committed entry {} with an entry of term {}",
                entry.index, entry.term
            ));
        }
    }
    Ok(())
}
