//! A file in memory. The core's `MemDisk` models crashes, which takes most of a run's time once it is instrumented.

use std::io;
use std::sync::Mutex;

use cairn_core::disk::DiskFile;

#[derive(Debug)]
pub(super) struct MemoryFile(Mutex<Vec<u8>>);

impl MemoryFile {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self(Mutex::new(bytes))
    }
}

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().unwrap().len() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut self.0.lock().unwrap().get(offset as usize..).unwrap_or_default(), buf)
    }

    fn write_all_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.set_len(self.len()?.max(offset + buf.len() as u64))?;
        self.0.lock().unwrap()[offset as usize..][..buf.len()].copy_from_slice(buf);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut bytes = self.0.lock().unwrap();
        bytes.truncate(len as usize);
        let zeros = vec![0; len as usize - bytes.len()];
        bytes.extend_from_slice(&zeros);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
