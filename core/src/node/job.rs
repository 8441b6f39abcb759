//! Long work that runs on another thread, so that the event loop stays free for heartbeats and votes: a
//! command that visits many rows, a revision with many changes that watchers wait for, a read for another
//! member, the hash of compacted history, memory that takes long to free.
//!
//! A job has everything that it needs and changes nothing of the node. What it has found comes back as
//! [`Input::JobDone`](super::Input::JobDone).
//!
//! Invariant: its result depends on what it was made of, never on how long it took.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Node, Output, ReadTask};
use crate::api::Response;
use crate::backend::overlay::RetiredRows;
use crate::error::{Error, Fatal};
use crate::mvcc::{CompactedHash, StoreView};
use crate::state::{LargeCommand, LargeCommandDone};
use crate::watch::{Window, WindowTask};

/// Work for any thread; see the module.
#[derive(Debug)]
pub struct Job(Work);

#[derive(Debug)]
pub(super) enum Work {
    /// A command that visits many rows.
    Apply { number: u64, command: Box<LargeCommand> },
    /// History for watchers that catch up.
    History { task: Box<WindowTask>, view: StoreView },
    /// A long read for another member.
    Read { id: u64, task: Box<ReadTask> },
    /// The history between the compact revision `previous` and that of the view.
    Hash { previous: i64, view: StoreView },
    /// Rows that were flushed.
    FreeRows { rows: RetiredRows },
    /// History that no watcher needs any more.
    FreeHistory { windows: Vec<Window> },
}

/// What a job has found.
#[derive(Clone, Debug)]
pub struct JobDone(Arc<Mutex<Option<Done>>>);

#[derive(Debug)]
pub(super) enum Done {
    Applied { number: u64, done: Box<LargeCommandDone> },
    History { window: Box<Window> },
    Hash { hash: CompactedHash },
    Read { id: u64, result: Box<Result<Response, Error>> },
}

impl PartialEq for JobDone {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for JobDone {}

impl JobDone {
    fn take(&self) -> Option<Done> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Job {
    /// Whether the job should give way to other threads, because no write or watcher waits for it.
    pub fn is_background(&self) -> bool {
        matches!(self.0, Work::Hash { .. })
    }

    /// Runs the job to its end. What it returns is to be handed to the node.
    ///
    /// # Errors
    /// The backend cannot be read; the process must stop.
    pub fn run(self) -> Result<Option<JobDone>, Fatal> {
        let done = match self.0 {
            Work::Apply { number, command } => Done::Applied { number, done: Box::new(command.run()?) },
            Work::History { task, view } => Done::History { window: Box::new(task.run(&view)?) },
            Work::Read { id, task } => Done::Read { id, result: Box::new(task.run()?) },
            Work::Hash { previous, view } => Done::Hash { hash: view.hash_compacted(previous)? },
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

/// Jobs that wait for the driver to take them.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    last: u64,
    waiting: BTreeMap<u64, Job>,
}

impl Node {
    /// Takes the job that [`Output::StartJob`] named. Each can be taken once.
    pub fn take_job(&mut self, id: u64) -> Option<Job> {
        self.jobs.waiting.remove(&id)
    }

    pub(super) fn start_job(&mut self, work: Work) {
        self.jobs.last += 1;
        let id = self.jobs.last;
        self.jobs.waiting.insert(id, Job(work));
        self.emit(Output::StartJob { id });
    }

    pub(super) fn handle_job_done(&mut self, done: &JobDone) {
        match done.take() {
            Some(Done::Applied { number, done }) => {
                if let Err(fatal) = self.finish_offloaded(number, *done) {
                    self.fail(fatal);
                }
            }
            Some(Done::History { window }) => self.watch.handle_window(*window),
            Some(Done::Read { id, result }) => self.reply_forwarded(id, *result),
            Some(Done::Hash { hash }) => self.handle_compacted_hash(hash),
            None => {}
        }
    }
}
