//! Expensive work that runs on another thread, to keep the event loop free for heartbeats and votes. Jobs
//! apply large commands, prefetch rows, read history for watchers, serve large forwarded reads, hash compacted
//! history, count prefixes, end readers and free large structures.
//!
//! A job owns all its inputs and never touches the node. Its result returns as
//! [`Input::JobDone`](super::Input::JobDone).
//!
//! Invariant: a job's result depends only on its inputs, never on its timing, except for the number of ended readers.

use std::sync::{Arc, Mutex, PoisonError};

use super::ReadTask;
use super::pins::Eviction;
use super::prefetch::Prefetch;
use crate::api::{Count, Response};
use crate::backend::overlay::RetiredRows;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::mvcc::{CompactedHash, StoreView};
use crate::scheduler::Lane;
use crate::state::{LargeCommand, LargeCommandDone};
use crate::types::Index;
use crate::watch::{self, LargeRevision, RetiredWindows, TaskResult};

/// A self-contained piece of work that any thread can run.
#[derive(Debug)]
pub struct Job(pub(super) Work);

#[derive(Debug)]
pub(crate) enum Work {
    /// Applies a command that visits many rows.
    Apply { number: u64, command: Box<LargeCommand> },
    /// Builds the events of such a command for the synced watchers.
    BuildEvents { number: u64, done: Box<LargeCommandDone>, revision: Box<LargeRevision> },
    /// Reads the rows that the entry at `index` will read.
    Prefetch { index: Index, prefetch: Prefetch, op: Box<Op> },
    /// Reads history for watchers that are catching up.
    History { task: Box<watch::Task>, view: StoreView },
    /// Runs a large or cold read that another member forwarded.
    Read { id: u64, task: Box<ReadTask> },
    /// Hashes the history between the compact revision `previous` and the view's compact revision.
    Hash { previous: i64, view: StoreView },
    /// Counts the prefixes that have got their first limits.
    Count { view: StoreView },
    /// Ends readers whose views pin too much.
    Evict { eviction: Eviction },
    /// Frees flushed rows.
    FreeRows { rows: RetiredRows },
    /// Frees history that no watcher needs any more.
    FreeHistory { windows: RetiredWindows },
}

/// The result of a [`Job`].
#[derive(Clone, Debug)]
pub struct JobDone(Arc<Mutex<Option<Done>>>);

#[derive(Debug)]
pub(crate) enum Done {
    Applied { number: u64, done: Box<LargeCommandDone>, revision: Option<Box<LargeRevision>> },
    EventsBuilt { number: u64, done: Box<LargeCommandDone>, revision: Box<LargeRevision> },
    Prefetched { index: Index },
    History { result: Box<TaskResult> },
    Hash { hash: CompactedHash },
    Counted { counts: Vec<Count> },
    Evicted { readers: usize },
    Read { id: u64, result: Box<Result<Response, Error>> },
}

impl PartialEq for JobDone {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for JobDone {}

impl JobDone {
    pub(super) fn take(&self) -> Option<Done> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Job {
    /// Returns whether the job may be paced, because no write or watcher waits for it.
    pub fn is_background(&self) -> bool {
        matches!(self.0, Work::Hash { .. } | Work::Count { .. })
    }

    /// Returns the lane in which the job takes its turn. A job without a lane needs a thread at once.
    pub fn lane(&self) -> Option<Lane> {
        match &self.0 {
            Work::Prefetch { .. } => Some(Lane::Command),
            Work::History { task, .. } => Some(task.lane()),
            // A forwarded read runs in one step, without a bound on rows.
            Work::Read { task, .. } => Some(if task.is_cold() { Lane::Small } else { Lane::List }),
            Work::Apply { .. }
            | Work::BuildEvents { .. }
            | Work::Hash { .. }
            | Work::Count { .. }
            | Work::Evict { .. }
            | Work::FreeRows { .. }
            | Work::FreeHistory { .. } => None,
        }
    }

    /// Runs the job. The driver must pass the result, if any, to the node.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run(self) -> Result<Option<JobDone>, Fatal> {
        let done = match self.0 {
            Work::Apply { number, command } => {
                let mut done = Box::new(command.run()?);
                let revision = LargeRevision::new(done.take_changes(), &done.view()).map(Box::new);
                Done::Applied { number, done, revision }
            }
            Work::BuildEvents { number, done, mut revision } => {
                revision.build(&done.view())?;
                Done::EventsBuilt { number, done, revision }
            }
            Work::Prefetch { index, prefetch, op } => {
                prefetch.run(&op)?;
                Done::Prefetched { index }
            }
            Work::History { task, view } => Done::History { result: Box::new(task.run(&view)?) },
            Work::Read { id, task } => Done::Read { id, result: Box::new(task.run()?) },
            Work::Hash { previous, view } => Done::Hash { hash: view.hash_compacted(previous)? },
            Work::Count { view } => Done::Counted { counts: view.count_prefixes()? },
            Work::Evict { eviction } => Done::Evicted { readers: eviction.run() },
            Work::FreeRows { rows } => {
                drop(rows);
                return Ok(None);
            }
            Work::FreeHistory { windows } => {
                drop(windows);
                return Ok(None);
            }
        };
        Ok(Some(JobDone(Arc::new(Mutex::new(Some(done))))))
    }
}
