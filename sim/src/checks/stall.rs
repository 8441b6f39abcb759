//! Bounds on the work in one iteration of the event loop. Heartbeats wait until an iteration ends.

use cairn_checkers::Violation;
use cairn_core::node::{NodeEvent, Output};
use cairn_core::types::{Index, MemberId};

use crate::options::Options;
use crate::rule::Rule;

/// The minimum work to apply an entry, in the units of `cairn_core::work`.
const ENTRY_WORK: u64 = 20;
/// The work that each input may add to an iteration.
const INPUT_WORK: u64 = 1_000;

/// Checks the total work of an iteration that handled `inputs` inputs.
pub(crate) fn check_work(options: &Options, id: MemberId, work: u64, inputs: u64) -> Result<(), Violation> {
    let limit = options.limits.work_max(options.inline_rows_max) + INPUT_WORK * inputs;
    if work <= limit {
        return Ok(());
    }
    Rule::Stall
        .fail(format!("{id:x} did {work} units of work in one iteration of its event loop, limit {limit}"))
}

/// Checks that an iteration applied no more entries than fit in a slice. Two entries are exempt: the last
/// one, which may be large, and an entry that another thread applied.
pub(super) fn check_applied_entries(
    options: &Options,
    id: MemberId,
    (before, after): (Index, Index),
    outputs: &[Output],
) -> Result<(), Violation> {
    let is_install = |output| matches!(output, &Output::Event(NodeEvent::SnapshotInstalled { .. }));
    let (entries, limit) = (after - before, options.limits.slice_work_max);
    if entries.saturating_sub(2) * ENTRY_WORK <= limit || outputs.iter().any(is_install) {
        return Ok(());
    }
    Rule::Stall.fail(format!(
        "{id:x} applied {entries} entries in one iteration of its event loop, but a slice has {limit} units of work"
    ))
}
