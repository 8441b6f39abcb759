//! Checks a history of client operations against the change log that the cluster reports.
//!
//! The checks are those of `cairn-checkers`, which the simulator uses too. This module converts the load's
//! operations to the checkers' types and prints the operations around a violation.
//!
//! Every write has a unique value, so each change identifies the operation that caused it.

use std::fmt;

use cairn_checkers::history::{NEVER, Relation, Target};
use cairn_checkers::{
    Action, Body, Change, Compare, Keys, Kv, Operation, Outcome, Replay, Verdicts, durability, revision_order,
};

use crate::report;
use cairn_client::proto::mvccpb;
use cairn_harness::client::{Event, text};

/// The key that all writers increment by compare-and-swap.
pub const COUNTER: &str = "cairn-jepsen/counter";

/// The request of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Puts a unique value.
    Put(String),
    /// Puts a unique value if the key's modification revision equals the given revision.
    Swap(i64, String),
    /// Reads the key linearizably.
    Read,
}

/// The result of an operation as the client observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// The write took effect at this revision.
    Wrote(i64),
    /// A read, or a swap whose comparison failed, returned this state of the key at this revision.
    Saw(i64, Option<Kv>),
    /// The server rejected the request.
    Refused(String),
    /// The request may or may not have taken effect.
    Unknown(String),
}

/// One operation of the history. Times are nanoseconds since the load started.
#[derive(Clone, Debug)]
pub struct Op {
    /// The writer that sent the request.
    pub writer: u32,
    /// The member that received the request.
    pub endpoint: String,
    /// The key.
    pub key: String,
    /// The request.
    pub kind: Kind,
    /// When the request was sent.
    pub start: u64,
    /// When the response or error arrived.
    pub end: u64,
    /// The result.
    pub known: Known,
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.start as f64 / 1e6, self.end as f64 / 1e6);
        write!(f, "{start:>10.2}..{end:<10.2} ms writer {:>2} ", self.writer)?;
        // Values are padded with dots, which would only lengthen the line.
        let line = format!("{} {} {:?} -> {:?}", self.endpoint, self.key, self.kind, self.known);
        f.write_str(&line.replace("....", ""))
    }
}

/// A consistency violation with the operations around it.
#[derive(Debug)]
pub struct Violation {
    /// A description of the violation.
    pub what: String,
    /// The surrounding history, one operation per line.
    pub around: String,
}

/// Counts of the operations that a check covered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Acknowledged writes.
    pub wrote: usize,
    /// Successful reads, including swaps whose comparison failed.
    pub saw: usize,
    /// Rejected operations.
    pub refused: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// Operations with an unknown outcome that took effect.
    pub unknown_effective: usize,
    /// Changes that the cluster reported.
    pub events: usize,
}

/// Checks a complete history against the cluster's changes and its final state.
///
/// # Errors
/// Returns the first violation found.
pub fn check(ops: &[Op], events: &[Event], state: &[Kv]) -> Result<Summary, Violation> {
    let mut verdicts = Verdicts::default();
    let checked = run_checkers(&operations(ops), events, state, &mut verdicts);
    report::verdicts(verdicts, checked.as_ref().err());
    let effects = checked.map_err(|violation| around(ops, &violation))?;
    let mut summary = Summary { events: events.len(), ..Summary::default() };
    for (op, effect) in ops.iter().zip(effects) {
        match &op.known {
            Known::Wrote(_) => summary.wrote += 1,
            Known::Saw(..) => summary.saw += 1,
            Known::Refused(_) => summary.refused += 1,
            Known::Unknown(_) => {
                summary.unknown += 1;
                summary.unknown_effective += usize::from(effect.is_some());
            }
        }
    }
    Ok(summary)
}

/// Runs all checkers and returns the revision at which each operation took effect, if it did.
fn run_checkers(
    operations: &[Operation],
    events: &[Event],
    state: &[Kv],
    verdicts: &mut Verdicts,
) -> Result<Vec<Option<i64>>, cairn_checkers::Violation> {
    let changes: Vec<Change> = events.iter().map(change).collect();
    report::changes(changes.clone());
    let replay =
        verdicts.note("revisions are consecutive", "changes", Replay::new(&changes), |_| changes.len())?;
    let effects = durability::effects(operations, &replay);
    let effects = verdicts.note("durability of acknowledged writes", "operations", effects, Vec::len)?;
    let compared = revision_order::check(operations, &effects, &replay);
    verdicts.note(revision_order::RULE, "responses", compared, |count| *count)?;
    verdicts.note("the final state", "keys", durability::state(state, &replay), |()| state.len())?;
    Ok(effects)
}

/// Converts a load's history to the checkers' representation.
pub fn operations(ops: &[Op]) -> Vec<Operation> {
    ops.iter().zip(0..).map(operation).collect()
}

/// Converts a key from a response to the checkers' representation.
pub fn kv(kv: &mvccpb::KeyValue) -> Kv {
    Kv {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn change(event: &Event) -> Change {
    let Event { key, value, revision } = event.clone();
    Change { revision, key, value: Some(value), lease: 0 }
}

fn operation((op, number): (&Op, u64)) -> Operation {
    let put =
        |value: &String| Action::Put { key: op.key.clone(), value: value.clone(), lease: 0, prev_kv: false };
    let read = Action::Range {
        keys: Keys::One(op.key.clone()),
        revision: 0,
        limit: 0,
        serializable: false,
        count_only: false,
        keys_only: false,
    };
    let seen = |kv: &Option<Kv>| {
        let kvs: Vec<Kv> = kv.iter().cloned().collect();
        Body::Range { count: kvs.len() as i64, kvs, more: false }
    };
    let action = match &op.kind {
        Kind::Put(value) => put(value),
        Kind::Swap(compared, value) => Action::Txn {
            compare: vec![Compare {
                key: op.key.clone(),
                relation: Relation::Equal,
                target: Target::Mod(*compared),
            }],
            success: vec![put(value)],
            failure: vec![read],
        },
        Kind::Read => read,
    };
    let outcome = match (&op.known, &op.kind) {
        (Known::Wrote(revision), Kind::Swap(..)) => {
            let bodies = vec![Body::Put { prev: None }];
            Outcome::Ok { revision: *revision, body: Body::Txn { succeeded: true, bodies } }
        }
        (Known::Wrote(revision), _) => Outcome::Ok { revision: *revision, body: Body::Put { prev: None } },
        (Known::Saw(revision, kv), Kind::Swap(..)) => {
            let bodies = vec![seen(kv)];
            Outcome::Ok { revision: *revision, body: Body::Txn { succeeded: false, bodies } }
        }
        (Known::Saw(revision, kv), _) => Outcome::Ok { revision: *revision, body: seen(kv) },
        (Known::Refused(error), _) => Outcome::Refused { error: error.clone() },
        (Known::Unknown(why), _) => Outcome::Unknown { why: why.clone() },
    };
    let ret = if matches!(outcome, Outcome::Unknown { .. }) { NEVER } else { op.end };
    let client = u64::from(op.writer);
    let member = report::member(&op.endpoint);
    Operation { number, client, member, boot: 0, call: op.start, ret, action, outcome }
}

fn around(ops: &[Op], violation: &cairn_checkers::Violation) -> Violation {
    let what = violation.to_string();
    let first = violation.operations.first().and_then(|number| usize::try_from(*number).ok());
    let Some(center) = first.and_then(|at| ops.get(at)) else {
        return Violation { what, around: String::new() };
    };
    let mut near: Vec<&Op> = ops.iter().collect();
    near.sort_by_key(|op| op.start.abs_diff(center.start));
    near.truncate(24);
    let mut same: Vec<&Op> = ops.iter().filter(|op| op.key == center.key).collect();
    same.sort_by_key(|op| op.start.abs_diff(center.start));
    same.truncate(12);
    let mut around = format!("the operation: {center}\n");
    for (title, mut list) in [("operations close in time:", near), ("operations on the same key:", same)] {
        list.sort_by_key(|op| op.start);
        around += title;
        around.push('\n');
        for op in list {
            around += &format!("  {op}\n");
        }
    }
    Violation { what, around }
}

#[cfg(test)]
mod tests;
