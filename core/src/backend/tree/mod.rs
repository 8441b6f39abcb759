//! The storage engine: one copy-on-write B+ tree per table, all in a single file that the driver opens.
//!
//! It is designed for the store's workload: one writer commits large sorted batches, and all readers use
//! views. A commit traverses each tree once (`edit`), writes the new nodes to unreferenced blocks (`space`),
//! syncs them, and then publishes them by writing a single block (`head`). The engine opens no files and
//! starts no threads; the caller of [`Backend::commit`] waits for the disk.
//!
//! **Invariants:**
//! - A batch is atomic, even across a power failure.
//! - Every node is verified against a checksum that is stored outside it, so damage yields an error with the
//!   file offset and never wrong data.
//! - Blocks are not reused while the last durable commit or a view references them.

use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use bytes::Bytes;

use self::database::Database;
use self::view::TreeView;
use super::{Backend, Batch, Size, Table, View};
use crate::disk::{Disk, DiskFile, MemDisk};
use crate::error::Fatal;

mod cache;
mod cursor;
mod database;
mod edit;
mod head;
mod invariants;
mod node;
mod pages;
mod read_ahead;
mod remains;
mod scrub;
mod space;
mod split;
mod strays;
#[cfg(test)]
mod tests;
mod view;

pub use self::head::{is_database, is_newer_format};
pub use self::remains::{Gap, Remains};
pub use self::scrub::Scrub;
pub use self::strays::Stray;

/// The batch size of [`TreeBackend::copy_to`], in bytes.
const COPY_BYTES: usize = 8 << 20;

fn fatal(doing: &str, error: &io::Error) -> Fatal {
    Fatal::new(
        error.kind(),
        format!(
            "the state database failed while {doing}: {error}; check the disk and the permissions of the data \
         directory. If no other member has intact data, restore a snapshot or run cairnctl salvage"
        ),
    )
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The engine's settings.
#[derive(Clone, Copy, Debug)]
pub struct TreeOptions {
    /// The size of the node cache.
    ///
    /// The default is small. With 256 MiB, a repeated list of 100,000 scattered keys takes about 30% less time, but a
    /// member needs 2.7 times the memory.
    pub cache_bytes: usize,
    /// Whether commits sync the file. Without syncs, a power failure may destroy the database.
    pub fsync: bool,
    /// Called for every node that is scanned or written, so that a busy thread can yield to others.
    pub pause: fn(),
}

impl Default for TreeOptions {
    fn default() -> Self {
        Self { cache_bytes: 32 << 20, fsync: true, pause: || {} }
    }
}

/// The storage engine. Only one thread commits at a time; any thread may take and read views.
#[derive(Debug)]
pub struct TreeBackend {
    database: RwLock<Arc<Database>>,
    /// The replaced databases that views may still keep, with the sizes of their files.
    replaced: Mutex<Vec<(Weak<Database>, u64)>>,
}

impl TreeBackend {
    /// Opens the database in `file`, or initializes a database if the file is empty.
    ///
    /// # Errors
    /// The file cannot be read or written, or is not a valid database.
    pub fn open(file: impl DiskFile + 'static, options: TreeOptions) -> Result<Self, Fatal> {
        let database = Database::open(Box::new(file), options).map_err(|error| fatal("opening", &error))?;
        Ok(Self { database: RwLock::new(Arc::new(database)), replaced: Mutex::default() })
    }

    /// Creates a database in memory, for tests and benchmarks.
    ///
    /// # Errors
    /// As [`TreeBackend::open`].
    pub fn in_memory(options: TreeOptions) -> Result<Self, Fatal> {
        let file = MemDisk::new().create("db").map_err(|error| fatal("opening", &error))?;
        Self::open(file, options)
    }

    fn database(&self) -> Arc<Database> {
        self.database.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the error of a head that was damaged when the file was opened. If that head was the newer of
    /// the two, the database is one commit behind.
    pub fn damaged_head(&self) -> Option<String> {
        self.database().damaged_head.clone()
    }

    /// Returns the first error of a block that was damaged or unreadable, whichever reader found it.
    pub fn damage(&self) -> Option<Fatal> {
        self.database().pages.damage.get().map(|error| fatal("reading", error))
    }

    /// Returns the engine's settings.
    pub fn options(&self) -> TreeOptions {
        self.database().options
    }

    /// Copies the last commit into an empty file, leaving out free space.
    ///
    /// The copy is taken from a single view and misses later commits, so the caller must hold commits back
    /// until it has called [`TreeBackend::replace`]. The copy uses `options`; if they disable syncs, the
    /// caller must make the file durable.
    ///
    /// # Errors
    /// Reading or writing failed. This backend is unaffected.
    pub fn copy_to(&self, file: impl DiskFile + 'static, options: TreeOptions) -> Result<TreeBackend, Fatal> {
        self.copy_with(file, options, |_, _, row| Ok(row))
    }

    /// Like [`TreeBackend::copy_to`], but passes each row with its table and key through `rewrite`.
    pub(crate) fn copy_with(
        &self,
        file: impl DiskFile + 'static,
        options: TreeOptions,
        rewrite: fn(Table, &[u8], Bytes) -> Result<Bytes, Fatal>,
    ) -> Result<TreeBackend, Fatal> {
        let source = self.view()?;
        let copy = TreeBackend::open(file, options)?;
        let mut batch = Batch::default();
        let mut bytes = 0;
        for table in Table::ALL {
            for row in source.range(table, Bound::Unbounded, Bound::Unbounded)? {
                let (key, value) = row?;
                bytes += key.len() + value.len();
                let value = rewrite(table, &key, value)?;
                batch.changes.push((table, key, Some(value)));
                if bytes >= COPY_BYTES {
                    copy.commit(&std::mem::take(&mut batch))?;
                    bytes = 0;
                }
            }
        }
        copy.commit(&batch)?;
        copy.seal()?;
        Ok(copy)
    }

    /// Writes the last commit to both heads. A state that was built in several commits is complete only in
    /// the last commit, so it must survive the loss of either head.
    ///
    /// # Errors
    /// Writing the file failed.
    pub fn seal(&self) -> Result<(), Fatal> {
        self.database().seal().map_err(|error| fatal("completing a copy", &error))
    }

    /// Returns the blocks that neither the last commit nor a reader needs to the file system. Unlike a
    /// defragmentation, this needs no free space, and the file keeps its length.
    ///
    /// # Errors
    /// The file system cannot do that. The database stays usable.
    pub fn trim(&self) -> io::Result<()> {
        self.database().trim()
    }

    /// Switches to `copy`'s database. Views of the old database stay valid.
    pub fn replace(&self, copy: TreeBackend) {
        let old = self.database();
        lock(&self.replaced).push((Arc::downgrade(&old), old.size().total));
        *self.database.write().unwrap_or_else(PoisonError::into_inner) = copy.database();
    }
}

impl Backend for TreeBackend {
    fn view(&self) -> Result<Arc<dyn View>, Fatal> {
        Ok(Arc::new(TreeView::new(self.database()).map_err(|error| fatal("opening a view", &error))?))
    }

    /// A batch that failed for lack of space may be retried. Until the next commit, a crash may still reveal that batch.
    fn commit(&self, batch: &Batch) -> Result<(), Fatal> {
        if batch.changes.is_empty() {
            return Ok(());
        }
        self.database().commit(batch).map_err(|error| fatal("committing", &error))
    }

    fn size(&self) -> Size {
        self.database().size()
    }

    fn pinned_bytes(&self) -> u64 {
        let mut replaced = lock(&self.replaced);
        replaced.retain(|(database, _)| database.strong_count() > 0);
        self.database().pinned_bytes() + replaced.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    fn reclaim(&self) {
        self.database().reclaim_now();
    }
}
