//! What has happened in a run. Times count from the start of the copies; earlier events have the time 0.

use std::collections::VecDeque;

use cairn_machine::Exit;
use cairn_machine::world::Trace;
use serde_json::Value;

use crate::failure::Failure;
use crate::fault::{Fault, Host};
use crate::tally::Tally;

/// Cairn and etcd log this phrase, followed by the term.
pub(crate) const NEW_LEADER: &str = " became leader at term ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) at: u64,
    pub(crate) host: Host,
    pub(crate) what: What,
}

#[derive(Clone, Debug)]
pub(crate) enum What {
    Started,
    /// A line without its end.
    Printed(Stream, Vec<u8>),
    /// The start of a line that a signal has cut off. A check must not take it for a whole line.
    Unfinished(Stream, Vec<u8>),
    Sigterm,
    Ended(Exit),
}

/// Something that the lab has observed of the store.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    pub(crate) at: u64,
    pub(crate) subject: Subject,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A request of this copy, or a response to it.
    Message(Host),
    Write,
    Expiry,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) events: Vec<Event>,
    /// The latest notes.
    pub(crate) notes: VecDeque<Note>,
    pub(crate) dropped_notes: usize,
    pub(crate) tally: Tally,
    /// The faults that have hit something, each with its machine and its time instead of a step.
    pub(crate) faults: Vec<Fault>,
    /// The same faults, as the plan has them.
    pub(crate) injected: Vec<Fault>,
    /// When the last copy ended, or the run failed.
    pub(crate) ended_at: u64,
    /// The contents of `store.json`, if the run has read the store.
    pub(crate) store: Option<Value>,
    pub(crate) failure: Option<Failure>,
    pub(crate) trace: Trace,
}

impl Record {
    /// Returns the lines that a machine's processes have written to some streams.
    pub(crate) fn output(&self, host: Host, streams: &[Stream]) -> Vec<u8> {
        let mut output = Vec::new();
        for event in self.events.iter().filter(|event| event.host == host) {
            if let What::Printed(stream, line) = &event.what
                && streams.contains(stream)
            {
                output.extend(line);
                output.push(b'\n');
            }
        }
        output
    }

    /// Notes a failure, unless an earlier one has the same or a higher precedence.
    pub(crate) fn fail(&mut self, failure: Failure) {
        if self.failure.as_ref().is_none_or(|earlier| earlier.culprit() < failure.culprit()) {
            self.failure = Some(failure);
        }
    }
}
