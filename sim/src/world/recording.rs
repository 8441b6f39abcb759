//! The data for a run's report. It is stored outside the run, so that it survives a panic.
//!
//! **Invariant:** recording does not change a run, and costs nothing when it is off.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_checkers::page::{Kind, Mark};
use cairn_checkers::{History, Outcome, Verdict};
use cairn_core::node::NodeEvent;

use super::Event;
use crate::disk::SimDisk;
use crate::options::OpId;

/// The time of an event, and lines that describe the event and its effects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordedEvent {
    pub(crate) at: u64,
    pub(crate) lines: Vec<String>,
}

/// The contents of a [`Recording`].
#[derive(Debug, Default)]
pub(crate) struct RecordedData {
    /// The time of the last line or event.
    pub(crate) now: u64,
    pub(crate) lines: Vec<String>,
    /// The number of events so far.
    pub(crate) events: u64,
    /// The events to describe, by number. The caller inserts the numbers before the run.
    pub(crate) described: BTreeMap<u64, RecordedEvent>,
    /// Operation `n` is at index `n - 1`. Only a run that does not panic has more than operations, members and marks.
    pub(crate) history: History,
    /// The name and disk of each member.
    pub(crate) disks: Vec<(String, SimDisk)>,
    /// The injected faults and the clients' operations, which the shrinker selects from.
    pub(crate) fault_numbers: Vec<u64>,
    pub(crate) op_ids: Vec<OpId>,
    /// The result of each checker. Empty if the run panicked.
    pub(crate) verdicts: Vec<Verdict>,
}

/// A shared handle to the recorded data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recording(Arc<Mutex<RecordedData>>);

impl Recording {
    pub(crate) fn with<T>(&self, body: impl FnOnce(&mut RecordedData) -> T) -> T {
        body(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl RecordedData {
    pub(super) fn begin_event(&mut self, now: u64, event: &Event) {
        self.now = now;
        self.events += 1;
        if let Some(described) = self.described.get_mut(&self.events) {
            *described = RecordedEvent { at: now, lines: vec![format!("{event:?}")] };
        }
    }

    /// Adds a line to the description of the current event, if that event is wanted.
    pub(super) fn describe_event(&mut self, line: impl FnOnce() -> String) {
        if let Some(described) = self.described.get_mut(&self.events) {
            described.lines.push(line());
        }
    }

    pub(crate) fn add_member(&mut self, id: u64, name: &str, disk: &SimDisk) {
        self.history.members.push((id, name.to_owned()));
        self.disks.push((name.to_owned(), disk.clone()));
    }

    /// Adds a mark to a member's timeline.
    pub(crate) fn mark(&mut self, at: u64, member: u64, kind: Kind, value: u64, text: impl Into<String>) {
        self.history.marks.push(Mark { at, member, kind, value, text: text.into() });
    }

    /// Adds a mark for a node's event, if the report shows that kind of event.
    pub(crate) fn mark_event(&mut self, at: u64, member: u64, event: &NodeEvent) {
        let (kind, value) = match event {
            NodeEvent::BecameLeader { term } => (Kind::Leader, term.0),
            NodeEvent::BecameFollower { term } => (Kind::Follower, term.0),
            NodeEvent::BecameCandidate { term } => (Kind::Candidate, term.0),
            NodeEvent::SnapshotInstalled { index } => (Kind::Note, index.0),
            NodeEvent::CompactionFinished { revision } => (Kind::Note, revision.unsigned_abs()),
            _ => return,
        };
        self.mark(at, member, kind, value, format!("{event:?}"));
    }

    /// Records the outcome of operation `number`.
    pub(crate) fn complete(&mut self, number: u64, at: u64, outcome: Outcome) {
        if let Some(operation) = self.history.operations.get_mut(number as usize - 1) {
            (operation.ret, operation.outcome) = (at, outcome);
        }
    }
}
