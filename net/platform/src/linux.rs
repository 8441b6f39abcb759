//! The calls on Linux.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, IoSliceMut, Write as _};
use std::num::NonZeroU64;
use std::os::fd::{BorrowedFd, IntoRawFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;

use rustix::fs::{Advice, FallocateFlags, MemfdFlags, fadvise, fallocate, memfd_create};
use rustix::io::{ReadWriteFlags, preadv2};
use rustix::process::Rlimit;
use socket2::SockRef;

/// A writable pipe accepts this many bytes without blocking (`PIPE_BUF`).
pub const PIPE_BYTES: usize = 4096;

/// Allocates the first `len` bytes of a file, and keeps its length.
///
/// # Errors
/// The disk is full, or the file system cannot do that.
pub fn allocate_ahead(file: &File, len: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, len)?)
}

/// Returns the space of a range to the file system, and keeps the file's length.
///
/// # Errors
/// The file system cannot do that.
pub fn punch_hole(file: &File, offset: u64, len: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, len)?)
}

/// Puts bytes into a file that exists only in memory, and returns its path for this process and the programs that it runs.
///
/// # Errors
/// The file cannot be created.
pub fn inherited_file(content: &[u8]) -> io::Result<PathBuf> {
    let mut file = File::from(memfd_create("cairn", MemfdFlags::empty())?);
    file.write_all(content)?;
    Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
}

/// Reads from the page cache, without waiting for the device.
///
/// # Errors
/// [`ErrorKind::WouldBlock`] if the first page is not cached; another error if the file system cannot tell.
pub fn read_cached(file: &File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
    Ok(preadv2(file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT)?)
}

/// Starts to write the pages from `offset` on. Linux keeps them cached, because they are still dirty.
pub fn start_writing(file: &File, offset: u64) {
    // After a failure, the next sync writes the pages.
    let _ = fadvise(file, offset, None, Advice::DontNeed);
}

/// Drops the clean cached pages of a range, and starts to read them from the disk again.
pub fn reload_pages(file: &File, offset: u64, len: NonZeroU64) {
    /// One call reads no more than the device's read-ahead, and this is the default.
    const READ_BYTES: u64 = 128 << 10;
    // After a failure, the pages stay cached, or their next reader loads them.
    let _ = fadvise(file, offset, Some(len), Advice::DontNeed);
    for start in (offset..offset + len.get()).step_by(READ_BYTES as usize) {
        let _ = fadvise(file, start, NonZeroU64::new(READ_BYTES), Advice::WillNeed);
    }
}

/// Starts to read the pages of a range that are not cached, up to the size of the device's read-ahead.
pub fn load_pages(file: &File, offset: u64, len: NonZeroU64) {
    // After a failure, the pages' next reader loads them.
    let _ = fadvise(file, offset, Some(len), Advice::WillNeed);
}

/// Makes this thread's timers punctual. By default, Linux lets a timer fire up to 50 us late to save wake-ups.
///
/// # Errors
/// A sandbox forbids the call.
pub fn reduce_timer_slack() -> io::Result<()> {
    const SLACK_NANOSECONDS: NonZeroU64 = NonZeroU64::MIN;
    Ok(rustix::thread::set_current_timer_slack(Some(SLACK_NANOSECONDS))?)
}

/// Limits the bytes that the kernel queues for a TCP socket before it sends them.
pub fn limit_unsent(socket: BorrowedFd<'_>, bytes_max: u32) {
    // The connection also works without the limit.
    let _ = SockRef::from(&socket).set_tcp_notsent_lowat(bytes_max);
}

/// Returns the address of a Unix socket that has no file.
///
/// # Errors
/// The name is too long.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Locks a name on this host, until the result is dropped or the process ends. The lock is an abstract socket.
///
/// # Errors
/// The lock is held, or a sandbox forbids such sockets.
pub fn try_lock_name(name: &str) -> Result<OwnedFd, TryLockError> {
    match abstract_address(name.as_bytes()).and_then(|address| UnixDatagram::bind_addr(&address)) {
        Ok(socket) => Ok(socket.into()),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(TryLockError::WouldBlock),
        Err(error) => Err(TryLockError::Error(error)),
    }
}

/// Returns the value to which a process can raise its soft limit on open files; `None` is unlimited.
pub fn open_files_max(limit: Rlimit) -> Option<u64> {
    limit.maximum
}
