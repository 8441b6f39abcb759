//! A FUSE mount of a single file, whose reads and syncs are delayed concurrently.
//!
//! The disk of the fault tests starts a thread for each delayed call, which would take the servers' CPU time. Here
//! one thread serves all requests, in batches when it is busy. Writes have no delay, and a sync only waits.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cairn_harness::fuse::opcode::*;
use cairn_harness::fuse::{
    self, CACHE_SECONDS, REQUEST_BYTES_MAX, Request, WRITE_BYTES_MAX, encode, respond,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::error::BenchError;

/// `FUSE_ASYNC_READ`, `FUSE_BIG_WRITES` and `FUSE_ASYNC_DIO`.
const FEATURES: u32 = 1 | 1 << 5 | 1 << 15;
/// The most requests in flight. Further requests wait in the kernel.
const REQUESTS_MAX: u32 = 1024;
const NICENESS: i32 = -10;
/// To save wake-ups, a busy thread responds up to this much early, and accepts requests about as much late.
const BATCH_TIME: Duration = Duration::from_micros(200);

/// A mounted file. Its thread ends when it is unmounted.
pub(crate) struct SlowFile {
    delays: Arc<Delays>,
}

impl SlowFile {
    /// Mounts a file over `path`, whose contents it passes through. The caller unmounts it.
    pub(super) fn cover(path: &Path) -> Result<Self, BenchError> {
        let opened = File::options().read(true).write(true).open(path);
        let file = opened.map_err(BenchError::io(format!("opening {}", path.display())))?;
        let device = fuse::open_device()?;
        let mounted = device.try_clone().map_err(BenchError::io("sharing /dev/fuse"))?;
        rustix::io::ioctl_fionbio(&device, true)
            .map_err(|error| BenchError::io("configuring /dev/fuse")(error.into()))?;
        let delays = Arc::<Delays>::default();
        let server =
            Server { device, file, delays: delays.clone(), delayed: VecDeque::new(), data: Vec::new() };
        thread::spawn(move || server.run());
        fuse::mount(mounted, path)?;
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

/// A read, or a sync, which has the response of an empty read.
struct Delayed {
    due: Instant,
    id: u64,
    offset: u64,
    length: usize,
}

struct Server {
    device: File,
    file: File,
    delays: Arc<Delays>,
    /// Ordered by due time, and bounded by the kernel's requests in flight.
    delayed: VecDeque<Delayed>,
    /// The buffer of all reads.
    data: Vec<u8>,
}

impl Server {
    fn run(mut self) {
        // A disk does not wait for the CPU. The thread also works without the priority.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        let mut buffer = vec![0; REQUEST_BYTES_MAX];
        loop {
            match rustix::io::read(&self.device, &mut buffer[..]) {
                Ok(length) => self.accept(&Request::parse(&buffer[..length])),
                Err(Errno::AGAIN) => self.wait(),
                // The file is not mounted yet, and the attempt has not failed.
                Err(Errno::PERM) if Arc::strong_count(&self.delays) > 1 => thread::sleep(BATCH_TIME),
                Err(Errno::INTR | Errno::NOENT) => {}
                Err(_) => return,
            }
            self.respond_to_due();
        }
    }

    fn accept(&mut self, request: &Request<'_>) {
        let id = request.id;
        let (delay_us, offset, length) = match request.opcode {
            FORGET | INTERRUPT => return,
            READ => (&self.delays.read_us, request.u64(8), request.u32(16)),
            FSYNC => (&self.delays.sync_us, 0, 0),
            _ => return respond(&self.device, id, handle(&self.file, request)),
        };
        let due = Instant::now() + Duration::from_micros(delay_us.load(Ordering::Relaxed));
        let position = self.delayed.partition_point(|other| other.due <= due);
        self.delayed.insert(position, Delayed { due, id, offset, length: length as usize });
    }

    /// Waits for the next due time. Unless that time is near, a request ends the wait too.
    fn wait(&self) {
        match self.delayed.front().map(|next| next.due.saturating_duration_since(Instant::now())) {
            Some(time) if time < 2 * BATCH_TIME => thread::sleep(time),
            time => {
                let timeout = time.and_then(|time| Timespec::try_from(time).ok());
                // The next read reports any error.
                let _ = poll(&mut [PollFd::new(&self.device, PollFlags::IN)], timeout.as_ref());
            }
        }
    }

    fn respond_to_due(&mut self) {
        let limit = Instant::now() + BATCH_TIME;
        let count = self.delayed.partition_point(|request| request.due <= limit);
        for Delayed { id, offset, length, .. } in self.delayed.drain(..count) {
            self.data.resize(length.max(self.data.len()), 0);
            let data = &mut self.data[..length];
            let read = self.file.read_exact_at(data, offset);
            respond(&self.device, id, read.map(|()| data));
        }
    }
}

fn handle(file: &File, request: &Request<'_>) -> io::Result<Vec<u8>> {
    match request.opcode {
        // The fifth field holds both `max_background` and `congestion_threshold`.
        INIT => Ok(encode(&[], &[7, 31, 0, FEATURES, REQUESTS_MAX << 16 | REQUESTS_MAX, WRITE_BYTES_MAX])),
        // A `fuse_attr_out` for inode 1, a regular file with one link.
        GETATTR => Ok(encode(
            &[CACHE_SECONDS, 0, 1, file.metadata()?.len(), 0, 0, 0, 0],
            &[0, 0, 0, 0o100_600, 1, 0, 0, 0, 0, 0],
        )),
        OPEN => Ok(encode(&[0], &[0, 0])),
        WRITE => {
            file.write_all_at(&request.body[40..], request.u64(8))?;
            Ok(encode(&[], &[request.u32(16), 0]))
        }
        // The kernel then does without this kind of request.
        _ => Err(Errno::NOSYS.into()),
    }
}
