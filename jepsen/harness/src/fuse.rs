//! The kernel's FUSE protocol (version 7.31, `linux/fuse.h`), for the disks of the fault tests and of the benchmarks.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IoSlice, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::io::Errno;

use crate::{Error, Result, programs};

/// The most bytes that the kernel may send in one write.
pub const WRITE_BYTES_MAX: u32 = 128 << 10;
/// The size of the largest request, which is a write with its headers.
pub const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX as usize + 4096;
/// How long the kernel may cache names and attributes. All changes pass through the kernel.
pub const CACHE_SECONDS: u64 = 3600;

/// The kinds of requests.
#[allow(missing_docs, reason = "the names are the kernel's")]
pub mod opcode {
    pub const LOOKUP: u32 = 1;
    pub const FORGET: u32 = 2;
    pub const GETATTR: u32 = 3;
    pub const SETATTR: u32 = 4;
    pub const MKDIR: u32 = 9;
    pub const UNLINK: u32 = 10;
    pub const RMDIR: u32 = 11;
    pub const RENAME: u32 = 12;
    pub const LINK: u32 = 13;
    pub const OPEN: u32 = 14;
    pub const READ: u32 = 15;
    pub const WRITE: u32 = 16;
    pub const STATFS: u32 = 17;
    pub const RELEASE: u32 = 18;
    pub const FSYNC: u32 = 20;
    pub const INIT: u32 = 26;
    pub const OPENDIR: u32 = 27;
    pub const READDIR: u32 = 28;
    pub const RELEASEDIR: u32 = 29;
    pub const FSYNCDIR: u32 = 30;
    pub const CREATE: u32 = 35;
    pub const INTERRUPT: u32 = 36;
    pub const BATCH_FORGET: u32 = 42;
    pub const FALLOCATE: u32 = 43;
}

/// A request of the kernel, whose layout is trusted.
#[derive(Debug)]
pub struct Request<'a> {
    /// The number that the response must repeat.
    pub id: u64,
    /// One of [`opcode`].
    pub opcode: u32,
    /// The file or directory.
    pub node: u64,
    /// The bytes after the header.
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    /// Splits a request into its header's fields and its body.
    pub fn parse(bytes: &'a [u8]) -> Self {
        let header = Self { id: 0, opcode: 0, node: 0, body: bytes };
        Self { opcode: header.u32(4), id: header.u64(8), node: header.u64(16), body: &bytes[40..] }
    }

    /// Returns a 32-bit field of the body.
    pub fn u32(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.body[offset + index]))
    }

    /// Returns a 64-bit field of the body.
    pub fn u64(&self, offset: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|index| self.body[offset + index]))
    }

    /// Returns a file name in the body.
    pub fn name(&self, offset: usize) -> &OsStr {
        OsStr::from_bytes(self.body[offset..].split(|byte| *byte == 0).next().unwrap_or_default())
    }
}

/// Opens a new connection to the kernel's FUSE driver.
///
/// # Errors
/// The process is not root, or the kernel has no FUSE.
pub fn open_device() -> Result<File> {
    let opened = File::options().read(true).write(true).open("/dev/fuse");
    opened.map_err(|error| Error::new(format!("this scenario needs root and FUSE: /dev/fuse: {error}")))
}

/// Mounts a connection over a file or a directory. A thread must already serve it, because `mount` may wait for a response.
///
/// # Errors
/// `mount` fails.
pub fn mount(device: File, path: &Path) -> Result<()> {
    let mode = if path.is_dir() { "40000" } else { "100000" };
    let options = format!("fd=0,rootmode={mode},user_id=0,group_id=0,allow_other");
    let mut mount = programs::command("mount");
    mount.args(["--internal-only", "--no-mtab", "--no-canonicalize", "--types", "fuse"]);
    mount.args(["--options", &options, "cairn"]).arg(path).stdin(device);
    programs::output(&mut mount).map(drop)
}

/// Sends the response to request `id`.
pub fn respond(mut device: &File, id: u64, response: io::Result<impl AsRef<[u8]>>) {
    let (error, body) = match &response {
        Ok(body) => (0, body.as_ref()),
        Err(error) => (-Errno::from_io_error(error).unwrap_or(Errno::IO).raw_os_error(), &[][..]),
    };
    let length = (16 + body.len() as u32).to_ne_bytes();
    // The write fails if the request was aborted, and then nobody waits for it.
    let _ = device
        .write_vectored(&[&length[..], &error.to_ne_bytes(), &id.to_ne_bytes(), body].map(IoSlice::new));
}

/// Encodes a structure whose 64-bit fields precede its 32-bit fields.
pub fn encode(long: &[u64], short: &[u32]) -> Vec<u8> {
    let long = long.iter().flat_map(|field| field.to_ne_bytes());
    long.chain(short.iter().flat_map(|field| field.to_ne_bytes())).collect()
}
