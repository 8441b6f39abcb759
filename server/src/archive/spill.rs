//! The temporary files for entries that wait for the archive.
//!
//! **Invariant:** a file has no name while it has data, so a crash leaves no entries behind.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use cairn_archive::{Error, Result, Spilled};
use cairn_datadir::data_dir::{DataDir, new_private_file};

/// A file is synced after this many bytes. A large amount of unsynced data would stall the log's syncs.
const SYNC_BYTES: usize = 2 << 20;

/// The volume of the member's database.
#[derive(Clone, Debug)]
pub(super) struct SpillDisk {
    database: PathBuf,
    path: PathBuf,
}

#[derive(Debug)]
pub(super) struct SpillFile {
    file: File,
    bytes: usize,
    checksum: u32,
}

impl SpillDisk {
    pub(super) fn new(dir: &DataDir) -> Self {
        Self { database: dir.backend(), path: dir.snap().join("archive.tmp") }
    }

    /// Returns the free space beside a second copy of the database, which a defragmentation or a snapshot writes.
    pub(super) fn spare_bytes(&self) -> u64 {
        let free = rustix::fs::statvfs(&self.database)
            .map_or(0, |volume| volume.f_bavail.saturating_mul(volume.f_frsize));
        free.saturating_sub(self.database.metadata().map_or(u64::MAX, |file| file.len()))
    }

    pub(super) fn write(&self, data: &[u8]) -> Result<SpillFile> {
        let write = || -> io::Result<File> {
            let mut file = new_private_file(&self.path)?;
            fs::remove_file(&self.path)?;
            for part in data.chunks(SYNC_BYTES) {
                file.write_all(part)?;
                file.sync_data()?;
            }
            Ok(file)
        };
        let failed =
            |error| Error::Unavailable(format!("cannot keep entries in {}: {error}", self.path.display()));
        Ok(SpillFile { file: write().map_err(failed)?, bytes: data.len(), checksum: crc32fast::hash(data) })
    }
}

impl Spilled for SpillFile {
    fn read(&self) -> Result<Bytes> {
        let failed = |reason: String| {
            Error::Unavailable(format!("cannot read the entries of a temporary file: {reason}"))
        };
        let mut data = vec![0; self.bytes];
        self.file.read_exact_at(&mut data, 0).map_err(|error| failed(error.to_string()))?;
        if crc32fast::hash(&data) != self.checksum {
            return Err(failed("its checksum is wrong".to_owned()));
        }
        Ok(data.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_no_name_and_never_returns_altered_data() {
        let directory = tempfile::tempdir().unwrap();
        let disk = SpillDisk { database: directory.path().to_owned(), path: directory.path().join("spill") };
        let spilled = disk.write(b"entries").unwrap();
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
        assert_eq!(spilled.read().unwrap(), "entries");
        spilled.file.write_all_at(b"E", 0).unwrap();
        assert!(spilled.read().is_err());
    }
}
