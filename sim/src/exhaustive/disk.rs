//! A log whose writes become durable only when the schedule syncs them.
//!
//! **Invariant:** writes become durable whole, and in order.

use std::collections::VecDeque;

use cairn_core::error::Fatal;
use cairn_core::testing::{Log, MemLog};
use cairn_core::wal::{Append, Damaged, LogEntry};

#[derive(Clone, Debug)]
pub(super) enum Write {
    Append(Append),
    Repair(Vec<(Damaged, LogEntry)>),
}

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) durable: MemLog,
    /// The writes that the audit has not seen yet.
    pub(super) submitted: Vec<Write>,
    pub(super) unsynced: VecDeque<Write>,
}

impl Disk {
    pub(super) fn new(durable: MemLog) -> Self {
        Self { durable, submitted: Vec::new(), unsynced: VecDeque::new() }
    }

    /// Makes the oldest write durable.
    pub(super) fn sync(&mut self) {
        let result = match self.unsynced.pop_front().expect("each sync belongs to a write") {
            Write::Append(append) => self.durable.append(&append),
            Write::Repair(entries) => self.durable.repair(&entries),
        };
        result.expect("memory does not fail");
    }
}

impl Log for Disk {
    fn append(&mut self, append: &Append) -> Result<(), Fatal> {
        self.submitted.push(Write::Append(append.clone()));
        Ok(())
    }

    fn repair(&mut self, entries: &[(Damaged, LogEntry)]) -> Result<(), Fatal> {
        self.submitted.push(Write::Repair(entries.to_vec()));
        Ok(())
    }
}
