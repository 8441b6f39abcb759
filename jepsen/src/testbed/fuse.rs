//! A FUSE file system that passes a data directory through to another directory. The kernel handles locks and memory
//! maps itself.
//!
//! A node's ID is its inode number, and each node keeps its file open, so a rename needs no bookkeeping.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, DirEntryExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _,
    PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_harness::fuse::{CACHED, attributes};
use fuser::*;
use rustix::fs::CWD;

use super::disk::Delay;

const BLOCK: u64 = 4096;
const KEEP_CACHE: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE;

/// The calls that a slow disk delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Calls {
    /// The syncs of all files and directories.
    #[default]
    Syncs,
    /// The syncs of the log's segments.
    LogSyncs,
    /// The syncs of the database.
    DatabaseSyncs,
    /// The reads that miss the kernel's cache.
    Reads,
}

/// The blocks that fail with EIO, as pairs of inode number and block number. As on a real device, a block recovers
/// when it is overwritten completely or freed. A partial write fails, because it has to read the block first.
pub(crate) type BadBlocks = BTreeSet<(u64, u64)>;

/// Sends the outcome of a call. The replies share no trait.
macro_rules! answer {
    ($reply:ident, $outcome:expr, $value:pat => $success:expr) => {
        match $outcome {
            Ok($value) => $success,
            Err(error) => $reply.error(Errno::from(error)),
        }
    };
}

pub(super) struct PassThrough {
    files: Mutex<Files>,
    delay: Arc<Delay>,
}

/// The files that the kernel knows.
struct Files {
    /// Each file with the number of its references.
    nodes: BTreeMap<INodeNo, (File, u64)>,
    bad_blocks: BadBlocks,
}

impl PassThrough {
    pub(super) fn new(root: &Path, bad_blocks: BadBlocks, delay: Arc<Delay>) -> io::Result<Self> {
        let nodes = BTreeMap::from([(INodeNo::ROOT, (File::open(root)?, 1))]);
        Ok(Self { files: Mutex::new(Files { nodes, bad_blocks }), delay })
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn named(&self, parent: INodeNo, name: &OsStr) -> io::Result<PathBuf> {
        Ok(path(self.files().get(parent)?).join(name))
    }

    /// Lets `create` make an entry, adds a reference to that entry's file, and returns its attributes.
    fn enter(
        &self,
        parent: INodeNo,
        name: &OsStr,
        create: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<FileAttr> {
        let path = self.named(parent, name)?;
        create(&path)?;
        let metadata = fs::metadata(&path)?;
        let file = File::options().read(true).write(metadata.is_file()).open(path)?;
        self.files().nodes.entry(INodeNo(metadata.ino())).or_insert((file, 0)).1 += 1;
        attributes(&metadata)
    }

    /// Runs `call`, which reads these bytes or else replaces them, unless it has to read a bad block.
    fn access<T>(
        &self,
        node: INodeNo,
        bytes: Range<u64>,
        is_read: bool,
        call: impl FnOnce(&File) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut files = self.files();
        let blocks = (node.0, bytes.start / BLOCK)..(node.0, bytes.end.div_ceil(BLOCK));
        for (_, number) in files.bad_blocks.range(blocks).copied().collect::<Vec<_>>() {
            let block_end = files.get(node)?.metadata()?.len().min((number + 1) * BLOCK);
            if is_read || bytes.start > number * BLOCK || bytes.end < block_end {
                return Err(rustix::io::Errno::IO.into());
            }
            files.bad_blocks.remove(&(node.0, number));
        }
        call(files.get(node)?)
    }

    /// Returns the path that a file has now.
    fn current_path(&self, node: INodeNo) -> io::Result<PathBuf> {
        fs::read_link(path(self.files().get(node)?))
    }
}

impl Files {
    fn get(&self, node: INodeNo) -> io::Result<&File> {
        self.nodes.get(&node).map(|(file, _)| file).ok_or_else(|| rustix::io::Errno::STALE.into())
    }
}

#[rustfmt::skip]
impl Filesystem for PassThrough {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The kernel limits the number of asynchronous requests, so hung reads would block the other calls.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_READ | InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        answer!(reply, self.enter(parent, name, |_| Ok(())), entry => reply.entry(CACHED, &entry, Generation(0)));
    }

    fn forget(&self, _: &Request, node: INodeNo, count: u64) {
        let nodes = &mut self.files().nodes;
        if let Some((_, references)) = nodes.get_mut(&node) {
            *references = references.saturating_sub(count);
            if *references == 0 {
                nodes.remove(&node);
            }
        }
    }

    fn mkdir(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, _: Owner, _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let entry = self.enter(parent, name, |path| fs::DirBuilder::new().mode(mode.bits().into()).create(path));
        answer!(reply, entry, entry => reply.entry(CACHED, &entry, Generation(0)));
    }

    fn create(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, _: OpenFlags, _: bool, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyCreate,
    ) {
        let create = |path: &Path| File::options().write(true).create_new(true).mode(mode.bits().into()).open(path).map(drop);
        let entry = self.enter(parent, name, create);
        answer!(reply, entry, entry => reply.created(CACHED, &entry, Generation(0), FileHandle(0), KEEP_CACHE));
    }

    fn link(&self, _: &Request, node: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let entry = self.enter(parent, name, |path| fs::hard_link(self.current_path(node)?, path));
        answer!(reply, entry, entry => reply.entry(CACHED, &entry, Generation(0)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer!(reply, self.named(parent, name).and_then(fs::remove_file), () => reply.ok());
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer!(reply, self.named(parent, name).and_then(fs::remove_dir), () => reply.ok());
    }

    fn rename(
        &self, _: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr, flags: RenameFlags,
        _: Option<Owner>, reply: ReplyEmpty,
    ) {
        let flags = rustix::fs::RenameFlags::from_bits_retain(flags.bits());
        let rename = |old| Ok(rustix::fs::renameat_with(CWD, old, CWD, self.named(new_parent, new_name)?, flags)?);
        answer!(reply, self.named(parent, name).and_then(rename), () => reply.ok());
    }

    fn getattr(&self, request: &Request, node: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr) {
        self.setattr(request, node, SetAttr::default(), handle, false, reply);
    }

    fn setattr(&self, _: &Request, node: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let changed = self.access(node, changes.size.map_or(0..0, |size| size..u64::MAX), false, |file| {
            changes.size.map_or(Ok(()), |size| file.set_len(size))?;
            changes.mode.map_or(Ok(()), |mode| file.set_permissions(Permissions::from_mode(mode.bits().into())))?;
            attributes(&file.metadata()?)
        });
        answer!(reply, changed, attributes => reply.attr(CACHED, &attributes));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), KEEP_CACHE);
    }

    fn read(
        &self, _: &Request, node: INodeNo, _: FileHandle, offset: u64, size: u32, _: OpenFlags, _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        let read = self.access(node, offset..offset + u64::from(size), true, |file| file.read_at(&mut bytes, offset));
        self.delay.respond(|calls| calls == Calls::Reads, move || answer!(reply, read, size => reply.data(&bytes[..size])));
    }

    fn write(
        &self, _: &Request, node: INodeNo, _: FileHandle, offset: u64, bytes: &[u8], _: WriteFlags, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let written = self.access(node, offset..offset + bytes.len() as u64, false, |file| file.write_all_at(bytes, offset));
        answer!(reply, written, () => reply.written(bytes.len() as u32));
    }

    fn fallocate(
        &self, _: &Request, node: INodeNo, _: FileHandle, offset: u64, length: u64, mode: FallocateFlags, reply: ReplyEmpty,
    ) {
        let mode = rustix::fs::FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let freed = if mode.contains(rustix::fs::FallocateFlags::PUNCH_HOLE) { offset..offset + length } else { 0..0 };
        let allocated = self.access(node, freed, false, |file| {
            // A sparse file saves the host the space of many preallocated logs.
            if mode.is_empty() {
                return file.set_len(file.metadata()?.len().max(offset + length));
            }
            Ok(rustix::fs::fallocate(file, mode, offset, length)?)
        });
        answer!(reply, allocated, () => reply.ok());
    }

    fn fsync(&self, _: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let ends_with = |suffix| self.current_path(node).is_ok_and(|path| path.as_os_str().as_bytes().ends_with(suffix));
        let is_slow = |calls| match calls {
            Calls::Syncs => true,
            Calls::LogSyncs => ends_with(&b".wal"[..]),
            Calls::DatabaseSyncs => ends_with(b"/db"),
            Calls::Reads => false,
        };
        self.delay.respond(is_slow, || reply.ok());
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.delay.respond(|calls| calls == Calls::Syncs, || reply.ok());
    }

    fn readdir(&self, _: &Request, node: INodeNo, _: FileHandle, after: u64, mut reply: ReplyDirectory) {
        answer!(reply, self.files().get(node).and_then(|directory| list(directory, after, &mut reply)), () => reply.ok());
    }

    fn statfs(&self, _: &Request, node: INodeNo, reply: ReplyStatfs) {
        answer!(reply, self.files().get(node).and_then(|file| Ok(rustix::fs::fstatvfs(file)?)), it => reply.statfs(
            it.f_blocks, it.f_bfree, it.f_bavail, it.f_files, it.f_ffree, it.f_bsize as u32, it.f_namemax as u32,
            it.f_frsize as u32,
        ));
    }
}

/// Adds the entries after the position `after`. An entry's position is its inode number, which stays valid while other
/// entries are deleted.
fn list(directory: &File, after: u64, reply: &mut ReplyDirectory) -> io::Result<()> {
    let mut entries = fs::read_dir(path(directory))?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::ino);
    for entry in entries.iter().filter(|entry| entry.ino() > after) {
        let is_full = reply.add(
            INodeNo(entry.ino()),
            entry.ino(),
            attributes(&entry.metadata()?)?.kind,
            entry.file_name(),
        );
        if is_full {
            break;
        }
    }
    Ok(())
}

fn path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
