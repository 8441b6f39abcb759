//! The history of a whole run, and its JSON file. `jepsen/README.md` documents the format.
//!
//! **Invariant:** no checker panics on a history that [`History::parse`] has returned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};

use crate::history::{Body, Change, Operation, Outcome};
use crate::lock::LockEvent;
use crate::page::Mark;
use crate::{append, watch};

/// The largest revision. The margin lets the checkers add to a revision.
const REVISION_MAX: i64 = 1 << 62;
/// The latest time, which is about 146 years.
const TIME_MAX: u64 = 1 << 62;
/// etcd's longest lease TTL, in seconds.
const TTL_MAX: i64 = 9_000_000_000;

/// Everything that the checkers and the report need of a run. Times are nanoseconds since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the field `operations`")]
pub struct History {
    /// The clients' requests with their outcomes.
    pub operations: Vec<Operation>,
    /// Every change of the keys that the operations use, or `None` if the changes are not known.
    #[serde(default)]
    pub changes: Option<Vec<Change>>,
    /// What the watchers received.
    #[serde(default)]
    pub watches: Vec<WatchStream>,
    /// Transactions that append to lists.
    #[serde(default)]
    pub appends: Vec<append::Txn>,
    /// The events of each lock, in the order in which they took effect.
    #[serde(default)]
    pub locks: BTreeMap<String, Vec<LockEvent>>,
    /// How far the members' clocks may have run ahead.
    #[serde(default)]
    pub clocks: Clocks,
    /// The ID and name of each member.
    #[serde(default)]
    pub members: Vec<(u64, String)>,
    /// The faults and other events on the members' timelines.
    #[serde(default)]
    pub marks: Vec<Mark>,
}

/// One watcher on one stream. A watcher that resumes on another stream gets another entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchStream {
    /// The request that created the watcher.
    pub request: watch::Request,
    /// The responses, in order.
    pub responses: Vec<watch::Response>,
}

/// The errors of the members' clocks, which shorten a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Clocks {
    /// How much too fast the fastest clock runs, in millionths.
    pub drift: u64,
    /// The sum of all forward steps.
    pub stepped: u64,
}

impl History {
    /// Reads a history from JSON.
    ///
    /// # Errors
    /// The text does not have the format, or the history breaks an assumption of the checkers.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let history: Self = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        history.validate()?;
        Ok(history)
    }

    /// Writes the history as JSON.
    ///
    /// # Errors
    /// The writer fails.
    pub fn write(&self, writer: impl io::Write) -> io::Result<()> {
        let mut writer = io::BufWriter::new(writer);
        serde_json::to_writer(&mut writer, self)?;
        io::Write::flush(&mut writer)
    }

    fn validate(&self) -> Result<(), String> {
        if self.operations.is_empty()
            && self.appends.is_empty()
            && self.locks.is_empty()
            && self.watches.is_empty()
        {
            return Err("the history is empty".to_owned());
        }
        if self.clocks.drift > 1_000_000 {
            return Err("`clocks.drift` must be at most 1000000".to_owned());
        }
        let (mut numbers, mut writers) = (BTreeSet::new(), BTreeMap::new());
        for op in &self.operations {
            let number = op.number;
            validate_operation(op).map_err(|what| format!("operation {number}: {what}"))?;
            if !numbers.insert(number) {
                return Err(format!("two operations have the number {number}"));
            }
            // A change is attributed to its operation by its value.
            for value in op.action.values().into_iter().filter(|_| self.changes.is_some()) {
                if let Some(other) = writers.insert(value, number).filter(|other| *other != number) {
                    return Err(format!("operations {other} and {number} both write the value {value:?}"));
                }
            }
        }
        if let Some(txn) = self.appends.iter().find(|txn| txn.ret < txn.call) {
            return Err(format!("append transaction {}: `ret` is before `call`", txn.number));
        }
        let changed = self.changes.iter().flatten().map(|change| change.revision);
        let watched = self.watches.iter().flat_map(|stream| {
            stream.responses.iter().map(watch::Response::revision).chain([stream.request.start])
        });
        changed.chain(watched).try_for_each(validate_revision)
    }
}

fn validate_operation(op: &Operation) -> Result<(), String> {
    if op.ret < op.call {
        return Err("`ret` is before `call`".to_owned());
    }
    if op.call > TIME_MAX {
        return Err(format!("`call` must be at most {TIME_MAX}"));
    }
    match &op.outcome {
        Outcome::Ok { .. } if op.ret > TIME_MAX => {
            Err("a successful operation needs the time `ret`".to_owned())
        }
        Outcome::Ok { body, .. } if !body.is_response_to(&op.action) => {
            Err("the response's body is of another kind than the action".to_owned())
        }
        Outcome::Ok { body: Body::Lease { ttl, .. }, .. } if *ttl > TTL_MAX => {
            Err(format!("the TTL must be at most {TTL_MAX} seconds"))
        }
        Outcome::Ok { revision, .. } => validate_revision(*revision),
        Outcome::Refused { .. } | Outcome::Unknown { .. } => Ok(()),
    }
}

fn validate_revision(revision: i64) -> Result<(), String> {
    if (0..=REVISION_MAX).contains(&revision) {
        Ok(())
    } else {
        Err(format!("the revision {revision} is out of range"))
    }
}
