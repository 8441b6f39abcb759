//! Writers that put and read keys of their own as fast as their plan allows, and increment a shared counter by
//! compare-and-swap. After an error, a writer switches to the next member.

use std::time::Duration;

use cairn_checkers::history::Target;
use cairn_checkers::{
    Action, Body, History, Operation, Outcome, Replay, Verdicts, Violation, durability, suite,
};
use cairn_harness::figures::Figures;
use cairn_harness::random_text;
use tokio::time::sleep;

use super::session::{Session, body, committed};
use crate::wire::{equals, get, put};

/// The prefix of the writers' keys.
pub const WRITER_PREFIX: &str = "cairn-jepsen/";
const COUNTER: &str = "cairn-jepsen/counter";

/// The parameters of the writers.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of writers.
    pub writers: u32,
    /// The number of keys that each writer cycles through.
    pub keys: u64,
    /// Bytes of padding in each value.
    pub value_bytes: usize,
    /// A writer's pause between two operations, in milliseconds.
    pub pause_ms: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

/// Runs one writer until the workloads stop.
pub(super) async fn run(mut session: Session, plan: Plan) {
    let (shared, writer) = (session.shared.clone(), session.number);
    // The counter's last known value and modification revision, for the next swap.
    let mut counter: Option<(u64, i64)> = None;
    let (mut member, mut number) = (writer as usize, 0_u64);
    while !session.is_stopped() {
        number += 1;
        let own = format!("{WRITER_PREFIX}kv/{writer:03}/{:05}", number % plan.keys);
        let (unique, choice) = (format!("w{writer}n{number}"), session.rng.below(10));
        let action = match (choice, counter) {
            (0, _) => get(&own),
            (1, _) | (2, None) => get(COUNTER),
            (2, Some((count, revision))) => Action::Txn {
                compare: vec![equals(COUNTER, Target::Mod(revision))],
                success: vec![put(COUNTER, format!("{}#{unique}", count + 1), 0)],
                failure: vec![get(COUNTER)],
            },
            _ => put(&own, unique + &random_text(plan.value_bytes), 0),
        };
        let unpaused = shared.pause.read().await;
        let op = shared.endpoint(member).perform(writer, action).await;
        drop(unpaused);
        if matches!(choice, 1 | 2) {
            counter = match committed(&op) {
                Some(revision) => counter.map(|(count, _)| (count + 1, revision)),
                None => body(&op).and_then(read_counter),
            };
        }
        if body(&op).is_none() {
            member += 1;
            // Back off, or the writers would use all CPU time on refused connections.
            sleep(Duration::from_millis(5 + session.rng.below(10))).await;
        }
        if plan.pause_ms > 0 {
            sleep(Duration::from_millis(plan.pause_ms)).await;
        }
    }
}

/// Returns the counter's value and modification revision from a read or a failed swap.
fn read_counter(body: &Body) -> Option<(u64, i64)> {
    match body {
        Body::Txn { bodies, .. } => read_counter(bodies.first()?),
        Body::Range { kvs, .. } => match kvs.first() {
            Some(kv) => Some((kv.value.split('#').next()?.parse().ok()?, kv.mod_revision)),
            None => Some((0, 0)),
        },
        _ => None,
    }
}

/// Returns whether an operation is an acknowledged put or swap.
pub(super) fn has_written(op: &Operation) -> bool {
    matches!(body(op), Some(Body::Put { .. } | Body::Txn { succeeded: true, .. }))
}

/// Checks the writers' history by its revisions. It is too long for a search for a linearization.
pub(super) fn check(history: &History, verdicts: &mut Verdicts) -> Result<(), Violation> {
    let changes = history.changes.as_deref().unwrap_or_default();
    // The checkers accept any deletion, because a lease may have expired.
    if let Some(change) = changes.iter().find(|change| change.value.is_none()) {
        return Err(Violation::new(durability::RULE, format!("no request deleted {change:?}"), &[]));
    }
    let replay = verdicts.note("order of changes", "changes", Replay::new(changes), |_| changes.len())?;
    suite::check_revisions(&history.operations, &replay, verdicts).map(drop)
}

/// Counts the operations of a history that has passed [`check`], in which each change belongs to one write.
pub(super) fn figures(history: &History) -> Figures {
    let count = |is: fn(&Operation) -> bool| history.operations.iter().filter(|op| is(op)).count();
    let (written, unknown) = (count(has_written), count(|op| matches!(op.outcome, Outcome::Unknown { .. })));
    let unacknowledged = history.changes.as_ref().map_or(0, Vec::len).saturating_sub(written);
    let mut figures = Figures::default();
    figures.add("acknowledged writes, all present", written);
    figures.add("successful reads, all correct", count(|op| body(op).is_some()) - written);
    figures.add("unknown outcomes", format!("{unknown} ({unacknowledged} took effect)"));
    figures.add("refused", count(|op| matches!(op.outcome, Outcome::Refused { .. })));
    figures
}
