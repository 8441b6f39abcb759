//! The storage engine: a copy-on-write B+ tree for each table, in one file that the driver opens.
//!
//! It is made for what the store does: one writer commits large sorted batches, and everybody else reads
//! views of a commit. A commit goes through each tree once ([`edit`]), writes the new nodes where nothing
//! lies that anybody needs ([`space`]), syncs them, and then makes them the state by writing one block
//! ([`head`]). It opens no file and starts no thread: whoever calls [`Backend::commit`] waits for the disk.
//!
//! **Invariant:** a batch is there wholly or not at all, whatever is lost with the power. Every node that is
//! read was checked against a sum that lies elsewhere, so damage is an error that names its place, never data.
//! Blocks are not used again while the last durable commit or a view needs them.

use std::fmt::Display;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use self::database::Database;
use self::view::TreeView;
use super::{Backend, Batch, Size, Table, View};
use crate::disk::{Disk, DiskFile, MemDisk};
use crate::error::Fatal;
use crate::planted::{self, Bug};

mod cache;
mod cursor;
mod database;
mod edit;
mod head;
mod invariants;
mod node;
mod pages;
mod read_ahead;
mod space;
#[cfg(test)]
mod tests;
mod view;

pub use self::head::is_database;

/// How much [`TreeBackend::copy_to`] writes in one commit.
const COPY_BYTES: usize = 8 << 20;

fn fatal(doing: &str, error: &dyn Display) -> Fatal {
    Fatal(format!(
        "the state database failed while {doing}: {error}; check the disk and the permissions of the data \
         directory, and if the database is corrupt restore the member from a snapshot, or remove it from \
         the cluster, delete its data directory and add it again"
    ))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How to run the engine.
#[derive(Clone, Copy, Debug)]
pub struct TreeOptions {
    /// Memory for nodes that were read.
    pub cache_bytes: usize,
    /// Whether a commit waits for the disk. Without, the loss of power may destroy the database.
    pub fsync: bool,
    /// Called for every node that is read in a range or written: where a thread that has much to do lets
    /// others go first.
    pub pause: fn(),
}

impl Default for TreeOptions {
    fn default() -> Self {
        Self { cache_bytes: 32 << 20, fsync: true, pause: || {} }
    }
}

/// The engine. Commits come from one thread at a time; views may be taken and read by any.
#[derive(Debug)]
pub struct TreeBackend {
    database: RwLock<Arc<Database>>,
    /// What was there before the last commit, where a bug is planted that wants it.
    before: Mutex<Option<Arc<dyn View>>>,
}

impl TreeBackend {
    /// Opens the database in `file`, or makes one if the file is empty.
    ///
    /// # Errors
    /// The file cannot be read or written, or holds something that is no sound database.
    pub fn open(file: impl DiskFile + 'static, options: TreeOptions) -> Result<Self, Fatal> {
        let database = Database::open(Box::new(file), options).map_err(|error| fatal("opening", &error))?;
        Ok(Self { database: RwLock::new(Arc::new(database)), before: Mutex::default() })
    }

    /// A database in memory, for tests and benches.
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

    /// What is wrong with one of the file's two heads, if it was damaged when the file was opened. It may have
    /// been the last one: then this is the state of one commit before.
    pub fn damaged_head(&self) -> Option<String> {
        self.database().damaged_head.clone()
    }

    /// How the engine is run.
    pub fn options(&self) -> TreeOptions {
        self.database().options
    }

    /// Copies the last commit into an empty file, without the holes that deletions have left. The
    /// copy is taken from one view: a batch that is committed meanwhile is missing from it, so the
    /// caller holds commits back until it has called [`TreeBackend::replace`]. The copy is run by
    /// `options`: without syncs, it is for the caller to make it durable.
    ///
    /// # Errors
    /// Either file failed. This backend is as good as before.
    pub fn copy_to(&self, file: impl DiskFile + 'static, options: TreeOptions) -> Result<TreeBackend, Fatal> {
        let before = lock(&self.before).take();
        let source = before.map_or_else(|| self.view(), Ok)?;
        let copy = TreeBackend::open(file, options)?;
        let mut batch = Batch::default();
        let mut bytes = 0;
        for table in Table::ALL {
            for row in source.range(table, Bound::Unbounded, Bound::Unbounded)? {
                let (key, value) = row?;
                bytes += key.len() + value.len();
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

    /// Makes the last commit the one before the last as well. A state that took several commits to write is
    /// whole only in the last one, and that one's head may be damaged or lost.
    ///
    /// # Errors
    /// The file failed.
    pub fn seal(&self) -> Result<(), Fatal> {
        self.database().seal().map_err(|error| fatal("completing a copy", &error))
    }

    /// Goes on with `copy`'s database. Views of the old one stay good.
    pub fn replace(&self, copy: TreeBackend) {
        *self.database.write().unwrap_or_else(PoisonError::into_inner) = copy.database();
    }
}

impl Backend for TreeBackend {
    fn view(&self) -> Result<Arc<dyn View>, Fatal> {
        Ok(Arc::new(TreeView::new(self.database()).map_err(|error| fatal("opening a view", &error))?))
    }

    /// A batch that failed for want of space may be tried again, unless even a head found none: some file systems
    /// need space to write over what is there.
    fn commit(&self, batch: &Batch) -> Result<(), Fatal> {
        if batch.changes.is_empty() {
            return Ok(());
        }
        if planted::on(Bug::DefragmentLosesRows) {
            *lock(&self.before) = Some(self.view()?);
        }
        self.database().commit(batch).map_err(|error| fatal("committing", &error))
    }

    fn size(&self) -> Size {
        self.database().size()
    }
}
