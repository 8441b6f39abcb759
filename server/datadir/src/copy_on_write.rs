//! Copy-on-write wrappers for files and directories, which keep all writes in memory.
//!
//! Opening a WAL or a database repairs the effects of a crash. A read-only tool must not change the user's
//! files, so its writes go to in-memory pages that are discarded at the end.

use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::disk::{Disk, DiskFile};

const PAGE_BYTES: u64 = 4096;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A file with in-memory changes on top. Clones share the changes.
#[derive(Debug)]
pub struct CowFile<F>(Arc<State<F>>);

impl<F> Clone for CowFile<F> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[derive(Debug)]
struct State<F> {
    /// The underlying file, or `None` for a file that was created in memory.
    below: Option<F>,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    pages: BTreeMap<u64, Vec<u8>>,
    len: u64,
    /// How much of the underlying file is still visible after truncations.
    visible: u64,
}

impl<F: DiskFile> CowFile<F> {
    /// Wraps a file.
    ///
    /// # Errors
    /// The file's length cannot be read.
    pub fn over(file: F) -> io::Result<Self> {
        let len = file.len()?;
        let changes = Changes { pages: BTreeMap::new(), len, visible: len };
        Ok(Self(Arc::new(State { below: Some(file), changes: Mutex::new(changes) })))
    }

    fn new() -> Self {
        Self(Arc::new(State { below: None, changes: Mutex::default() }))
    }

    /// Reads from the underlying file, and fills the part beyond `visible` with zeros.
    fn read_underlying(&self, visible: u64, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        buf.fill(0);
        let Some(file) = &self.0.below else { return Ok(()) };
        let wanted = visible.saturating_sub(offset).min(buf.len() as u64);
        let wanted = usize::try_from(wanted).unwrap_or(buf.len());
        let mut done = 0;
        while done < wanted {
            match file.read_at(offset + done as u64, &mut buf[done..wanted])? {
                0 => break,
                read => done += read,
            }
        }
        Ok(())
    }
}

impl<F: DiskFile> DiskFile for CowFile<F> {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0.changes).len)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let changes = lock(&self.0.changes);
        let wanted = changes.len.saturating_sub(offset).min(buf.len() as u64);
        let wanted = usize::try_from(wanted).unwrap_or(buf.len());
        let buf = &mut buf[..wanted];
        self.read_underlying(changes.visible, offset, buf)?;
        let end = offset + wanted as u64;
        for (start, page) in changes.pages.range(offset / PAGE_BYTES * PAGE_BYTES..end) {
            let (from, to) = (offset.max(*start), end.min(start + PAGE_BYTES));
            let part = &page[(from - start) as usize..(to - start) as usize];
            buf[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
        }
        Ok(wanted)
    }

    fn write_all_at(&self, offset: u64, mut buf: &[u8]) -> io::Result<()> {
        let mut changes = lock(&self.0.changes);
        let mut at = offset;
        while !buf.is_empty() {
            let start = at / PAGE_BYTES * PAGE_BYTES;
            if !changes.pages.contains_key(&start) {
                let mut page = vec![0; PAGE_BYTES as usize];
                self.read_underlying(changes.visible, start, &mut page)?;
                changes.pages.insert(start, page);
            }
            let within = (at - start) as usize;
            let length = buf.len().min(PAGE_BYTES as usize - within);
            if let Some(page) = changes.pages.get_mut(&start) {
                page[within..within + length].copy_from_slice(&buf[..length]);
            }
            (at, buf) = (at + length as u64, &buf[length..]);
        }
        changes.len = changes.len.max(at);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut changes = lock(&self.0.changes);
        changes.visible = changes.visible.min(len);
        changes.pages.retain(|start, _| *start < len);
        if let Some(page) = changes.pages.get_mut(&(len / PAGE_BYTES * PAGE_BYTES)) {
            page[(len % PAGE_BYTES) as usize..].fill(0);
        }
        changes.len = len;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A directory with in-memory changes on top.
#[derive(Debug)]
pub struct CowDisk<D: Disk> {
    below: D,
    /// The files that were opened, created or renamed, with `None` for a removed name.
    names: Mutex<BTreeMap<String, Option<CowFile<D::File>>>>,
}

impl<D: Disk> CowDisk<D> {
    /// Wraps a directory.
    pub fn over(disk: D) -> Self {
        Self { below: disk, names: Mutex::default() }
    }
}

impl<D: Disk> Disk for CowDisk<D>
where
    D::File: 'static,
{
    type File = CowFile<D::File>;

    fn cache_id(&self) -> u64 {
        self.below.cache_id()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let names = lock(&self.names);
        let mut list = self.below.list()?;
        list.retain(|name| !names.contains_key(name));
        list.extend(names.iter().filter(|(_, file)| file.is_some()).map(|(name, _)| name.clone()));
        Ok(list)
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        let mut names = lock(&self.names);
        match names.get(name) {
            Some(Some(file)) => Ok(file.clone()),
            Some(None) => Err(Error::from(ErrorKind::NotFound)),
            None => {
                let file = CowFile::over(self.below.open(name)?)?;
                names.insert(name.to_owned(), Some(file.clone()));
                Ok(file)
            }
        }
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        let file = CowFile::new();
        lock(&self.names).insert(name.to_owned(), Some(file.clone()));
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.open(from)?;
        let mut names = lock(&self.names);
        names.insert(from.to_owned(), None);
        names.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.open(name)?;
        lock(&self.names).insert(name.to_owned(), None);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::disk::MemDisk;

    use super::*;

    fn read(file: &impl DiskFile) -> Vec<u8> {
        let mut all = vec![0; file.len().unwrap() as usize + 1];
        let length = file.read_at(0, &mut all).unwrap();
        all.truncate(length);
        all
    }

    #[test]
    fn changes_do_not_reach_the_underlying_disk() {
        let disk = MemDisk::new();
        disk.create("a").unwrap().write_all_at(0, &[1; 10_000]).unwrap();
        disk.create("b").unwrap().write_all_at(0, b"b").unwrap();
        let cow = CowDisk::over(disk.clone());
        let file = cow.open("a").unwrap();
        file.write_all_at(4090, &[2; 10]).unwrap();
        file.set_len(5000).unwrap();
        file.write_all_at(6000, &[3]).unwrap();
        let mut expected = vec![1; 5000];
        expected[4090..4100].fill(2);
        expected.resize(6000, 0);
        expected.push(3);
        assert!(read(&cow.open("a").unwrap()) == expected);
        cow.rename("b", "c").unwrap();
        cow.remove("a").unwrap();
        assert_eq!(cow.list().unwrap(), ["c"]);
        assert!(cow.open("b").is_err());
        assert!(read(&disk.open("a").unwrap()) == [1; 10_000] && read(&disk.open("b").unwrap()) == b"b");
    }
}
