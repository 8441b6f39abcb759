//! Tells the reads that the kernel serves from memory from those that wait for the device.
//!
//! Linux knows the difference on ext4, XFS and Btrfs. Elsewhere, as on tmpfs or a network file system, a file counts as
//! cached while all its recent reads were fast.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::open_reads::{self, OPEN_READS};

/// A read that takes this long has probably waited for the device.
const SLOW: Duration = Duration::from_micros(500);
/// After a slow read, this many reads must be fast before the file counts as cached again.
const FAST_READS_MIN: u32 = 100;
/// With this many reads in progress, the kernel is not asked. It starts to load a missing page, and waits for that
/// start if the device's queue is full.
const OPEN_READS_MAX: usize = 96;
/// The errors of a file system, a kernel or a sandbox that does not offer reads without waiting.
const REFUSALS: [ErrorKind; 3] =
    [ErrorKind::Unsupported, ErrorKind::InvalidInput, ErrorKind::PermissionDenied];

/// What is known about the cached pages of one file.
#[derive(Debug, Default)]
pub(crate) struct PageCache {
    /// The kernel cannot tell whether a page is cached.
    is_opaque: AtomicBool,
    fast_reads_missing: AtomicU32,
}

impl PageCache {
    /// Reads from the file, and waits for the device if necessary.
    pub(crate) fn read(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let started = self.is_opaque.load(Relaxed).then(Instant::now);
        let result = open_reads::track_wait(|| file.read_at(buf, offset));
        if let Some(started) = started {
            self.record(started.elapsed());
        }
        result
    }

    /// Reads from the file, or returns `None` if that may wait for the device.
    pub(crate) fn read_cached(&self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        if self.is_opaque.load(Relaxed) {
            let is_cached = self.fast_reads_missing.load(Relaxed) == 0;
            return is_cached.then(|| self.read(file, offset, buf)).transpose();
        }
        if OPEN_READS.in_progress() >= OPEN_READS_MAX {
            return Ok(None);
        }
        // This call can hang too, on the file's metadata or on a full queue.
        match open_reads::track(|| cairn_platform::read_cached(file, offset, buf)) {
            // Linux 5.9 and 5.10 may report a miss as the end of the file.
            Ok(0) => {}
            Ok(len) => return Ok(Some(len)),
            Err(error) if REFUSALS.contains(&error.kind()) => {
                self.record(SLOW);
                self.is_opaque.store(true, Relaxed);
            }
            // If the cause is damage, the read that waits reports it.
            Err(_) => open_reads::record_miss(),
        }
        Ok(None)
    }

    fn record(&self, took: Duration) {
        let next = |missing: u32| if took >= SLOW { Some(FAST_READS_MIN) } else { missing.checked_sub(1) };
        // An error means that no fast read is missing.
        let _ = self.fast_reads_missing.try_update(Relaxed, Relaxed, next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_the_kernels_answer_a_file_is_cold_from_a_slow_read_until_many_fast_ones() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"abc", 0).unwrap();
        let cache = PageCache { is_opaque: true.into(), ..PageCache::default() };
        let mut buf = [0; 2];
        for _ in 0..2 {
            cache.record(SLOW);
            for _ in 0..FAST_READS_MIN {
                assert_eq!(cache.read_cached(&file, 1, &mut buf).unwrap(), None);
                cache.record(Duration::ZERO);
            }
            assert_eq!(cache.read_cached(&file, 1, &mut buf).unwrap(), Some(2));
            assert_eq!(&buf, b"bc");
        }
    }
}
