//! An open database file and its commit protocol.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::edit::Edit;
use super::head::{Format, Head};
use super::node::BLOCK;
use super::pages::{HEAD_BLOCKS, Pages, invalid};
use super::space::{Extent, Space};
use super::{TreeOptions, lock};
use crate::backend::{Batch, Size};
use crate::disk::DiskFile;

/// The last commit, and the earlier commits that views still read.
#[derive(Debug)]
pub(super) struct CommitState {
    pub(super) head: Head,
    /// The blocks that the last commit references.
    needs: Arc<Space>,
    /// For each commit number with open views: the number of views and the blocks that they reference.
    views: BTreeMap<u64, (usize, Arc<Space>)>,
}

/// The state that only commits use.
#[derive(Debug)]
struct Writer {
    space: Space,
    /// Extents released by a commit, with that commit's number. A view of an earlier commit may still need
    /// them.
    freed: Vec<(u64, Extent)>,
    /// The blocks that were in use when another process started reading the file. They are not reused until
    /// it finishes.
    external: Option<Space>,
    /// Whether both heads point to this state or a successor. A newer head that was unreadable at open must
    /// be overwritten before its blocks are reused, in case it becomes readable again.
    sealed: bool,
    /// Set while a head is being written. If that write fails, it is unknown which commit the file holds.
    /// A lack of space only ends `sealed`, because writing that head again settles the question.
    in_doubt: bool,
}

/// An open database file.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) pages: Pages,
    pub(super) options: TreeOptions,
    pub(super) committed: Mutex<CommitState>,
    writer: Mutex<Writer>,
    blocks: AtomicU64,
    blocks_in_use: AtomicU64,
    saved: AtomicU64,
    /// The blocks of [`Writer::freed`].
    blocks_pinned: AtomicU64,
    /// The error of a head that was damaged when the file was opened.
    pub(super) damaged_head: Option<String>,
}

impl Database {
    pub(super) fn open(file: Box<dyn DiskFile>, options: TreeOptions) -> io::Result<Self> {
        let len = file.len()?;
        // Decide by length, not by content: a bad read must not turn an existing database into an empty one.
        if len == 0 {
            file.set_len(u64::from(HEAD_BLOCKS) * BLOCK as u64)?;
            let head = Head { number: 1, blocks: HEAD_BLOCKS, ..Head::default() };
            let database = Self::new(Pages::new(file, options.cache_bytes), options, head, None)?;
            // The second head is written before the first commit.
            database.write_head(&mut lock(&database.writer), &head)?;
            return Ok(database);
        }
        let (head, damaged_head) = Head::find(&*file)?;
        let needed = u64::from(head.blocks) * BLOCK as u64;
        if len < needed {
            let text = format!("the file is truncated: found {len} bytes, expected {needed}");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        let pages = Pages::new(file, options.cache_bytes);
        let intact = damaged_head.is_none();
        let database = Self::new(pages, options, head, damaged_head)?;
        // The previous process may have died between its write and its sync, and after a failed write the
        // kernel may mark the sector clean (ATC'20). Callers will act on this commit, so make it durable
        // first.
        database.write_head(&mut lock(&database.writer), &head)?;
        if intact {
            // An interrupted commit may have overwritten blocks that the older head references. An unreadable
            // head is left alone until the next commit, because it may be the newer head and become readable
            // again.
            database.seal()?;
        }
        Ok(database)
    }

    fn new(pages: Pages, options: TreeOptions, head: Head, damaged_head: Option<String>) -> io::Result<Self> {
        let space = match head.map {
            Some(map) => Space::from_bytes(&pages.read_map(map)?, head.blocks),
            None => {
                let mut space = Space::default();
                space.grow(head.blocks);
                space.allocate(HEAD_BLOCKS);
                space
            }
        };
        if !space.is_all_used((0, HEAD_BLOCKS)) || space.exceeds_file() {
            return Err(invalid(
                head.map.map_or(0, |map| map.block),
                "the map of used blocks does not fit the file",
            ));
        }
        let needs = Arc::new(space.clone());
        let database = Self {
            pages,
            options,
            committed: Mutex::new(CommitState { head, needs, views: BTreeMap::new() }),
            blocks: AtomicU64::default(),
            blocks_in_use: AtomicU64::default(),
            saved: AtomicU64::default(),
            blocks_pinned: AtomicU64::default(),
            writer: Mutex::new(Writer {
                space,
                freed: Vec::new(),
                external: None,
                sealed: false,
                in_doubt: false,
            }),
            damaged_head,
        };
        database.count();
        Ok(database)
    }

    fn count(&self) {
        let committed = lock(&self.committed);
        self.blocks.store(committed.head.blocks.into(), Ordering::Relaxed);
        self.blocks_in_use.store(committed.needs.used_blocks().into(), Ordering::Relaxed);
        self.saved.store(committed.head.saved, Ordering::Relaxed);
    }

    pub(super) fn size(&self) -> Size {
        let bytes = |blocks: &AtomicU64| blocks.load(Ordering::Relaxed) * BLOCK as u64;
        let saved = self.saved.load(Ordering::Relaxed);
        Size { total: bytes(&self.blocks), in_use: bytes(&self.blocks_in_use), saved }
    }

    pub(super) fn pinned_bytes(&self) -> u64 {
        self.blocks_pinned.load(Ordering::Relaxed) * BLOCK as u64
    }

    fn count_pinned(&self, writer: &Writer) {
        let pinned = writer.space.used_blocks() - lock(&self.committed).needs.used_blocks();
        self.blocks_pinned.store(pinned.into(), Ordering::Relaxed);
    }

    /// Frees the blocks that no reader needs, ahead of the next commit.
    pub(super) fn reclaim_now(&self) {
        let mut writer = lock(&self.writer);
        if !writer.in_doubt {
            self.reclaim(&mut writer);
            self.count_pinned(&writer);
        }
    }

    /// Returns the last commit and protects its blocks until [`Database::release`].
    pub(super) fn pin(&self) -> Head {
        let mut committed = lock(&self.committed);
        let CommitState { head, needs, views } = &mut *committed;
        views.entry(head.number).or_insert_with(|| (0, needs.clone())).0 += 1;
        *head
    }

    pub(super) fn release(&self, number: u64) {
        let mut committed = lock(&self.committed);
        if let Some((views, _)) = committed.views.get_mut(&number) {
            *views -= 1;
            if *views == 0 {
                committed.views.remove(&number);
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        if self.options.fsync { self.pages.file.sync_data() } else { Ok(()) }
    }

    fn write_head(&self, writer: &mut Writer, head: &Head) -> io::Result<()> {
        writer.in_doubt = true;
        let written =
            self.pages.file.write_all_at(head.offset(), &head.to_block()).and_then(|()| self.sync());
        match &written {
            Ok(()) => writer.in_doubt = false,
            // A file system that copies on write needs space for an overwrite too.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                (writer.in_doubt, writer.sealed) = (false, false);
            }
            Err(_) => {}
        }
        written
    }

    /// Writes the last commit to the other head as well.
    pub(super) fn seal(&self) -> io::Result<()> {
        self.write_second_head(&mut lock(&self.writer))
    }

    /// Rewrites both heads if any of their copies is damaged. A full disk leaves that to later commits and calls.
    pub(super) fn mend_heads(&self) -> io::Result<()> {
        let mut writer = lock(&self.writer);
        if writer.sealed && !writer.in_doubt && !Head::are_intact(&*self.pages.file) {
            // Each call syncs one head, so a crash cannot tear both.
            match self.write_second_head(&mut writer).and_then(|()| self.write_second_head(&mut writer)) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                result => return result,
            }
        }
        Ok(())
    }

    fn write_second_head(&self, writer: &mut Writer) -> io::Result<()> {
        let mut head = lock(&self.committed).head;
        head.number += 1;
        self.write_head(writer, &head)?;
        lock(&self.committed).head = head;
        writer.sealed = true;
        Ok(())
    }

    pub(super) fn commit(&self, batch: &Batch) -> io::Result<()> {
        let mut writer = lock(&self.writer);
        if writer.in_doubt {
            return Err(io::Error::other(
                "an earlier commit failed while writing its head, so its outcome is unknown",
            ));
        }
        if !writer.sealed {
            // The other head may reference blocks that this commit reuses, so it is overwritten first.
            self.write_second_head(&mut writer)?;
        }
        let format = batch.changes.iter().map(Format::needed_by).max().unwrap_or_default();
        if format > lock(&self.committed).head.format {
            // A release that lacks this format must not find a readable head, even if either head is lost.
            lock(&self.committed).head.format = format;
            // This writes one head in the new format, and the commit below replaces the other.
            self.write_second_head(&mut writer)?;
        }
        self.reclaim(&mut writer);
        let last = lock(&self.committed).head;
        let Writer { space, freed, .. } = &mut *writer;
        let before = space.clone();
        let written = self.write(space, last, batch, freed);
        let written = written.and_then(|written| self.write_head(&mut writer, &written.0).map(|()| written));
        let Writer { space, freed, .. } = &mut *writer;
        let (head, released, needs) = match written {
            Ok(written) => written,
            Err(error) => {
                // No block in use was touched. If the file could not grow, there may still be free blocks
                // inside it.
                *space = before;
                space.reset_cursor();
                return Err(error);
            }
        };
        freed.extend(released.into_iter().map(|extent| (head.number, extent)));
        // The commit becomes visible only after its head is durable, so that no view shows what a crash can undo.
        let mut committed = lock(&self.committed);
        (committed.head, committed.needs) = (head, Arc::new(needs));
        drop(committed);
        self.count();
        self.count_pinned(&writer);
        Ok(())
    }

    /// Frees the released extents that no reader needs.
    fn reclaim(&self, writer: &mut Writer) {
        let needs = |(number, (_, needs)): (&u64, &(usize, Arc<Space>))| (*number, needs.clone());
        let views: Vec<_> = lock(&self.committed).views.iter().map(needs).collect();
        let Writer { space, freed, external, .. } = writer;
        *external =
            self.pages.file.has_external_reader().then(|| external.take().unwrap_or_else(|| space.clone()));
        freed.retain(|(number, extent)| {
            let needed = views.iter().any(|(view, needs)| view < number && needs.is_used(extent.0))
                || external.as_ref().is_some_and(|needs| needs.is_used(extent.0));
            if !needed {
                space.free(*extent);
            }
            needed
        });
    }

    /// Returns the free blocks to the file system.
    pub(super) fn trim(&self) -> io::Result<()> {
        let mut writer = lock(&self.writer);
        if writer.in_doubt {
            return Ok(());
        }
        // The older head references free blocks. If this write fails, the newer head still holds the same commit.
        self.write_second_head(&mut writer).inspect_err(|_| writer.in_doubt = false)?;
        self.reclaim(&mut writer);
        let bytes = |blocks| u64::from(blocks) * BLOCK as u64;
        writer
            .space
            .free_extents()
            .try_for_each(|(first, count)| self.pages.file.discard(bytes(first), bytes(count)))
    }

    /// Writes a commit except for its head. Returns the head, the released extents and the referenced blocks.
    fn write(
        &self,
        space: &mut Space,
        last: Head,
        batch: &Batch,
        waiting: &[(u64, Extent)],
    ) -> io::Result<(Head, Vec<Extent>, Space)> {
        let mut head = Head { number: last.number + 1, ..last };
        let mut edit = Edit::new(&self.pages, space, self.options);
        for changes in batch.changes.chunk_by(|left, right| left.0 == right.0) {
            let table = changes[0].0;
            let root = &mut head.roots[table as usize];
            edit.shares_prefixes = head.format == Format::Compact && table.has_client_keys();
            *root = edit.update(*root, changes, table.is_append_only())?;
        }
        head.saved = head.saved.saturating_add_signed(edit.saved);
        edit.freed.extend(last.map.map(|map| (map.block, map.blocks)));
        let (map, needs) = edit.write_map(waiting.iter().map(|(_, extent)| extent))?;
        head.map = Some(map);
        edit.write_out()?;
        let freed = edit.freed;
        head.blocks = space.blocks();
        // The disk may reorder writes, so the nodes must be durable before a head points to them.
        self.sync()?;
        Ok((head, freed, needs))
    }
}
