//! A FUSE mount (protocol 7.31, `linux/fuse.h`) of a single file, whose reads are delayed concurrently.
//!
//! The disk of the fault tests starts a thread for each delayed call, which would take the servers' CPU time. Here
//! all reads have the same delay, so one thread responds to them in order. Writes have no delay, and syncs do nothing.

use std::fs::File;
use std::io::{self, IoSlice, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cairn_harness::programs;
use rustix::io::Errno;

use crate::error::BenchError;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;

/// `FUSE_ASYNC_READ`, `FUSE_BIG_WRITES` and `FUSE_ASYNC_DIO`.
const FEATURES: u32 = 1 | 1 << 5 | 1 << 15;
/// The most requests in flight. Further requests wait in the kernel.
const REQUESTS_MAX: u32 = 1024;
const WRITE_BYTES_MAX: u32 = 128 << 10;
const CACHE_SECONDS: u64 = 3600;
const NICENESS: i32 = -10;

/// A mounted file. Its threads end when it is unmounted.
pub(super) struct SlowFile {
    delay_us: Arc<AtomicU64>,
}

impl SlowFile {
    /// Mounts a file over `path`, whose contents it passes through. The caller unmounts it.
    pub(super) fn cover(path: &Path) -> Result<Self, BenchError> {
        let open = |path: &Path| {
            let opened = File::options().read(true).write(true).open(path);
            opened.map_err(BenchError::io(format!("opening {}", path.display())))
        };
        let (file, device) = (open(path)?, open(Path::new("/dev/fuse"))?);
        let mut mount = programs::command("mount");
        mount.args(["--internal-only", "--no-mtab", "--no-canonicalize", "--types", "fuse", "--options"]);
        mount.args(["fd=0,rootmode=100000,user_id=0,group_id=0,allow_other", "cairn-bench"]).arg(path);
        mount.stdin(device.try_clone().map_err(BenchError::io("sharing /dev/fuse"))?);
        let delay_us = Arc::<AtomicU64>::default();
        let shared = delay_us.clone();
        thread::spawn(move || serve(&Arc::new(device), &file, &shared));
        programs::output(&mut mount)?;
        Ok(Self { delay_us })
    }

    /// Makes each further read take `delay`.
    pub(super) fn delay_reads(&self, delay: Duration) {
        self.delay_us.store(delay.as_micros() as u64, Ordering::Relaxed);
    }
}

fn serve(device: &Arc<File>, file: &File, delay_us: &Arc<AtomicU64>) {
    // A disk does not wait for the CPU. The second thread inherits the priority, and both also work without it.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let (delayed, reads) = mpsc::sync_channel::<(Instant, _, _)>(REQUESTS_MAX as usize);
    let responder = device.clone();
    thread::spawn(move || {
        for (due, id, response) in reads {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            respond(&responder, id, response);
        }
    });
    let mut buffer = vec![0; WRITE_BYTES_MAX as usize + 4096];
    loop {
        let request = match (&**device).read(&mut buffer).map_err(|error| Errno::from_io_error(&error)) {
            Ok(length) => &buffer[..length],
            // The file is not mounted yet, and the attempt has not failed.
            Err(Some(Errno::PERM)) if Arc::strong_count(delay_us) > 1 => {
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            Err(Some(Errno::INTR | Errno::NOENT)) => continue,
            Err(_) => return,
        };
        let (opcode, id, body) = (u32::from_ne_bytes(field(request, 4)), field(request, 8), &request[40..]);
        match opcode {
            FORGET | INTERRUPT => {}
            READ => {
                let due = Instant::now() + Duration::from_micros(delay_us.load(Ordering::Relaxed));
                delayed
                    .send((due, id, handle(file, opcode, body)))
                    .expect("the receiver outlives the sender");
            }
            _ => respond(device, id, handle(file, opcode, body)),
        }
    }
}

fn handle(file: &File, opcode: u32, body: &[u8]) -> io::Result<Vec<u8>> {
    let (offset, length) = (|| u64::from_ne_bytes(field(body, 8)), || u32::from_ne_bytes(field(body, 16)));
    match opcode {
        // The fifth field holds both `max_background` and `congestion_threshold`.
        INIT => Ok(encode(&[], &[7, 31, 0, FEATURES, REQUESTS_MAX << 16 | REQUESTS_MAX, WRITE_BYTES_MAX])),
        // A `fuse_attr_out` for inode 1, a regular file with one link.
        GETATTR => Ok(encode(
            &[CACHE_SECONDS, 0, 1, file.metadata()?.len(), 0, 0, 0, 0],
            &[0, 0, 0, 0o100_600, 1, 0, 0, 0, 0, 0],
        )),
        OPEN => Ok(encode(&[0], &[0, 0])),
        READ => {
            let mut bytes = vec![0; length() as usize];
            file.read_exact_at(&mut bytes, offset()).map(|()| bytes)
        }
        WRITE => file.write_all_at(&body[40..], offset()).map(|()| encode(&[], &[length(), 0])),
        // The kernel then does without this kind of request.
        _ => Err(Errno::NOSYS.into()),
    }
}

fn respond(mut device: &File, id: [u8; 8], response: io::Result<Vec<u8>>) {
    let (error, body) = match response {
        Ok(body) => (0, body),
        Err(error) => (-Errno::from_io_error(&error).unwrap_or(Errno::IO).raw_os_error(), Vec::new()),
    };
    let length = (16 + body.len() as u32).to_ne_bytes();
    // The write fails if the request was aborted, and then nobody waits for it.
    let _ = device.write_vectored(&[&length[..], &error.to_ne_bytes(), &id, &body].map(IoSlice::new));
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("the kernel sends complete requests")
}

/// Encodes a structure whose 64-bit fields precede its 32-bit fields.
fn encode(long: &[u64], short: &[u32]) -> Vec<u8> {
    let long = long.iter().flat_map(|field| field.to_ne_bytes());
    long.chain(short.iter().flat_map(|field| field.to_ne_bytes())).collect()
}
