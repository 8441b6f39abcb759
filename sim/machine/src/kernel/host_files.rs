//! The calls on files of the host. The simulator opens and reads these files itself.
//!
//! **Invariant:** only a coverage profile is opened for writing.

use std::fs::{File, Metadata};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use cairn_core::disk::{BLOCK, SECTOR};
use nix::errno::Errno;
use nix::libc;

use super::{Caller, HostFile, Kernel, Kind, Return};
use crate::tracee::Call;

/// The device number of the host's files. The volume has number 1.
const DEVICE: u64 = 2;

impl Kernel {
    /// Returns whether a path names a coverage profile in the directory that the simulation gave to the process.
    pub(super) fn is_profile(&mut self, caller: Caller, path: &str) -> bool {
        let directory = self.process(caller.process).profile_directory.as_deref();
        path.ends_with(".profraw") && directory.is_some() && Path::new(path).parent() == directory
    }

    pub(super) fn open_host_file(&mut self, caller: Caller, path: String, flags: i32) -> Return {
        if flags & (libc::O_CREAT | libc::O_EXCL) == libc::O_CREAT | libc::O_EXCL {
            return Err(Errno::EEXIST.into());
        }
        if flags & libc::O_DIRECTORY != 0 {
            return Err(Errno::ENOTDIR.into());
        }
        if flags & (libc::O_ACCMODE | libc::O_TRUNC) != libc::O_RDONLY {
            return Err(self.decline(format!("a change of the host's file {path}"), Errno::EROFS));
        }
        // Opening a device or a FIFO has effects of its own.
        if !std::fs::metadata(&path)?.is_file() {
            return Err(Errno::ENOENT.into());
        }
        let file = File::options().read(true).custom_flags(flags & libc::O_NOFOLLOW).open(&path)?;
        Ok(self.open_object(caller, Kind::Host(HostFile { path, file, is_profile: false }), flags))
    }

    pub(super) fn open_profile(&mut self, caller: Caller, path: String, flags: i32) -> Return {
        let appends = flags & libc::O_APPEND != 0;
        let mut options = File::options();
        let file = options.read(true).write(true).append(appends).create(true).truncate(false).open(&path)?;
        Ok(self.open_object(caller, Kind::Host(HostFile { path, file, is_profile: true }), flags))
    }

    /// Serves a call that only files have, or returns `None` unless its descriptor is a file of the host.
    pub(super) fn serve_host_file(&mut self, caller: Caller, call: &Call) -> Option<Return> {
        let [a, b, c, d, e, _] = call.args();
        let id = self.resolve(caller, if call.number() == libc::SYS_mmap { e } else { a }).ok()?;
        let Kind::Host(host) = &self.objects[&id].kind else { return None };
        Some(match call.number() {
            libc::SYS_pread64 => host.read_at(d, c).and_then(|bytes| caller.copy_out(b, &bytes)),
            libc::SYS_lseek => host.seek(b as i64, c as i32),
            libc::SYS_mmap => {
                let is_shared = d as i32 & libc::MAP_SHARED != 0;
                if is_shared && c as i32 & libc::PROT_WRITE != 0 && !host.is_profile {
                    return Some(Err(Errno::EACCES.into()));
                }
                let tracee = &self.processes[&caller.process].tracee;
                tracee.map(call, &host.file, is_shared && host.is_profile).map_err(Into::into)
            }
            libc::SYS_ftruncate => host.file.set_len(b).map(|()| 0).map_err(Into::into),
            libc::SYS_fsync | libc::SYS_fdatasync => Ok(0),
            libc::SYS_getdents64 => Err(Errno::ENOTDIR.into()),
            _ => return None,
        })
    }
}

impl HostFile {
    pub(super) fn read(&self, len: u64) -> Return<Vec<u8>> {
        let bytes = self.read_at((&self.file).stream_position()?, len)?;
        self.seek(bytes.len() as i64, libc::SEEK_CUR)?;
        Ok(bytes)
    }

    fn read_at(&self, offset: u64, len: u64) -> Return<Vec<u8>> {
        let mut bytes = vec![0; len.min(self.file.metadata()?.len().saturating_sub(offset)) as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn seek(&self, distance: i64, whence: i32) -> Return {
        let position = match whence {
            libc::SEEK_SET => SeekFrom::Start(distance as u64),
            libc::SEEK_CUR => SeekFrom::Current(distance),
            libc::SEEK_END => SeekFrom::End(distance),
            _ => return Err(Errno::EINVAL.into()),
        };
        Ok((&self.file).seek(position)?)
    }
}

/// Returns a `struct stat` that depends only on a file's path, mode, length and time of modification. Python needs that
/// time to accept its compiled modules.
pub(super) fn describe(path: &str, metadata: &Metadata) -> [u64; 18] {
    let len = metadata.len();
    let sectors = len.div_ceil(SECTOR);
    let mut stat = [0; 18];
    stat[..9].copy_from_slice(&[
        DEVICE,
        inode_number(path),
        1,
        metadata.mode().into(),
        0,
        0,
        len,
        BLOCK,
        sectors,
    ]);
    for seconds in [9, 11, 13] {
        stat[seconds] = metadata.mtime() as u64;
    }
    stat
}

pub(super) fn inode_number(path: &str) -> u64 {
    (path.len() as u64) << 32 | u64::from(crc32fast::hash(path.as_bytes()))
}
