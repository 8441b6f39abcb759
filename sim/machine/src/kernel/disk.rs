//! The delays, hangs and errors of the disk. Every call on a file of the volume passes here before it takes effect.

#![allow(non_upper_case_globals, reason = "libc names the numbers of the calls")]

use nix::errno::Errno;
use nix::libc::*;

use super::paths::at_or_descriptor;
use super::{Caller, Kernel, Outcome, Return, Wait};
use crate::tracee::Call;

/// A kind of call on a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileOperation {
    /// Opens, inspects or locks a file that exists, or lists a directory.
    Inspect,
    /// Reads or maps a file.
    Read,
    /// Writes to a file.
    Write,
    /// Truncates a file, allocates its space, or punches a hole.
    Resize,
    /// Syncs a file. After a failure, the unsynced data is never written.
    Sync,
    /// Syncs a directory.
    SyncDirectory,
    /// Creates, links, renames or removes a file or a directory.
    ChangeName,
    /// Closes a file. After a failure, the file is closed too.
    Close,
}

impl FileOperation {
    /// All variants.
    pub const ALL: [Self; 8] = [
        Self::Inspect,
        Self::Read,
        Self::Write,
        Self::Resize,
        Self::Sync,
        Self::SyncDirectory,
        Self::ChangeName,
        Self::Close,
    ];
    /// The operations that always wait for the device.
    pub const SYNCS: [Self; 2] = [Self::Sync, Self::SyncDirectory];
}

impl Kernel {
    /// Returns once a call may take effect.
    pub(super) fn await_disk(&mut self, caller: Caller, call: &Call) -> Return<()> {
        let is_sync = matches!(call.number(), SYS_fsync | SYS_fdatasync);
        let conditions = &self.conditions;
        let latency = if is_sync { Some(conditions.sync) } else { conditions.access };
        let polls = self.threads[&caller.thread].polls;
        if !polls && latency.is_none() && conditions.hanging.is_empty() && conditions.failing.is_none() {
            return Ok(());
        }
        let Some(operation) = self.classify(caller, call) else { return Ok(()) };
        if polls && operation != FileOperation::Read {
            self.conditions.blocking_pollers.insert(self.threads[&caller.thread].name.clone());
        }
        if let Some(latency) = latency {
            let duration = latency.draw(&mut self.rng);
            self.block(caller, Wait::Disk, Some(duration))?;
        }
        if self.conditions.hanging.contains(&operation) {
            return Err(Outcome::Blocked(Wait::Disk));
        }
        match &mut self.conditions.failing {
            Some((kind, 0)) if *kind == operation => return self.fail(caller, operation, call.args()[0]),
            Some((kind, successes)) if *kind == operation => *successes -= 1,
            _ => {}
        }
        Ok(())
    }

    /// Serves a read that must not wait. While reads hang or are about to fail, no page is cached, so that the fault
    /// reaches the program.
    pub(super) fn read_cached(
        &mut self,
        caller: Caller,
        descriptor: u64,
        (parts, count): (u64, u64),
        offset: u64,
    ) -> Return {
        let misses = self.conditions.cache_misses.ok_or(Errno::EOPNOTSUPP)?;
        let has_fault = self.conditions.hanging.contains(&FileOperation::Read)
            || matches!(self.conditions.failing, Some((FileOperation::Read, _)));
        if has_fault || self.rng.chance(misses, 100) {
            return Err(Errno::EAGAIN.into());
        }
        let parts = caller.memory.parts(parts, count)?;
        let bytes =
            self.read_at(caller, descriptor, offset, parts.iter().map(|part| part.len as u64).sum())?;
        caller.memory.scatter(&parts, &bytes)?;
        Ok(bytes.len() as u64)
    }

    fn fail(&mut self, caller: Caller, operation: FileOperation, descriptor: u64) -> Return<()> {
        self.conditions.failing = None;
        self.conditions.failures += 1;
        match operation {
            FileOperation::Sync => {
                let inode = self.file(caller, descriptor)?.inode;
                self.volume.inode(inode).bytes.fail_sync();
            }
            FileOperation::Close => drop(self.close(caller, descriptor)),
            _ => {}
        }
        Err(Errno::EIO.into())
    }

    /// Returns `None` for a call that does not concern the volume.
    fn classify(&mut self, caller: Caller, call: &Call) -> Option<FileOperation> {
        use FileOperation::{ChangeName, Close, Inspect, Read, Resize, Sync, SyncDirectory, Write};

        let [a, b, c, d, e, _] = call.args();
        let cwd = AT_FDCWD as u64;
        let of_open = |flags: u64| if flags as i32 & O_CREAT == 0 { Inspect } else { ChangeName };
        let (operation, at) = match call.number() {
            SYS_read | SYS_readv | SYS_pread64 | SYS_preadv => (Read, (a, 0)),
            SYS_mmap => (Read, (e, 0)),
            SYS_write | SYS_writev | SYS_pwrite64 | SYS_pwritev => (Write, (a, 0)),
            SYS_ftruncate | SYS_fallocate => (Resize, (a, 0)),
            SYS_truncate => (Resize, (cwd, a)),
            SYS_fsync | SYS_fdatasync => (Sync, (a, 0)),
            SYS_close => (Close, (a, 0)),
            SYS_fstat | SYS_fstatfs | SYS_getdents64 | SYS_flock | SYS_fchmod => (Inspect, (a, 0)),
            SYS_stat | SYS_lstat | SYS_statfs | SYS_access | SYS_readlink | SYS_chmod => (Inspect, (cwd, a)),
            SYS_newfstatat => (Inspect, at_or_descriptor(caller, (a, b), d)),
            SYS_fchmodat | SYS_faccessat | SYS_faccessat2 | SYS_readlinkat => (Inspect, (a, b)),
            SYS_open => (of_open(b), (cwd, a)),
            SYS_openat => (of_open(c), (a, b)),
            SYS_creat | SYS_link | SYS_mkdir | SYS_unlink | SYS_rmdir | SYS_rename => (ChangeName, (cwd, a)),
            SYS_mkdirat | SYS_unlinkat | SYS_linkat | SYS_renameat | SYS_renameat2 => (ChangeName, (a, b)),
            _ => return None,
        };
        if operation == ChangeName {
            return self.name(caller, at).ok().and(Some(ChangeName));
        }
        let inode = self.find(caller, at).ok().filter(|inode| *inode != crate::volume::EMPTY)?;
        let is_directory = self.volume.inode(inode).is_directory;
        match operation {
            Sync if is_directory => Some(SyncDirectory),
            // A close reports failed writes, which a directory cannot have.
            Close if is_directory => None,
            operation => Some(operation),
        }
    }
}
