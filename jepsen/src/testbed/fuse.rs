//! A FUSE file system that passes a data directory through to another directory. The kernel handles locks and memory
//! maps itself.
//!
//! A node's ID is its inode number, and each node keeps its file open, so a rename needs no bookkeeping.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, DirEntryExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _,
    PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use cairn_harness::fuse::opcode::*;
use cairn_harness::fuse::{CACHE_SECONDS, Request, WRITE_BYTES_MAX, encode};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

const BLOCK: u64 = 4096;
const ROOT: u64 = 1;

const FATTR_MODE: u32 = 1 << 0;
const FATTR_SIZE: u32 = 1 << 3;
const FUSE_BIG_WRITES: u32 = 1 << 5;
const FOPEN_KEEP_CACHE: u32 = 1 << 1;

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

/// The files that the kernel knows.
pub(super) struct Files {
    /// Each file with the number of its references.
    nodes: BTreeMap<u64, (File, u64)>,
    bad_blocks: BadBlocks,
}

impl Files {
    pub(super) fn new(root: &Path, bad_blocks: BadBlocks) -> io::Result<Self> {
        Ok(Self { nodes: BTreeMap::from([(ROOT, (File::open(root)?, 1))]), bad_blocks })
    }

    /// Returns whether a request is one of `calls`.
    pub(super) fn is_among(&self, request: &Request<'_>, calls: Calls) -> bool {
        let has_suffix = |suffix: &[u8]| {
            let name = self.file(request.node).and_then(|file| fs::read_link(path(file)));
            name.is_ok_and(|name| name.as_os_str().as_bytes().ends_with(suffix))
        };
        match calls {
            Calls::Syncs => matches!(request.opcode, FSYNC | FSYNCDIR),
            Calls::LogSyncs => request.opcode == FSYNC && has_suffix(b".wal"),
            Calls::DatabaseSyncs => request.opcode == FSYNC && has_suffix(b"/db"),
            Calls::Reads => request.opcode == READ,
        }
    }

    /// Performs a request, and returns its response if it has one.
    pub(super) fn handle(&mut self, request: &Request<'_>) -> Option<io::Result<Vec<u8>>> {
        match request.opcode {
            FORGET => self.forget(request.node, request.u64(0)),
            BATCH_FORGET => {
                for offset in (8..).step_by(16).take(request.u32(0) as usize) {
                    self.forget(request.u64(offset), request.u64(offset + 8));
                }
            }
            // As on a real disk, a signal does not end a sync.
            INTERRUPT => {}
            INIT => {
                return Some(Ok(encode(&[], &[7, 31, request.u32(8), FUSE_BIG_WRITES, 0, WRITE_BYTES_MAX])));
            }
            LOOKUP | MKDIR | CREATE | LINK | UNLINK | RMDIR | RENAME => {
                return Some(self.handle_name(request));
            }
            _ => return Some(self.meet_bad_blocks(request).and_then(|()| self.handle_file(request))),
        }
        None
    }

    fn handle_name(&mut self, request: &Request<'_>) -> io::Result<Vec<u8>> {
        let directory = path(self.file(request.node)?);
        let named = |offset| directory.join(request.name(offset));
        match request.opcode {
            MKDIR => {
                fs::DirBuilder::new().mode(request.u32(0)).create(named(8))?;
                self.look_up(&named(8))
            }
            CREATE => {
                File::options().write(true).create_new(true).mode(request.u32(4)).open(named(16))?;
                Ok([self.look_up(&named(16))?, encode(&[0], &[FOPEN_KEEP_CACHE, 0])].concat())
            }
            LINK => {
                fs::hard_link(fs::read_link(path(self.file(request.u64(0))?))?, named(8))?;
                self.look_up(&named(8))
            }
            UNLINK => fs::remove_file(named(0)).map(|()| Vec::new()),
            RMDIR => fs::remove_dir(named(0)).map(|()| Vec::new()),
            RENAME => {
                let target = path(self.file(request.u64(0))?).join(request.name(9 + request.name(8).len()));
                fs::rename(named(8), target).map(|()| Vec::new())
            }
            _ => self.look_up(&named(0)),
        }
    }

    /// Fails a request that has to read a bad block, and forgets the bad blocks that a request replaces.
    fn meet_bad_blocks(&mut self, request: &Request<'_>) -> io::Result<()> {
        let (start, end) = match request.opcode {
            READ | WRITE => (request.u64(8), request.u64(8) + u64::from(request.u32(16))),
            SETATTR if request.u32(0) & FATTR_SIZE != 0 => (request.u64(16), u64::MAX),
            FALLOCATE if request.u32(24) & FallocateFlags::PUNCH_HOLE.bits() != 0 => {
                (request.u64(8), request.u64(8) + request.u64(16))
            }
            _ => return Ok(()),
        };
        let range = (request.node, start / BLOCK)..(request.node, end.div_ceil(BLOCK));
        for (node, number) in self.bad_blocks.range(range).copied().collect::<Vec<_>>() {
            let block_end = self.file(node)?.metadata()?.len().min((number + 1) * BLOCK);
            if request.opcode == READ || start > number * BLOCK || end < block_end {
                return Err(Errno::IO.into());
            }
            self.bad_blocks.remove(&(node, number));
        }
        Ok(())
    }

    fn handle_file(&self, request: &Request<'_>) -> io::Result<Vec<u8>> {
        let file = self.file(request.node)?;
        match request.opcode {
            GETATTR | SETATTR => {
                let changed = if request.opcode == SETATTR { request.u32(0) } else { 0 };
                if changed & FATTR_SIZE != 0 {
                    file.set_len(request.u64(16))?;
                }
                if changed & FATTR_MODE != 0 {
                    file.set_permissions(Permissions::from_mode(request.u32(68)))?;
                }
                Ok([encode(&[CACHE_SECONDS, 0], &[]), attributes(&file.metadata()?)].concat())
            }
            OPEN => Ok(encode(&[0], &[FOPEN_KEEP_CACHE, 0])),
            OPENDIR => Ok(encode(&[0], &[0, 0])),
            READ => {
                let mut bytes = vec![0; request.u32(16) as usize];
                let length = file.read_at(&mut bytes, request.u64(8))?;
                bytes.truncate(length);
                Ok(bytes)
            }
            WRITE => {
                file.write_all_at(&request.body[40..], request.u64(8))?;
                Ok(encode(&[], &[request.u32(16), 0]))
            }
            FALLOCATE => {
                let (offset, length) = (request.u64(8), request.u64(16));
                match FallocateFlags::from_bits_retain(request.u32(24)) {
                    // A sparse file saves the host the space of many preallocated logs.
                    mode if mode.is_empty() => file.set_len(file.metadata()?.len().max(offset + length))?,
                    mode => rustix::fs::fallocate(file, mode, offset, length)?,
                }
                Ok(Vec::new())
            }
            READDIR => list(file, request.u64(8), request.u32(16) as usize),
            STATFS => {
                let usage = rustix::fs::fstatvfs(file)?;
                let counts = [usage.f_blocks, usage.f_bfree, usage.f_bavail, usage.f_files, usage.f_ffree];
                let sizes = [usage.f_bsize as u32, usage.f_namemax as u32, usage.f_frsize as u32];
                Ok([encode(&counts, &sizes), vec![0; 28]].concat())
            }
            FSYNC | FSYNCDIR | RELEASE | RELEASEDIR => Ok(Vec::new()),
            // The kernel then does without this kind of request.
            _ => Err(Errno::NOSYS.into()),
        }
    }

    fn file(&self, node: u64) -> io::Result<&File> {
        self.nodes.get(&node).map(|(file, _)| file).ok_or_else(|| Errno::STALE.into())
    }

    /// Adds a reference to a file, and returns its `fuse_entry_out`.
    fn look_up(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        let metadata = fs::metadata(path)?;
        let file = File::options().read(true).write(metadata.is_file()).open(path)?;
        self.nodes.entry(metadata.ino()).or_insert((file, 0)).1 += 1;
        Ok([encode(&[metadata.ino(), 0, CACHE_SECONDS, CACHE_SECONDS, 0], &[]), attributes(&metadata)]
            .concat())
    }

    fn forget(&mut self, node: u64, count: u64) {
        if let Some((_, references)) = self.nodes.get_mut(&node) {
            *references = references.saturating_sub(count);
            if *references == 0 {
                self.nodes.remove(&node);
            }
        }
    }
}

/// Returns a `fuse_dirent` for each entry after the position `after`. An entry's position is its inode number,
/// which stays valid while other entries are deleted.
fn list(directory: &File, after: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut entries = fs::read_dir(path(directory))?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::ino);
    let mut listing = Vec::new();
    for entry in entries.iter().filter(|entry| entry.ino() > after) {
        let (name, kind) = (entry.file_name(), entry.metadata()?.mode() >> 12);
        let mut record = encode(&[entry.ino(), entry.ino()], &[name.len() as u32, kind]);
        record.extend(name.as_bytes());
        record.resize(record.len().next_multiple_of(8), 0);
        if listing.len() + record.len() > bytes_max {
            break;
        }
        listing.extend(record);
    }
    Ok(listing)
}

/// Returns a `fuse_attr`.
fn attributes(file: &Metadata) -> Vec<u8> {
    let [accessed, modified, changed] = [file.atime(), file.mtime(), file.ctime()].map(i64::cast_unsigned);
    encode(
        &[file.ino(), file.size(), file.blocks(), accessed, modified, changed],
        &[0, 0, 0, file.mode(), file.nlink() as u32, file.uid(), file.gid(), 0, file.blksize() as u32, 0],
    )
}

fn path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
