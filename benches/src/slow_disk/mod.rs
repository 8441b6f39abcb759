//! A disk with slow reads or syncs: ext4 with its page cache, on a loop device over a [`SlowFile`].
//!
//! Invariant: only other processes access the file system. A thread of this process that waited for the device
//! could never exit after a kill.

mod fuse;

use std::path::{Path, PathBuf};

use self::fuse::SlowFile;
use crate::disk::Disk;
use crate::error::BenchError;

/// A disk of one member. Dropping it removes it, so drop the member first.
pub(crate) struct SlowDisk {
    disk: Disk,
    pub(crate) image: SlowFile,
    /// The path of the device's statistics.
    pub(crate) counters: PathBuf,
}

impl SlowDisk {
    /// Mounts a disk below `parent`. It has no delay yet.
    pub(crate) async fn create(parent: &Path) -> Result<Self, BenchError> {
        Self::mount(parent, "disk").await
    }

    /// Like [`Self::create`], with the contents in memory. Otherwise a read of an evicted part of the image takes longer than
    /// its delay, and holds up all other reads.
    pub(crate) async fn create_in_memory(parent: &Path) -> Result<Self, BenchError> {
        Self::mount(parent, "memory").await
    }

    async fn mount(parent: &Path, medium: &str) -> Result<Self, BenchError> {
        let mut disk = Disk::start(include_str!("disk.sh"), &[parent, Path::new(medium)]).await?;
        let image = SlowFile::cover(&disk.path.with_file_name("image"))?;
        let counters = disk.request("mount", "cannot mount a loop device with direct I/O").await?.into();
        Ok(Self { disk, image, counters })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.disk.path.join("data")
    }

    /// Removes the database from the page cache, even if the process `pid` has mapped it.
    pub(crate) async fn evict(&mut self, pid: u32) -> Result<(), BenchError> {
        self.disk.request(&format!("{pid} data/member/snap/db"), "cannot evict the database").await.map(drop)
    }
}
