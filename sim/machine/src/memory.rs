//! Reads and writes the memory of a stopped process.

use std::io::{IoSlice, IoSliceMut};

use nix::errno::Errno;
use nix::libc;
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;

const PAGE: u64 = 4096;
/// No call transfers more bytes.
const TRANSFER_MAX: usize = 1 << 31;

/// The address space of a thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory(pub(crate) Pid);

impl Memory {
    pub(crate) fn read(self, address: u64, len: u64) -> Result<Vec<u8>, Errno> {
        self.read_parts(&[RemoteIoVec { base: address as usize, len: len as usize }])
    }

    /// Reads an array of `iovec`s.
    pub(crate) fn parts(self, address: u64, count: u64) -> Result<Vec<RemoteIoVec>, Errno> {
        if count > libc::UIO_MAXIOV as u64 {
            return Err(Errno::EINVAL);
        }
        let part = |words: &[[u8; 8]]| RemoteIoVec {
            base: usize::from_le_bytes(words[0]),
            len: usize::from_le_bytes(words[1]).min(TRANSFER_MAX),
        };
        Ok(self.read(address, 16 * count)?.as_chunks().0.chunks(2).map(part).collect())
    }

    /// Reads the bytes of an array of `iovec`s.
    pub(crate) fn gather(self, address: u64, count: u64) -> Result<Vec<u8>, Errno> {
        self.read_parts(&self.parts(address, count)?)
    }

    fn read_parts(self, parts: &[RemoteIoVec]) -> Result<Vec<u8>, Errno> {
        let total = parts.iter().map(|part| part.len).sum();
        if total > TRANSFER_MAX {
            return Err(Errno::EINVAL);
        }
        let mut bytes = vec![0; total];
        let len = process_vm_readv(self.0, &mut [IoSliceMut::new(&mut bytes)], parts)?;
        if len == bytes.len() { Ok(bytes) } else { Err(Errno::EFAULT) }
    }

    pub(crate) fn int(self, address: u64) -> Result<i32, Errno> {
        Ok(i32::from_le_bytes(self.read(address, 4)?.as_chunks().0[0]))
    }

    pub(crate) fn words<const N: usize>(self, address: u64) -> Result<[u64; N], Errno> {
        let bytes = self.read(address, 8 * N as u64)?;
        Ok(std::array::from_fn(|at| u64::from_le_bytes(bytes.as_chunks().0[at])))
    }

    pub(crate) fn string(self, mut address: u64) -> Result<String, Errno> {
        let mut bytes = Vec::new();
        loop {
            // The next page may not be mapped.
            let len = (PAGE - address % PAGE).min(256);
            bytes.extend(self.read(address, len)?);
            if let Some(end) = bytes.iter().position(|byte| *byte == 0) {
                return Ok(String::from_utf8_lossy(&bytes[..end]).into_owned());
            }
            address += len;
        }
    }

    /// Reads an array of strings that ends with a null pointer.
    pub(crate) fn strings(self, address: u64) -> Result<Vec<String>, Errno> {
        if address == 0 {
            return Ok(Vec::new());
        }
        let pointers =
            (address..).step_by(8).map(|at| self.words(at)).take_while(|pointer| *pointer != Ok([0]));
        pointers.map(|pointer| self.string(pointer?[0])).collect()
    }

    pub(crate) fn write(self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        self.scatter(&[RemoteIoVec { base: address as usize, len: bytes.len() }], bytes)
    }

    /// Fills the parts in order.
    pub(crate) fn scatter(self, parts: &[RemoteIoVec], bytes: &[u8]) -> Result<(), Errno> {
        let len = process_vm_writev(self.0, &[IoSlice::new(bytes)], parts)?;
        if len == bytes.len() { Ok(()) } else { Err(Errno::EFAULT) }
    }

    pub(crate) fn write_words(self, address: u64, words: &[u64]) -> Result<(), Errno> {
        self.write(address, &words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
    }
}
