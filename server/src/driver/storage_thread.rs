//! The storage thread, which runs flushes, physical compaction, defragmentation and snapshot installs one at
//! a time and in order. None of these jobs blocks the node.
//!
//! A long job keeps receiving jobs, so that it can be abandoned when it has become pointless. A snapshot
//! install interrupts it, because the data is about to be replaced. A shutdown interrupts it too, because the
//! WAL has everything that is not flushed.

mod log;
mod space;

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use cairn_core::backend::overlay::Flush;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Table};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Compaction, compact_rows};
use cairn_core::node::Input;
use cairn_datadir::backend_file::{self, BackendFile, FileState};
use cairn_datadir::data_dir::{self, DataDir};
use cairn_datadir::reserve::Reserve;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded, select};

use super::{Event, Inbox};
use crate::metrics::Metrics;

/// The error for a defragmentation that was abandoned because of the write load.
const TOO_MUCH: &str = "too much was written during the defragmentation: try again when there is less load";

/// A job for the storage thread.
#[derive(Debug)]
pub(crate) enum StorageJob {
    Flush { flush: Flush },
    Compact { from: i64, to: i64 },
    Defragment,
    Install,
    Discard,
}

/// A received snapshot that is complete on disk, beside the current database.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    pub(crate) backend: TreeBackend,
    pub(crate) file: FileState,
}

/// The state of incoming snapshots. They share one file, which belongs to the transfer that started last.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pub(crate) started_count: u64,
    pub(crate) complete: Option<ReceivedSnapshot>,
}

/// The database and settings that the storage thread works with.
pub(crate) struct Storage {
    pub(crate) backend: Arc<TreeBackend>,
    pub(crate) file: FileState,
    pub(crate) options: TreeOptions,
    pub(crate) dir: DataDir,
    pub(crate) reserve: Reserve,
    pub(crate) incoming: Arc<Mutex<Transfers>>,
    pub(crate) compaction_rows_max: usize,
    pub(crate) compaction_pause: Duration,
    pub(crate) metrics: Arc<Metrics>,
}

/// Why a job was interrupted.
#[derive(Debug)]
enum Interrupt {
    /// The process must exit.
    Fatal(Fatal),
    /// A snapshot install is about to replace the data.
    Install,
    /// The node has stopped.
    Stopped,
}

impl From<Fatal> for Interrupt {
    fn from(fatal: Fatal) -> Self {
        Self::Fatal(fatal)
    }
}

/// The storage thread's state and channels.
struct Worker {
    storage: Storage,
    jobs: Receiver<StorageJob>,
    /// Jobs that arrived while another job was running.
    deferred: VecDeque<StorageJob>,
    events: Inbox,
    /// When the node was last told that the reserve is incomplete; `None` while it is complete.
    shortage_reported: Option<Instant>,
}

/// Starts the storage thread, which exits when the job sender is dropped.
pub(crate) fn spawn(
    storage: Storage,
    jobs: Receiver<StorageJob>,
    events: Inbox,
) -> std::io::Result<thread::JoinHandle<()>> {
    let mut worker = Worker { storage, jobs, deferred: VecDeque::new(), events, shortage_reported: None };
    thread::Builder::new().name("storage".to_owned()).spawn(move || worker.run())
}

impl Worker {
    fn run(&mut self) {
        while let Some(job) = self.next_job() {
            let reported = match self.perform(job) {
                Ok(None) => Ok(()),
                Ok(Some(input)) => self.report(input),
                Err(Interrupt::Install) => {
                    self.deferred.push_front(StorageJob::Install);
                    Ok(())
                }
                Err(interrupt) => Err(interrupt),
            };
            match reported {
                Ok(()) => {}
                Err(Interrupt::Fatal(fatal)) => drop(self.events.send(Event::Fatal(fatal))),
                Err(_) => return,
            }
        }
    }

    /// Waits for a job, and looks after the reserve meanwhile. Returns `None` when the node has stopped.
    fn next_job(&mut self) -> Option<StorageJob> {
        loop {
            self.keep_reserve().ok()?;
            if let Some(job) = self.deferred.pop_front() {
                return Some(job);
            }
            if self.shortage_reported.is_none() {
                return self.jobs.recv().ok();
            }
            match self.jobs.recv_timeout(space::RETRY_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.ok(),
            }
        }
    }

    fn report(&self, input: Input) -> Result<(), Interrupt> {
        self.events.send(Event::Input(input)).map_err(|_| Interrupt::Stopped)
    }

    fn perform(&mut self, job: StorageJob) -> Result<Option<Input>, Interrupt> {
        Ok(Some(match job {
            StorageJob::Flush { flush } => self.flush(flush)?,
            StorageJob::Compact { from, to } => {
                self.compact(from, to)?;
                self.reclaim()?;
                Input::Compacted { to, size: self.storage.backend.size() }
            }
            StorageJob::Defragment => {
                let started = Instant::now();
                self.storage.metrics.defragment_started();
                self.lend_reserve();
                let (path, before) = (self.storage.dir.backend(), self.storage.backend.size());
                log::defragmenting(&path, before);
                let result = self.defragment()?;
                match &result {
                    Ok(()) => {
                        log::defragmented(&path, before, self.storage.backend.size(), started.elapsed())
                    }
                    Err(error) => tracing::warn!(error, "failed to defragment"),
                }
                self.storage.metrics.defragmented(started.elapsed());
                self.reclaim()?;
                Input::Defragmented { result, size: self.storage.backend.size() }
            }
            StorageJob::Install => {
                self.storage.metrics.snapshot_install_started();
                self.storage.install()?;
                Input::SnapshotInstalled { size: self.storage.backend.size() }
            }
            StorageJob::Discard => {
                self.storage.discard();
                return Ok(None);
            }
        }))
    }

    /// Receives one job, or returns false at the deadline `end`. An install interrupts the current job, a
    /// discard runs immediately, and other jobs are deferred.
    fn receive_until(&mut self, end: Instant) -> Result<bool, Interrupt> {
        match self.jobs.recv_deadline(end) {
            Ok(job) => self.triage(job).map(|()| true),
            Err(RecvTimeoutError::Timeout) => Ok(false),
            Err(RecvTimeoutError::Disconnected) => Err(Interrupt::Stopped),
        }
    }

    fn triage(&mut self, job: StorageJob) -> Result<(), Interrupt> {
        match job {
            StorageJob::Install => {
                // The install overtakes the waiting jobs, and a flush would then write old rows into the new data.
                self.deferred.retain(|job| !matches!(job, StorageJob::Flush { .. }));
                return Err(Interrupt::Install);
            }
            StorageJob::Discard => self.storage.discard(),
            job => self.deferred.push_back(job),
        }
        Ok(())
    }

    /// Waits for `pause`, but returns early with a flush if one is queued.
    fn next_flush(&mut self, pause: Duration) -> Result<Option<Flush>, Interrupt> {
        let end = Instant::now() + pause;
        loop {
            let due = self.deferred.iter().position(|job| matches!(job, StorageJob::Flush { .. }));
            if let Some(StorageJob::Flush { flush }) = due.and_then(|place| self.deferred.remove(place)) {
                return Ok(Some(flush));
            }
            if !self.receive_until(end)? {
                return Ok(None);
            }
        }
    }

    fn flush(&mut self, flush: Flush) -> Result<Input, Interrupt> {
        let (started, busy) = (Instant::now(), self.storage.file.busy());
        self.commit(&flush.into_batch())?;
        let in_file = self.storage.file.busy().saturating_sub(busy);
        self.storage.metrics.backend_committed(started.elapsed(), in_file);
        Ok(Input::Flushed { size: self.storage.backend.size() })
    }

    /// Runs a physical compaction in batches, and pauses between them to leave the disk to other work (see
    /// etcd #19406 on the pause's length). Flushes run during the pauses; other jobs wait.
    fn compact(&mut self, from: i64, to: i64) -> Result<(), Interrupt> {
        let started = Instant::now();
        let mut pass = Compaction { from, to }.start();
        let mut keys = 0;
        loop {
            let step_started = Instant::now();
            let rows_max = compact_rows(self.storage.compaction_rows_max, self.storage.backend.size().total);
            // Compaction can run as background work. A flush cannot, because it frees memory.
            let batch = cairn_platform::background::run(Duration::ZERO, || {
                let batch = pass.step(&*self.storage.backend.view()?, rows_max)?;
                batch.iter().try_for_each(|batch| self.commit(batch)).map(|()| batch)
            })?;
            if let Some(batch) = &batch {
                let gone = batch.changes.iter().filter(|change| change.0 == Table::History).count();
                self.storage.metrics.compacted_batch(step_started.elapsed(), gone as u64);
                keys += gone as u64;
            }
            if pass.is_finished() {
                break;
            }
            let mut pause = Duration::ZERO;
            if batch.is_some() {
                self.report(Input::CompactionAdvanced { size: self.storage.backend.size() })?;
                pause = self.storage.compaction_pause;
            }
            if let Some(flush) = self.next_flush(pause)? {
                let flushed = self.flush(flush)?;
                self.report(flushed)?;
            }
        }
        self.storage.metrics.compacted(started.elapsed());
        log::compacted(to, keys, self.storage.backend.size(), started.elapsed());
        Ok(())
    }

    /// Copies the live data into a new file and swaps that in. Meanwhile, writes go to the overlay and reads
    /// use the old file. After the inner error, the database is unchanged.
    fn defragment(&mut self) -> Result<Result<(), String>, Interrupt> {
        self.storage.dir.check_in_place()?;
        let path = self.storage.dir.backend_with_suffix("defrag");
        let (copied, interrupt) = self.copy(&path);
        let result = match (copied, interrupt) {
            (Ok((copy, state)), None) => self.storage.swap(&path, copy, state).map(|_| Ok(()))?,
            (copied, interrupt) => {
                let _ = fs::remove_file(&path);
                match interrupt {
                    Some(Interrupt::Install) => {
                        self.deferred.push_front(StorageJob::Install);
                        Err("a snapshot from the leader replaced the data".to_owned())
                    }
                    Some(interrupt) => return Err(interrupt),
                    None => copied.map(drop),
                }
            }
        };
        Ok(result)
    }

    /// Copies the database on a separate thread, unless a job interrupts the copy. A flush interrupts it too,
    /// because the node sends one during a defragmentation only when the overlay has grown too large.
    fn copy(&mut self, path: &Path) -> (Result<(TreeBackend, FileState), String>, Option<Interrupt>) {
        let (file, state) = match BackendFile::for_copy(path) {
            Ok(copy) => copy,
            Err(error) => return (Err(error.to_string()), None),
        };
        let (backend, options) = (self.storage.backend.clone(), self.storage.options);
        let (done, ended) = bounded::<()>(0);
        let copy = move || {
            // Dropping this sender wakes the `select!` below, however the copy ends.
            let _done = done;
            drop(cairn_core::mvcc::defragment(&backend, file, backend_file::options(false))?);
            // The copy is durable before `swap` gives it the database's name.
            reopen_durable(path, options)
        };
        let mut too_much = false;
        thread::scope(|scope| {
            let copy = match cairn_platform::background::spawn_scoped(scope, "defragment", copy) {
                Ok(copy) => copy,
                Err(error) => return (Err(error.to_string()), None),
            };
            let interrupt = loop {
                let job = select! {
                    recv(ended) -> _ => break None,
                    recv(self.jobs) -> job => job,
                };
                too_much |= matches!(job, Ok(StorageJob::Flush { .. }));
                let triaged = job.map_err(|_| Interrupt::Stopped).and_then(|job| self.triage(job));
                if let Err(interrupt) = triaged {
                    state.abandon();
                    break Some(interrupt);
                }
                if too_much {
                    state.abandon();
                    break None;
                }
            };
            let copied = copy.join().expect("a panic aborts the process");
            let described =
                |fatal| if too_much { TOO_MUCH.to_owned() } else { backend_file::copy_failed(fatal).message };
            (copied.map_err(described), interrupt)
        })
    }
}

impl Storage {
    /// Atomically replaces the backend's file with `path`, which holds `database`. Returns the time that the
    /// directory sync took.
    ///
    /// A failure is fatal: it is unknown which file the next start will find, so no further write is safe.
    fn swap(&mut self, path: &Path, database: TreeBackend, file: FileState) -> Result<Duration, Fatal> {
        let place = self.dir.backend();
        let failed =
            |error: std::io::Error| Fatal::io(format!("{}: cannot be replaced", place.display()), &error);
        self.dir.check_in_place()?;
        fs::rename(path, &place).map_err(failed)?;
        let renamed = Instant::now();
        // The name is durable before the new file takes a commit. A crash could otherwise bring the old file back
        // after the log has released the entries that it lacks.
        data_dir::sync_dir(&self.dir.snap()).map_err(failed)?;
        // Only from here on may the old file be truncated, because no crash can bring its name back.
        self.file.replaced();
        self.backend.replace(database);
        self.file = file;
        Ok(renamed.elapsed())
    }

    fn install(&mut self) -> Result<(), Fatal> {
        let started = Instant::now();
        let incoming = self.incoming.clone();
        // Hold the lock until the path is free for the next snapshot.
        let mut transfers = incoming.lock().unwrap_or_else(PoisonError::into_inner);
        match transfers.complete.take() {
            Some(ReceivedSnapshot { backend, file }) => {
                let sync = self.swap(&self.dir.backend_with_suffix("incoming"), backend, file)?;
                self.metrics.snapshot_placed(started.elapsed(), sync);
                Ok(())
            }
            None => Err(Fatal::other("cannot install a snapshot: no snapshot has been received".to_owned())),
        }
    }

    fn discard(&self) {
        let mut transfers = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        transfers.complete = None;
        let _ = fs::remove_file(self.dir.backend_with_suffix("incoming"));
    }
}

/// Syncs a file that was written without syncs, and reopens it for normal use.
pub(super) fn reopen_durable(path: &Path, options: TreeOptions) -> Result<(TreeBackend, FileState), Fatal> {
    let failed = |error: std::io::Error| Fatal::io(path.display(), &error);
    data_dir::private_file(path).and_then(|file| file.sync_all()).map_err(failed)?;
    let (file, state) = BackendFile::open(path).map_err(failed)?;
    Ok((TreeBackend::open(file, options)?, state))
}

#[cfg(test)]
mod tests {
    use std::io::{self, ErrorKind};

    use bytes::Bytes;
    use cairn_core::api::PutRequest;
    use cairn_core::backend::mem::MemBackend;
    use cairn_core::disk::DiskFile;
    use cairn_core::error::FatalKind;
    use cairn_core::mvcc::Store;
    use crossbeam_channel::Sender;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);
    /// Longer than any test may take.
    const FOREVER: Duration = Duration::from_secs(3600);

    /// A database file whose writes fail while `error` is set.
    #[derive(Debug)]
    struct Failing {
        file: BackendFile,
        error: Arc<Mutex<Option<ErrorKind>>>,
    }

    impl DiskFile for Failing {
        fn len(&self) -> io::Result<u64> {
            self.file.len()
        }

        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
            self.file.read_at(offset, buf)
        }

        fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
            match *self.error.lock().unwrap() {
                Some(kind) => Err(kind.into()),
                None => self.file.write_all_at(offset, buf),
            }
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            self.file.set_len(len)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.file.sync_data()
        }
    }

    struct Running {
        backend: Arc<TreeBackend>,
        write_error: Arc<Mutex<Option<ErrorKind>>>,
        _dir: tempfile::TempDir,
        incoming: Arc<Mutex<Transfers>>,
        layout: DataDir,
        jobs: Sender<StorageJob>,
        events: Inbox,
        thread: thread::JoinHandle<()>,
    }

    /// Starts a storage thread on one key with ten versions. A compaction runs one batch and then pauses
    /// indefinitely.
    fn start() -> Running {
        start_with(|state| state)
    }

    /// Like [`start`], but `file_state` may replace the I/O status that the thread sees.
    fn start_with(file_state: impl FnOnce(FileState) -> FileState) -> Running {
        let root = tempfile::tempdir().unwrap();
        let layout = DataDir::new(root.path().to_str().unwrap(), None);
        drop(layout.open().unwrap());
        let (file, state) = BackendFile::open(&layout.backend()).unwrap();
        let write_error = Arc::new(Mutex::new(None));
        let file = Failing { file, error: write_error.clone() };
        let backend = Arc::new(TreeBackend::open(file, backend_file::options(false)).unwrap());
        let mut store = Store::open(backend.clone()).unwrap();
        for _ in 0..10 {
            let put = PutRequest { key: Bytes::from_static(b"key"), ..PutRequest::default() };
            store.put(&put, &|_| false).unwrap();
        }
        store.compact(10).unwrap().unwrap();
        backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
        let incoming = Arc::new(Mutex::new(Transfers::default()));
        let storage = Storage {
            backend: backend.clone(),
            file: file_state(state),
            options: backend_file::options(false),
            dir: layout.clone(),
            reserve: Reserve::for_volume(&layout, 0),
            incoming: incoming.clone(),
            compaction_rows_max: 2,
            compaction_pause: FOREVER,
            metrics: Arc::new(Metrics::for_tests()),
        };
        let (jobs, waiting) = crossbeam_channel::unbounded();
        let events = Inbox::new();
        events.take_waiting();
        let thread = spawn(storage, waiting, events.clone()).unwrap();
        Running { backend, write_error, _dir: root, incoming, layout, jobs, events, thread }
    }

    impl Running {
        fn until(&self, is: impl Fn(&Event) -> bool) {
            let deadline = Instant::now() + TIMEOUT;
            while !self.events.take_waiting().iter().any(&is) {
                assert!(Instant::now() < deadline, "timed out waiting for the event");
                thread::yield_now();
            }
        }

        /// Closes the job channel, waits for the thread to exit, and returns the remaining events.
        fn end(self) -> Vec<Event> {
            drop(self.jobs);
            let deadline = Instant::now() + TIMEOUT;
            while !self.thread.is_finished() {
                assert!(Instant::now() < deadline, "the thread does not exit");
                thread::yield_now();
            }
            self.events.take_waiting()
        }

        fn receive_snapshot(&self) {
            let path = self.layout.backend_with_suffix("incoming");
            let (file, state) = BackendFile::for_copy(&path).unwrap();
            let backend = TreeBackend::open(file, backend_file::options(false)).unwrap();
            self.incoming.lock().unwrap().complete = Some(ReceivedSnapshot { backend, file: state });
        }
    }

    fn compact() -> StorageJob {
        StorageJob::Compact { from: 1, to: 10 }
    }

    #[test]
    fn a_snapshot_is_installed_in_the_middle_of_a_compaction() {
        let running = start();
        running.receive_snapshot();
        running.jobs.send(compact()).unwrap();
        running.jobs.send(StorageJob::Install).unwrap();
        running.until(|event| matches!(event, Event::Input(Input::SnapshotInstalled { .. })));
        assert!(!running.layout.backend_with_suffix("incoming").exists());
        let reported = running.end();
        assert!(reported.is_empty(), "{reported:?}");
    }

    #[test]
    fn a_flush_that_waits_behind_a_full_disk_does_not_reach_the_snapshot() {
        let running = start();
        running.receive_snapshot();
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        store
            .put(&PutRequest { key: Bytes::from_static(b"old"), ..PutRequest::default() }, &|_| false)
            .unwrap();
        *running.write_error.lock().unwrap() = Some(ErrorKind::StorageFull);
        running.jobs.send(compact()).unwrap();
        running.until(|event| matches!(event, Event::Input(Input::DatabaseSpace { has_reserve: false })));
        running.jobs.send(StorageJob::Flush { flush: store.take_flush().unwrap() }).unwrap();
        running.jobs.send(StorageJob::Install).unwrap();
        running.until(|event| matches!(event, Event::Input(Input::SnapshotInstalled { .. })));
        let backend = running.backend.clone();
        running.end();
        assert_eq!(Store::open(backend).unwrap().revision(), 1);
    }

    #[test]
    fn a_snapshot_is_discarded_in_the_middle_of_a_compaction() {
        let running = start();
        running.receive_snapshot();
        running.jobs.send(compact()).unwrap();
        running.jobs.send(StorageJob::Discard).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while running.layout.backend_with_suffix("incoming").exists() {
            assert!(Instant::now() < deadline, "the snapshot file was not removed");
            thread::yield_now();
        }
        running.end();
    }

    /// The defragmentation reports its result before the install, whether or not the copy had finished.
    #[test]
    fn a_defragmentation_reports_before_a_snapshot_replaces_the_data() {
        let running = start();
        running.receive_snapshot();
        running.jobs.send(StorageJob::Defragment).unwrap();
        running.jobs.send(StorageJob::Install).unwrap();
        let installed = |event: &Event| matches!(event, Event::Input(Input::SnapshotInstalled { .. }));
        let defragmented = |event: &Event| matches!(event, Event::Input(Input::Defragmented { .. }));
        let mut reported = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        while !reported.iter().any(installed) {
            assert!(Instant::now() < deadline, "timed out waiting for the event");
            reported.extend(running.events.take_waiting());
        }
        assert!(reported.len() == 2 && defragmented(&reported[0]), "{reported:?}");
        assert!(!running.layout.backend_with_suffix("defrag").exists());
        running.end();
    }

    #[test]
    fn a_compaction_stops_with_the_node() {
        let running = start();
        running.jobs.send(compact()).unwrap();
        running.until(|event| matches!(event, Event::Input(Input::CompactionAdvanced { .. })));
        let reported = running.end();
        assert!(reported.is_empty(), "{reported:?}");
    }

    #[test]
    fn retries_on_a_full_disk_stop_with_the_node() {
        let running = start();
        *running.write_error.lock().unwrap() = Some(ErrorKind::StorageFull);
        running.jobs.send(compact()).unwrap();
        running.until(|event| matches!(event, Event::Input(Input::DatabaseSpace { has_reserve: false })));
        let reported = running.end();
        assert!(!reported.iter().any(|event| matches!(event, Event::Fatal(_))), "{reported:?}");
    }

    /// A trim can find the disk full, and its error is ignored.
    #[test]
    fn an_io_error_is_fatal_although_an_earlier_write_found_the_disk_full() {
        let running = start_with(|_| {
            let (full, state) = BackendFile::open(Path::new("/dev/full")).unwrap();
            full.write_all_at(0, b"x").unwrap_err();
            state
        });
        *running.write_error.lock().unwrap() = Some(ErrorKind::Other);
        running.jobs.send(compact()).unwrap();
        running.until(|event| matches!(event, Event::Fatal(Fatal { kind: FatalKind::Io, .. })));
        running.end();
    }
}
