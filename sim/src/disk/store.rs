//! A member's storage engine: a database on its disk, or in-memory rows that survive a crash.
//!
//! The jobs match those of the server's storage thread. The database is replaced by a rename and a directory
//! sync.

use std::sync::Arc;

use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, Size};
use cairn_core::error::Fatal;
use cairn_core::mvcc::CompactionPass;
use cairn_core::node::{Damage, Recovered, diagnose};
use cairn_core::wal::Metadata;

use super::device::{Directory, SimDisk};
use super::files::OpenFile;

/// The database's file name. The next two names are for files that may replace it.
pub const DB: &str = "db";
const INCOMING: &str = "db.incoming";
const DEFRAG: &str = "db.defrag";

/// The storage engine of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Keeps the rows in memory.
    Memory,
    /// The production engine.
    Tree {
        /// The size of the engine's cache.
        cache_bytes: usize,
    },
}

/// The engine of a running process.
#[derive(Debug)]
pub enum Store {
    /// The in-memory engine.
    Memory(MemBackend),
    /// The production engine.
    Tree {
        /// The open database.
        backend: Arc<TreeBackend>,
        /// The disk that contains the files.
        disk: SimDisk,
        /// The generation of the process that opened the files.
        generation: u64,
    },
}

/// A snapshot that has been received.
#[derive(Debug)]
pub enum ReceivedSnapshot {
    /// The rows, for the in-memory engine.
    Memory(MemBackend),
    /// A second database file next to the current one.
    Tree(TreeBackend),
}

fn io(action: &str, error: &std::io::Error) -> Fatal {
    Fatal::io(format!("snap/db: cannot be {action}"), error)
}

fn open_file(disk: &SimDisk, name: &str, generation: u64, engine: Engine) -> Result<TreeBackend, Fatal> {
    let handle = disk.open(Directory::Snap, name, generation).map_err(|error| io("opened", &error))?;
    TreeBackend::open(OpenFile(handle), options(engine))
}

fn create_file(disk: &SimDisk, name: &str, generation: u64) -> Result<OpenFile, Fatal> {
    disk.create(Directory::Snap, name, generation).map(OpenFile).map_err(|error| io("created", &error))
}

/// Returns a copy of a disk without its faults, and the generation of a process on it.
fn healthy_copy(disk: &SimDisk) -> (SimDisk, u64) {
    let copy = disk.duplicate();
    let generation = copy.start_process();
    copy.clear_faults();
    copy.limit_free_space(None);
    (copy, generation)
}

fn options(engine: Engine) -> TreeOptions {
    match engine {
        Engine::Memory => TreeOptions::default(),
        Engine::Tree { cache_bytes } => TreeOptions { cache_bytes, ..TreeOptions::default() },
    }
}

impl Store {
    /// Creates a new member's database with `batch` as its contents.
    ///
    /// # Errors
    /// The disk failed.
    pub fn create(
        engine: Engine,
        disk: &SimDisk,
        generation: u64,
        memory: &MemBackend,
        batch: &Batch,
    ) -> Result<(), Fatal> {
        if engine == Engine::Memory {
            return memory.commit(batch);
        }
        let backend = TreeBackend::open(create_file(disk, DB, generation)?, options(engine))?;
        backend.commit(batch)?;
        backend.seal()?;
        disk.sync_directory(Directory::Snap, generation).map_err(|error| io("made durable", &error))
    }

    /// Opens the database on a disk.
    ///
    /// # Errors
    /// The database is missing, damaged or unreadable.
    pub fn open(engine: Engine, disk: &SimDisk, generation: u64, memory: &MemBackend) -> Result<Self, Fatal> {
        if engine == Engine::Memory {
            return Ok(Self::Memory(memory.clone()));
        }
        for leftover in [INCOMING, DEFRAG] {
            let _ = disk.remove(Directory::Snap, leftover, generation);
        }
        // A directory entry that this process has seen must survive the next crash.
        disk.sync_directory(Directory::Snap, generation).map_err(|error| io("made durable", &error))?;
        let backend = Arc::new(open_file(disk, DB, generation, engine)?);
        Ok(Self::Tree { backend, disk: disk.clone(), generation })
    }

    /// Returns an empty database in memory, for a member whose database is lost. A snapshot replaces the file.
    pub(crate) fn empty(engine: Engine, disk: &SimDisk, generation: u64) -> Result<Self, Fatal> {
        let backend = Arc::new(TreeBackend::in_memory(options(engine))?);
        Ok(Self::Tree { backend, disk: disk.clone(), generation })
    }

    /// Examines the whole database on a copy of the disk.
    pub(crate) fn diagnose(engine: Engine, disk: &SimDisk, ids: Metadata, log: &Recovered) -> Damage {
        if engine == Engine::Memory {
            return Damage::Gone;
        }
        let (copy, generation) = healthy_copy(disk);
        diagnose(open_file(&copy, DB, generation, engine).map(Arc::new), ids, log).0
    }

    /// Returns the database on a copy of the disk, unless it is too damaged to be opened.
    pub(crate) fn readable(engine: Engine, disk: &SimDisk, memory: &MemBackend) -> Option<Arc<dyn Backend>> {
        let (copy, generation) = healthy_copy(disk);
        Self::open(engine, &copy, generation, memory).ok().map(|store| store.backend())
    }

    /// Checks on a copy of the disk that the database is readable and balanced, and has leaked no block.
    pub(crate) fn check_structure(engine: Engine, disk: &SimDisk) -> Result<(), Fatal> {
        if engine != Engine::Memory {
            let (copy, generation) = healthy_copy(disk);
            let backend = open_file(&copy, DB, generation, engine)?;
            backend.verify()?;
            backend.invariants();
        }
        Ok(())
    }

    /// Returns whether a read has found damage.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, Self::Tree { backend, .. } if backend.damage().is_some())
    }

    /// Runs a pass of the scrub.
    pub(crate) fn verify(&self) -> Result<(), Fatal> {
        if let Self::Tree { backend, .. } = self { backend.verify() } else { Ok(()) }
    }

    /// Returns the backend for the node.
    pub fn backend(&self) -> Arc<dyn Backend> {
        match self {
            Self::Memory(memory) => Arc::new(memory.clone()),
            Self::Tree { backend, .. } => backend.clone(),
        }
    }

    /// Returns the database's size.
    pub fn size(&self) -> Size {
        self.backend().size()
    }

    /// Makes a batch durable.
    ///
    /// # Errors
    /// The engine failed.
    pub fn commit(&self, batch: &Batch) -> Result<(), Fatal> {
        match self {
            Self::Memory(memory) => memory.commit(batch),
            Self::Tree { backend, .. } => backend.commit(batch),
        }
    }

    /// Performs one step of a compaction, and returns the pass after that step.
    ///
    /// # Errors
    /// The engine failed.
    pub fn compact(&self, mut pass: CompactionPass, rows: usize) -> Result<CompactionPass, Fatal> {
        let view = self.backend().view()?;
        if let Some(batch) = pass.step(view.as_ref(), rows)? {
            self.commit(&batch)?;
        }
        Ok(pass)
    }

    /// Rewrites the database without its free space.
    ///
    /// # Errors
    /// The copy failed. The database is unchanged.
    pub fn defragment(&mut self) -> Result<(), Fatal> {
        let copied = self.copy();
        let swapped = copied.and_then(|copy| copy.map_or(Ok(()), |copy| self.swap(DEFRAG, copy)));
        if let (Err(_), Self::Tree { disk, generation, .. }) = (&swapped, &*self) {
            let _ = disk.remove(Directory::Snap, DEFRAG, *generation);
        }
        swapped
    }

    fn copy(&self) -> Result<Option<TreeBackend>, Fatal> {
        let Self::Tree { backend, disk, generation, .. } = self else { return Ok(None) };
        let file = create_file(disk, DEFRAG, *generation)?;
        cairn_core::mvcc::defragment(backend, file, backend.options()).map(Some)
    }

    /// Stores a snapshot's rows next to the current database.
    ///
    /// # Errors
    /// The disk failed. The current database is unchanged.
    pub fn receive(&self, engine: Engine, batch: &Batch) -> Result<ReceivedSnapshot, Fatal> {
        match self {
            Self::Memory(_) => {
                let memory = MemBackend::new();
                memory.commit(batch)?;
                Ok(ReceivedSnapshot::Memory(memory))
            }
            Self::Tree { disk, generation, .. } => {
                let file = create_file(disk, INCOMING, *generation)?;
                let received = TreeBackend::open(file, options(engine))?;
                received.commit(batch)?;
                received.seal()?;
                Ok(ReceivedSnapshot::Tree(received))
            }
        }
    }

    /// Replaces the current database with a received snapshot.
    ///
    /// # Errors
    /// The disk failed.
    pub fn install(&mut self, incoming: ReceivedSnapshot) -> Result<(), Fatal> {
        match (&*self, incoming) {
            (Self::Memory(memory), ReceivedSnapshot::Memory(received)) => {
                memory.replace(received);
                Ok(())
            }
            (_, ReceivedSnapshot::Tree(received)) => self.swap(INCOMING, received),
            (Self::Tree { .. }, ReceivedSnapshot::Memory(_)) => {
                Err(Fatal::other("the snapshot was received by another engine".to_owned()))
            }
        }
    }

    /// Deletes a received snapshot.
    pub fn discard(&self) {
        if let Self::Tree { disk, generation, .. } = self {
            let _ = disk.remove(Directory::Snap, INCOMING, *generation);
        }
    }

    fn swap(&self, name: &str, database: TreeBackend) -> Result<(), Fatal> {
        let Self::Tree { backend, disk, generation } = self else { return Ok(()) };
        disk.rename(Directory::Snap, name, DB, *generation).map_err(|error| io("replaced", &error))?;
        disk.sync_directory(Directory::Snap, *generation).map_err(|error| io("made durable", &error))?;
        backend.replace(database);
        Ok(())
    }
}
