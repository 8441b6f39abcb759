//! The outputs that wait for the driver, and the jobs, reads and views that they refer to.
//!
//! Invariant: a fatal error is the last output, because the state may be half updated after it.

use std::collections::{BTreeMap, VecDeque};

use super::job::{Job, Work};
use super::{NodeEvent, Output, ReadTask};
use crate::command::CommandId;
use crate::error::Fatal;
use crate::mvcc::StoreView;

/// Everything that the driver has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    outputs: VecDeque<Output>,
    has_failed: bool,
    last_job: u64,
    jobs: BTreeMap<u64, Job>,
    last_view: u64,
    views: BTreeMap<u64, StoreView>,
    reads: BTreeMap<u64, ReadTask>,
}

impl Outbox {
    pub(crate) fn emit(&mut self, output: Output) {
        if !self.has_failed {
            self.outputs.push_back(output);
        }
    }

    pub(crate) fn event(&mut self, event: NodeEvent) {
        self.emit(Output::Event(event));
    }

    /// Replaces all queued outputs with a last event, if any, and the fatal error.
    pub(crate) fn fail(&mut self, event: Option<NodeEvent>, fatal: Fatal) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.outputs = event.map(Output::Event).into_iter().chain([Output::Fatal(fatal)]).collect();
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) fn start_job(&mut self, work: Work) {
        self.last_job += 1;
        self.jobs.insert(self.last_job, Job(work));
        self.emit(Output::StartJob { id: self.last_job });
    }

    /// Has another thread run the read of a request.
    pub(crate) fn start_read(&mut self, id: u64, task: ReadTask) {
        if id >= CommandId::INTERNAL {
            // The response goes to another member, so the driver has no client to reply to.
            return self.start_job(Work::Read { id, task: Box::new(task) });
        }
        self.reads.insert(id, task);
        self.emit(Output::StartRead { id });
    }

    /// Keeps a view for the driver, and returns its ID.
    pub(crate) fn pin(&mut self, view: StoreView) -> u64 {
        self.last_view += 1;
        self.views.insert(self.last_view, view);
        self.last_view
    }

    pub(crate) fn take_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn take_job(&mut self, id: u64) -> Option<Job> {
        self.jobs.remove(&id)
    }

    pub(crate) fn take_read(&mut self, id: u64) -> Option<ReadTask> {
        self.reads.remove(&id)
    }

    pub(crate) fn take_view(&mut self, id: u64) -> Option<StoreView> {
        self.views.remove(&id)
    }
}
