//! A disk with slow reads: ext4 with its page cache, on a loop device over a [`SlowFile`].
//!
//! Invariant: only other processes access the file system. A thread of this process that waited for the device
//! could never exit after a kill.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::fuse::SlowFile;
use crate::compare::Disk;
use crate::error::BenchError;

/// The disk of one member. Dropping it removes it, so drop the member first.
pub(super) struct SlowDisk {
    disk: Disk,
    pub(super) image: SlowFile,
    counters: PathBuf,
}

impl SlowDisk {
    /// Mounts a disk below `parent`. Its reads have no delay yet.
    pub(super) async fn create(parent: &Path) -> Result<Self, BenchError> {
        let mut disk = Disk::start(include_str!("disk.sh"), &[parent]).await?;
        let image = SlowFile::cover(&disk.path.with_file_name("image"))?;
        let counters = disk.request("mount", "cannot mount a loop device with direct I/O").await?.into();
        Ok(Self { disk, image, counters })
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.disk.path.join("data")
    }

    /// Removes the database from the page cache.
    pub(super) async fn evict(&mut self) -> Result<(), BenchError> {
        self.disk.request("data/member/snap/db", "cannot evict the database").await.map(drop)
    }
}

/// Returns the number of reads that the devices have completed, and the sum of their durations.
pub(super) fn reads(disks: &[SlowDisk]) -> Result<(u64, Duration), BenchError> {
    disks.iter().try_fold((0, Duration::ZERO), |(count, time), disk| {
        let text = std::fs::read_to_string(&disk.counters).unwrap_or_default();
        let fields: Vec<u64> = text.split_whitespace().map_while(|field| field.parse().ok()).collect();
        match fields[..] {
            [reads, _, _, millis, ..] => Ok((count + reads, time + Duration::from_millis(millis))),
            _ => Err(BenchError::Failed("the loop device has no statistics in /sys".to_owned())),
        }
    })
}
