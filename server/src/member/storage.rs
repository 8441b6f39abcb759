//! Starts the threads that own a member's files: the log thread, the scrub and the storage thread.

use std::sync::{Arc, Mutex};
use std::{io, thread};

use cairn_core::node::Damage;
use cairn_datadir::reserve::Reserve;
use crossbeam_channel::Sender;

use super::Context;
use crate::damage::Scrubber;
use crate::driver::{self, Storage, StorageJob, Transfers, WalSender};
use crate::startup::InitialState;

/// The running threads, and the queues that lead to them.
pub(super) struct StorageThreads {
    pub(super) log: WalSender,
    pub(super) jobs: Sender<StorageJob>,
    pub(super) threads: Vec<thread::JoinHandle<()>>,
    /// The scrub thread stops when this sender is dropped.
    pub(super) scrubbing: Option<Sender<()>>,
}

impl StorageThreads {
    pub(super) fn start(
        context: &Context<'_>,
        initial_state: InitialState,
        reserve: Reserve,
        incoming: Arc<Mutex<Transfers>>,
    ) -> io::Result<Self> {
        let Context { config, dir, ref metrics, ref inbox, .. } = *context;
        let InitialState { wal, backend, backend_file, damage, .. } = initial_state;
        let (log, wal_thread) = driver::spawn_wal(wal, inbox.clone(), metrics.clone())?;
        let scrubber = (damage != Some(Damage::ReadOnly)).then(|| {
            Scrubber {
                backend: backend.clone(),
                path: dir.backend(),
                interval: config.scrub_interval,
                metrics: metrics.clone(),
            }
            .spawn(inbox.clone())
        });
        let (scrubbing, scrub_thread) = scrubber.transpose()?.unzip();
        let storage = Storage {
            backend,
            file: backend_file,
            options: config.tree_options(),
            dir: dir.clone(),
            reserve,
            incoming,
            compaction_rows_max: usize::try_from(config.compaction_batch_limit).unwrap_or(1000).max(1),
            compaction_pause: config.compaction_sleep_interval,
            metrics: metrics.clone(),
        };
        let (jobs, queued_jobs) = crossbeam_channel::unbounded();
        let mut threads = vec![wal_thread, driver::spawn_storage(storage, queued_jobs, inbox.clone())?];
        threads.extend(scrub_thread);
        Ok(Self { log, jobs, threads, scrubbing })
    }
}
