//! What the FUSE disks of the fault tests and of the benchmarks share.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use fuser::{Config, FileAttr, FileType, Filesystem, INodeNo, Session, SessionACL};

use crate::{Error, Result};

/// How long the kernel may cache names and attributes. All changes pass through the kernel.
pub const CACHED: &Duration = &Duration::from_secs(3600);
const NICENESS: i32 = -10;

/// Mounts a file system over a file or a directory, and serves it until the caller has unmounted it.
///
/// # Errors
/// The process is not root, or the kernel has no FUSE.
pub fn mount(files: impl Filesystem, path: &Path) -> Result<()> {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    let session = Session::new(files, path, &config)
        .map_err(|error| Error::new(format!("cannot mount {} with FUSE: {error}", path.display())))?;
    spawn(move || drop(session.run()));
    Ok(())
}

/// Starts a thread of a disk. It has a high priority if that is allowed, because a disk does not wait for the CPU.
pub fn spawn(serve: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        let _ = rustix::process::setpriority_process(None, NICENESS);
        serve();
    });
}

/// Describes a file to the kernel.
///
/// # Errors
/// The file has no times, or an unknown type.
pub fn attributes(file: &Metadata) -> io::Result<FileAttr> {
    let modified = file.modified()?;
    Ok(FileAttr {
        ino: INodeNo(file.ino()),
        size: file.size(),
        blocks: file.blocks(),
        atime: file.accessed()?,
        mtime: modified,
        ctime: modified,
        crtime: modified,
        kind: FileType::from_std(file.file_type()).ok_or(io::ErrorKind::Unsupported)?,
        perm: (file.mode() & 0o7777) as u16,
        nlink: file.nlink() as u32,
        uid: file.uid(),
        gid: file.gid(),
        rdev: 0,
        blksize: file.blksize() as u32,
        flags: 0,
    })
}
