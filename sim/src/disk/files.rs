//! Implements the core's disk traits for the log's directory and for files.

use std::io;

use cairn_core::disk::{Disk, DiskFile};

use super::device::{Directory, Handle, SimDisk};

/// The log's directory, opened by one process.
#[derive(Clone, Debug)]
pub struct WalDir {
    disk: SimDisk,
    generation: u64,
}

impl WalDir {
    /// Opens the directory for the process whose generation [`SimDisk::start_process`] returned.
    pub fn new(disk: SimDisk, generation: u64) -> Self {
        Self { disk, generation }
    }
}

/// An open log segment or database file.
#[derive(Debug)]
pub struct OpenFile(pub(super) Handle);

impl Disk for WalDir {
    type File = OpenFile;

    fn cache_id(&self) -> u64 {
        self.disk.power_losses() + 1
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.disk.list(Directory::Wal))
    }

    fn open(&self, name: &str) -> io::Result<OpenFile> {
        self.disk.open(Directory::Wal, name, self.generation).map(OpenFile)
    }

    fn create(&self, name: &str) -> io::Result<OpenFile> {
        self.disk.create(Directory::Wal, name, self.generation).map(OpenFile)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(Directory::Wal, from, to, self.generation)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(Directory::Wal, name, self.generation)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_directory(Directory::Wal, self.generation)
    }
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(offset, buf)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<Option<usize>> {
        self.0.is_cached(offset).then(|| self.read_at(offset, buf)).transpose()
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.0.write(offset, buf)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync()
    }
}
