//! Checks that the repair of a database or a log takes nothing from a member: not its vote, not its log, and not the
//! state that it has shown to clients.

use cairn_checkers::Violation;
use cairn_core::api::{Response, ResponseBody};
use cairn_core::node::{Node, Output, Recovered, Role};
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{HardState, LogStart};

use crate::rule::Rule;

/// What a member had when it started without its database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BeforeRepair {
    hard_state: HardState,
    log_start: Index,
    /// The highest index that any process of the member has applied.
    applied: Index,
}

impl BeforeRepair {
    pub(crate) fn new(log: &Recovered, applied: Index) -> Self {
        Self { hard_state: log.hard_state, log_start: log.log_start.index, applied }
    }

    /// Checks the index of the state that has replaced the database.
    pub(crate) fn check_installed(&self, id: MemberId, index: Index) -> Result<(), Violation> {
        if index < self.log_start {
            return Rule::Repair.fail(format!("{id:x} installs a state at {index} after {self:?}"));
        }
        Ok(())
    }

    /// Checks an iteration of the event loop.
    pub(crate) fn check(&self, id: MemberId, node: &Node, outputs: &[Output]) -> Result<(), Violation> {
        let (progress, before) = (node.progress(), self.hard_state);
        let fail = |what: &str| Rule::Repair.fail(format!("{id:x} {what} at {progress:?} after {self:?}"));
        if progress.role == Role::Leader && progress.applied < before.commit {
            return fail("leads");
        }
        for output in outputs {
            match output {
                // A member without peers reports its alarm, which is not part of any state.
                Output::Reply { result: Ok(Response { body: ResponseBody::Alarm { .. }, .. }), .. } => {}
                Output::Reply { result: Ok(_), .. } | Output::Watch { .. }
                    if progress.applied < self.applied =>
                {
                    return fail("serves");
                }
                Output::Append { append, .. } => {
                    let after = append.hard_state.unwrap_or(before);
                    let forgets_vote =
                        after.term == before.term && !before.vote.is_none() && after.vote != before.vote;
                    if forgets_vote || after.term < before.term || after.commit < before.commit {
                        return fail(&format!("writes {after:?}"));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Checks that a member does not campaign before it has regained the entries that its log lost.
pub(super) fn check_campaign(
    id: MemberId,
    node: &Node,
    promised: Option<LogStart>,
    appended: Index,
) -> Result<(), Violation> {
    let Some(promised) = promised else { return Ok(()) };
    // A node with a backlog may hold entries that it has not appended yet.
    if matches!(node.progress().role, Role::Follower | Role::Learner) || node.status().last != appended {
        return Ok(());
    }
    Rule::Repair.fail(format!("{id:x} campaigns at entry {appended} without {promised:?}"))
}
