//! The log thread and the storage thread of a process. Each is a job queue whose first job finishes at an
//! event.

use std::collections::VecDeque;

use cairn_core::error::{Fatal, FatalKind};
use cairn_core::node::{Input, Recovered, Shortage, check_continuity};
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;
use cairn_core::wal::Wal;

use super::{Cluster, Process};
use crate::disk::{
    LogJob, ReceivedSnapshot, SimDisk, StorageJob, Store, WalDir, crash_log, crash_store, perform_log,
};
use crate::rule::Rule;
use crate::time::SECOND;
use crate::world::{Event, World};

/// A process's open files and its queued disk jobs.
#[derive(Debug)]
pub(super) struct Storage {
    wal: Wal<WalDir>,
    pub(super) store: Store,
    pub(super) log_jobs: VecDeque<LogJob>,
    pub(super) storage_jobs: VecDeque<StorageJob>,
    /// A snapshot that was received, and has not been installed or discarded yet.
    pub(super) incoming: Option<ReceivedSnapshot>,
    /// When the storage thread's latest report reaches the node.
    last_report: u64,
}

impl Storage {
    pub(super) fn new(wal: Wal<WalDir>, store: Store) -> Self {
        Self {
            wal,
            store,
            log_jobs: VecDeque::new(),
            storage_jobs: VecDeque::new(),
            incoming: None,
            last_report: 0,
        }
    }

    /// Performs a random part of the queued jobs, as the threads would have done before a crash.
    pub(super) fn interrupt(&mut self, disk: &SimDisk, rng: &mut Rng) {
        crash_log(disk, &mut self.wal, self.log_jobs.drain(..), rng);
        disk.kill_after(None);
        crash_store(disk, &mut self.store, self.storage_jobs.pop_front(), self.incoming.take(), rng);
    }

    /// Performs a storage job and returns the report for the node, if any. A failed flush or compaction is
    /// put back into the queue, so that it can be retried.
    fn perform(&mut self, job: StorageJob, compact_rows: usize) -> Result<Option<Input>, Fatal> {
        let (store, jobs) = (&mut self.store, &mut self.storage_jobs);
        match job {
            StorageJob::Flush { ref batch } => {
                let committed = store.commit(batch);
                committed.inspect_err(|_| jobs.push_front(job))?;
                Ok(Some(Input::Flushed { size: store.size() }))
            }
            StorageJob::Compact { ref pass } => {
                let stepped = store.compact(pass.clone(), compact_rows);
                let pass = stepped.inspect_err(|_| jobs.push_front(job))?;
                if pass.is_finished() {
                    return Ok(Some(Input::Compacted { to: pass.revision(), size: store.size() }));
                }
                let remainder = StorageJob::Compact { pass };
                match jobs.front() {
                    // The database is about to be replaced, so the compaction is abandoned.
                    Some(StorageJob::Install) => {}
                    // A short job runs between two batches.
                    Some(StorageJob::Flush { .. } | StorageJob::Discard) => jobs.insert(1, remainder),
                    _ => jobs.push_front(remainder),
                }
                Ok(Some(Input::CompactionAdvanced { size: store.size() }))
            }
            StorageJob::Defragment => {
                let result = store.defragment().map_err(String::from);
                Ok(Some(Input::Defragmented { result, size: store.size() }))
            }
            StorageJob::Install => {
                store.install(self.incoming.take().expect("the caller checked for a snapshot"))?;
                Ok(Some(Input::SnapshotInstalled { size: store.size() }))
            }
            StorageJob::Discard => {
                self.incoming = None;
                store.discard();
                Ok(None)
            }
        }
    }
}

impl Cluster {
    /// Tells a node how much space its threads can allocate ahead. Their writes still succeed.
    pub(crate) fn report_shortage(&self, world: &mut World, member: MemberId, shortage: Shortage) {
        let Some(&Process { boot, .. }) = self.members.process(member) else { return };
        for input in [
            Input::DatabaseSpace { has_reserve: shortage != Shortage::Reserve },
            Input::LogSpace { shortage },
        ] {
            world.schedule(0, Event::Feed { member, boot, input });
        }
    }

    pub(super) fn queue_log_job(&mut self, world: &mut World, id: MemberId, job: LogJob) {
        let delay = self.slowdowns.disk_delay(world, id, world.options.append);
        let Some(process) = self.members.process_mut(id) else { return };
        process.storage.log_jobs.push_back(job);
        if process.storage.log_jobs.len() == 1 {
            world.schedule(delay, Event::LogDone { member: id, boot: process.boot });
        }
    }

    pub(super) fn queue_storage_job(&mut self, world: &mut World, id: MemberId, job: StorageJob) {
        let delay = self.slowdowns.database_delay(world, id, world.options.flush);
        let Some(process) = self.members.process_mut(id) else { return };
        process.storage.storage_jobs.push_back(job);
        if process.storage.storage_jobs.len() == 1 {
            world.schedule(delay, Event::StorageDone { member: id, boot: process.boot });
        }
    }

    /// Finishes the log thread's first job, or sometimes a batch of its queued jobs.
    pub(crate) fn finish_log_job(&mut self, world: &mut World, id: MemberId, boot: u64) {
        let batch_size = if world.rng.chance(1, 3) { 16 } else { 1 };
        let delay = self.slowdowns.disk_delay(world, id, world.options.append);
        let idle_job = match world.rng.below(16) {
            0 => Some(LogJob::Seal),
            1 => Some(LogJob::Prepare),
            _ => None,
        };
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(process) = member.process.as_mut().filter(|process| process.boot == boot) else { return };
        let Storage { wal, log_jobs, .. } = &mut process.storage;
        let mut reports = Vec::new();
        for _ in 0..batch_size {
            let Some(job) = log_jobs.pop_front() else { break };
            match perform_log(wal, &job) {
                Ok(Some(report @ Input::Appended { .. })) => {
                    // As in the server, a batch has one report. Each further report would look like an instant sync.
                    reports.pop_if(|last| matches!(last, Input::Appended { .. }));
                    reports.push(report);
                }
                Ok(report) => reports.extend(report),
                Err(error) => return self.exit(world, id, &error.into()),
            }
            if let LogJob::Append { append, .. } = &job {
                member.durable.appended(append);
            }
        }
        if log_jobs.is_empty() {
            log_jobs.extend(idle_job);
        }
        if !log_jobs.is_empty() {
            world.schedule(delay, Event::LogDone { member: id, boot });
        }
        for report in reports {
            world.feed_later(id, boot, report);
        }
    }

    /// Finishes the storage thread's first job, or one batch of a compaction.
    pub(crate) fn finish_storage_job(&mut self, world: &mut World, id: MemberId, boot: u64) {
        let first = self.members.process(id).and_then(|process| process.storage.storage_jobs.front());
        let is_compacting = matches!(first, Some(StorageJob::Compact { .. }));
        let latency = if is_compacting { world.options.append } else { world.options.flush };
        let delay = self.slowdowns.database_delay(world, id, latency);
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(process) = member.process.as_mut().filter(|process| process.boot == boot) else { return };
        let storage = &mut process.storage;
        let Some(job) = storage.storage_jobs.pop_front() else { return };
        if matches!(job, StorageJob::Install) && storage.incoming.is_none() {
            return world
                .fail(Rule::Assertion.violated(format!("{id:x} installs a snapshot that it does not have")));
        }
        let report = match storage.perform(job, world.options.compact_rows) {
            Ok(report) => report,
            // The thread notifies the node of a full disk and retries. Any other error stops the process.
            Err(error) if error.kind == FatalKind::Full && !member.disk.is_dead() => {
                world.schedule(SECOND, Event::StorageDone { member: id, boot });
                return world.feed_later(id, boot, Input::StorageFull);
            }
            Err(error) => return self.exit(world, id, &error),
        };
        if let (Some(Input::SnapshotInstalled { .. }), Some(before)) = (&report, process.before_repair)
            && let Ok(applied) = check_continuity(storage.store.backend(), &Recovered::default())
            && let Err(violation) = before.check_installed(id, applied.index)
        {
            return world.fail(violation);
        }
        if !storage.storage_jobs.is_empty() {
            world.schedule(delay, Event::StorageDone { member: id, boot });
        }
        if let Some(input) = report {
            // The storage thread's reports must reach the node in order.
            let arrival = world.now + world.options.feedback.draw(&mut world.rng);
            storage.last_report = storage.last_report.max(arrival);
            world.schedule(storage.last_report - world.now, Event::Feed { member: id, boot, input });
        }
    }
}
