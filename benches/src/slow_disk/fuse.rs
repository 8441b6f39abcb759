//! A FUSE mount of a single file, whose reads and syncs are delayed concurrently.
//!
//! The disk of the fault tests starts a thread for each delayed call, which would take the servers' CPU time. Here
//! one thread sends all delayed responses, in batches when it is busy. Writes have no delay, and a sync only waits.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use cairn_harness::fuse::{self, CACHED, attributes};
use fuser::*;

use crate::error::BenchError;

/// The most requests in flight. Further requests wait in the kernel.
const REQUESTS_MAX: u16 = 1024;
/// To save wake-ups, a busy thread responds up to this much early.
const BATCH_TIME: Duration = Duration::from_micros(200);

/// A mounted file. Its threads end when it is unmounted.
pub(crate) struct SlowFile {
    delays: Arc<Delays>,
}

impl SlowFile {
    /// Mounts a file over `path`, whose contents it passes through. The caller unmounts it.
    pub(super) fn cover(path: &Path) -> Result<Self, BenchError> {
        let opened = File::options().read(true).write(true).open(path);
        let file = opened.map_err(BenchError::io(format!("opening {}", path.display())))?;
        let (file, delays, (queue, queued)) = (Arc::new(file), Arc::<Delays>::default(), mpsc::channel());
        fuse::mount(Server { file: file.clone(), delays: delays.clone(), queue }, path)?;
        fuse::spawn(move || respond_when_due(&file, &queued));
        Ok(Self { delays })
    }

    /// Makes each further read take `delay`.
    pub(crate) fn delay_reads(&self, delay: Duration) {
        self.delays.read_us.store(delay.as_micros() as u64, Ordering::Relaxed);
    }

    /// Makes each further sync take `delay`. A loop device syncs its file once for each flush.
    pub(crate) fn delay_syncs(&self, delay: Duration) {
        self.delays.sync_us.store(delay.as_micros() as u64, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Delays {
    read_us: AtomicU64,
    sync_us: AtomicU64,
}

/// A call whose response is delayed.
enum Call {
    Read { offset: u64, size: usize, reply: ReplyData },
    Sync(ReplyEmpty),
}

struct Server {
    file: Arc<File>,
    delays: Arc<Delays>,
    queue: Sender<(Instant, Call)>,
}

impl Server {
    fn delay(&self, delay_us: &AtomicU64, call: Call) {
        let due = Instant::now() + Duration::from_micros(delay_us.load(Ordering::Relaxed));
        // A dropped reply fails its call.
        let _ = self.queue.send((due, call));
    }
}

#[rustfmt::skip]
impl Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let set = config.set_max_background(REQUESTS_MAX).and_then(|_| config.set_congestion_threshold(REQUESTS_MAX));
        set.map(drop).map_err(|_| io::ErrorKind::InvalidInput.into())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.file.metadata().and_then(|metadata| attributes(&metadata)) {
            Ok(attributes) => reply.attr(CACHED, &FileAttr { ino, ..attributes }),
            Err(error) => reply.error(error.into()),
        }
    }

    fn read(
        &self, _: &Request, _: INodeNo, _: FileHandle, offset: u64, size: u32, _: OpenFlags, _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.delay(&self.delays.read_us, Call::Read { offset, size: size as usize, reply });
    }

    fn write(
        &self, _: &Request, _: INodeNo, _: FileHandle, offset: u64, bytes: &[u8], _: WriteFlags, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        match self.file.write_all_at(bytes, offset) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.delay(&self.delays.sync_us, Call::Sync(reply));
    }
}

fn respond_when_due(file: &File, queued: &Receiver<(Instant, Call)>) {
    // Ordered by due time, and bounded by the kernel's requests in flight.
    let (mut delayed, mut data) = (VecDeque::<(Instant, Call)>::new(), Vec::new());
    loop {
        let wait =
            delayed.front().map_or(Duration::MAX, |(due, _)| due.saturating_duration_since(Instant::now()));
        match queued.recv_timeout(wait) {
            Ok(next) => delayed.insert(delayed.partition_point(|(due, _)| *due <= next.0), next),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let limit = Instant::now() + BATCH_TIME;
        let count = delayed.partition_point(|(due, _)| *due <= limit);
        for (_, call) in delayed.drain(..count) {
            match call {
                Call::Sync(reply) => reply.ok(),
                Call::Read { offset, size, reply } => {
                    data.resize(size.max(data.len()), 0);
                    match file.read_exact_at(&mut data[..size], offset) {
                        Ok(()) => reply.data(&data[..size]),
                        Err(error) => reply.error(error.into()),
                    }
                }
            }
        }
    }
}
