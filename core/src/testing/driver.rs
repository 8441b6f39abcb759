//! Runs one node and performs its storage work synchronously.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use super::log::Log;
use crate::backend::{Backend, Batch, Table};
use crate::cluster::Cluster;
use crate::error::Fatal;
use crate::mvcc::{Compaction, StoreView};
use crate::node::{Config, Input, Node, Output, Recovered, bootstrap_batch};
use crate::time::Time;
use crate::types::{MemberId, Term};
use crate::wal::HardState;

/// Rows in one batch of a physical compaction. Small, so that even short tests need several batches.
const COMPACTION_BATCH_ROWS: usize = 10;

/// Writes a new cluster's initial state to `backend`, and returns the matching empty log.
pub fn bootstrap(membership: &Cluster, backend: &dyn Backend) -> Recovered {
    let (batch, log_start) = bootstrap_batch(membership);
    backend.commit(&batch).expect("the backend accepts the initial state");
    let hard_state = HardState { term: Term(1), vote: MemberId::NONE, commit: log_start.index };
    Recovered { log_start, hard_state, ..Recovered::default() }
}

/// A kind of work that the server runs on another thread, and that a test can stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Appends to the log, and repairs of it.
    Append,
    /// Flushes to the backend.
    Flush,
    /// Jobs, physical compactions and defragmentations.
    Background,
}

/// A node with its log and backend.
///
/// Pass inputs to [`Node::handle`], then call [`Driver::poll`] until it returns `None`.
#[derive(Debug)]
pub struct Driver<L> {
    /// The state machine.
    pub node: Node,
    /// The write-ahead log.
    pub log: L,
    /// The flushed state.
    pub backend: Arc<dyn Backend>,
    /// Tasks of these kinds are performed, but their completions go to `delayed` instead of the node.
    pub stalled: BTreeSet<Task>,
    /// The completions of stalled tasks, oldest first.
    pub delayed: Vec<Input>,
    /// A peer's snapshot that the node has neither installed nor discarded yet.
    pub(super) incoming_snapshot: Option<StoreView>,
    /// Inputs that the node receives, one at a time, once it has no more outputs.
    pub(super) completions: VecDeque<Input>,
}

impl<L: Log> Driver<L> {
    /// Starts a node. `recovered` must describe the contents of `log`.
    ///
    /// # Errors
    /// Fails if [`Node::start`] fails.
    pub fn start(
        config: Config,
        recovered: Recovered,
        log: L,
        backend: Arc<dyn Backend>,
        now: Time,
    ) -> Result<Self, Fatal> {
        Ok(Self {
            node: Node::start(config, recovered, backend.clone(), now)?,
            log,
            backend,
            stalled: BTreeSet::new(),
            delayed: Vec::new(),
            incoming_snapshot: None,
            completions: VecDeque::new(),
        })
    }

    /// Performs the node's storage work and jobs, and returns the next output that concerns a client, a peer or
    /// the operator. A background read is returned as [`Output::Reply`], a storage error as [`Output::Fatal`].
    pub fn poll(&mut self, now: Time) -> Option<Output> {
        loop {
            let Some(output) = self.node.poll() else {
                self.node.handle(now, self.completions.pop_front()?);
                continue;
            };
            let external = self.perform(output).unwrap_or_else(|fatal| Some(Output::Fatal(fatal)));
            if external.is_some() {
                return external;
            }
        }
    }

    /// Returns whether the node needs an [`Input::Wakeup`] at `now`, for a timer or for unfinished work.
    pub fn is_due(&self, now: Time) -> bool {
        self.node.next_wakeup().is_some_and(|wakeup| wakeup.at <= now)
    }

    /// Performs a local output, or returns the output that the caller must handle.
    fn perform(&mut self, output: Output) -> Result<Option<Output>, Fatal> {
        match output {
            Output::Append { seq, append } => {
                self.log.append(&append)?;
                self.complete(Task::Append, Input::Appended { seq });
            }
            Output::Repair { seq, entries } => {
                self.log.repair(&entries)?;
                self.complete(Task::Append, Input::Appended { seq });
            }
            Output::ReleaseLog { index } => self.log.release(index)?,
            Output::Flush { flush } => {
                self.backend.commit(&flush.into_batch())?;
                self.complete(Task::Flush, Input::Flushed { size: self.backend.size() });
            }
            Output::StartRead { id } => {
                let result = self.node.take_read(id).expect("the node announced the read").run()?;
                return Ok(Some(Output::Reply { id, result }));
            }
            Output::StartJob { id } => {
                if let Some(done) = self.node.take_job(id).expect("the node announced the job").run()? {
                    self.complete(Task::Background, Input::JobDone { done });
                }
            }
            Output::Compact { from, to } => {
                self.compact(from, to)?;
                self.complete(Task::Background, Input::Compacted { to, size: self.backend.size() });
            }
            Output::Defragment => {
                let size = self.backend.size();
                self.complete(Task::Background, Input::Defragmented { result: Ok(()), size });
            }
            Output::InstallSnapshot => {
                // The server has one storage thread, so none of its earlier reports can follow that of the install.
                self.completions.extend(self.delayed.extract_if(.., |input| {
                    matches!(
                        input,
                        Input::Flushed { .. } | Input::Compacted { .. } | Input::Defragmented { .. }
                    )
                }));
                self.install_snapshot()?;
                self.completions.push_back(Input::SnapshotInstalled { size: self.backend.size() });
            }
            Output::DiscardSnapshot => self.incoming_snapshot = None,
            external => return Ok(Some(external)),
        }
        Ok(None)
    }

    fn complete(&mut self, task: Task, completion: Input) {
        if self.stalled.contains(&task) {
            self.delayed.push(completion);
        } else {
            self.completions.push_back(completion);
        }
    }

    fn compact(&self, from: i64, to: i64) -> Result<(), Fatal> {
        Compaction { from, to }.run(&*self.backend, COMPACTION_BATCH_ROWS)
    }

    /// Replaces all of the backend's rows with the snapshot's rows, in one commit.
    fn install_snapshot(&mut self) -> Result<(), Fatal> {
        let snapshot = self.incoming_snapshot.take().expect("a snapshot was received");
        let current = self.backend.view()?;
        let mut rows = BTreeMap::new();
        for table in Table::ALL {
            for row in current.range(table, Unbounded, Unbounded)? {
                rows.insert((table, row?.0), None);
            }
        }
        for row in snapshot.rows(None) {
            let (table, key, value) = row?;
            rows.insert((table, key), Some(value));
        }
        let changes = rows.into_iter().map(|((table, key), value)| (table, key, value)).collect();
        self.backend.commit(&Batch { changes })
    }
}
