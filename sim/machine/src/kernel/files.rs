//! The calls that open and describe files, and those on the contents of the volume's files.

use std::ops::Range;

use cairn_core::disk::{BLOCK, SECTOR};
use nix::errno::Errno;
use nix::libc;

use super::paths::{At, Device, Place};
use super::{
    Caller, Kernel, Kind, NAME_CHANGE, Object, OpenFile, Outcome, Return, Trigger, Wait, host_files,
};
use crate::tracee::Call;
use crate::world;

/// Mapped files lie at multiples of [`MAPPING_BYTES`] above this address, which no allocator uses.
const MAPPINGS: u64 = 0x2000_0000_0000;
const MAPPING_BYTES: u64 = 1 << 36;
/// A longer file would not fit into its mapping.
const FILE_BYTES_MAX: u64 = MAPPING_BYTES;

impl Kernel {
    pub(super) fn file(&mut self, caller: Caller, descriptor: u64) -> Return<&mut OpenFile> {
        match &mut self.object(self.resolve(caller, descriptor)?).kind {
            Kind::File(file) => Ok(file),
            _ => Err(Errno::ESPIPE.into()),
        }
    }

    fn writable_inode(&mut self, caller: Caller, descriptor: u64) -> Return {
        self.resolve_unless(caller, descriptor, libc::O_RDONLY)?;
        Ok(self.file(caller, descriptor)?.inode)
    }

    pub(super) fn open(&mut self, caller: Caller, at: At, flags: i32, mode: u64) -> Return {
        if flags & libc::O_TMPFILE == libc::O_TMPFILE {
            return Err(Errno::EOPNOTSUPP.into());
        }
        let text = |text: Vec<u8>| Kind::Pipe { unread: text.into(), peer: None };
        let kind = match self.locate(caller, at, flags & libc::O_NOFOLLOW == 0)? {
            Place::Volume(_, path) if self.is_profile(caller, &path) => {
                return self.open_profile(caller, path, flags);
            }
            // Every machine needs the shared libraries and their cache.
            Place::Volume(_, path) if self.host.is_none() && only_reads(flags) && path.contains(".so.") => {
                return self.open_host_file(caller, path, flags);
            }
            Place::Volume(start, path) => {
                let inode = self.open_inode(caller, start, &path, flags, mode)?;
                Kind::File(OpenFile { inode, ..OpenFile::default() })
            }
            Place::Host(path) => return self.open_host_file(caller, path, flags),
            Place::Device(Device::Null) => Kind::Null,
            Place::Device(Device::Random) => Kind::Random,
            Place::Device(Device::Standard(descriptor)) => {
                return self.duplicate(caller, descriptor, 0, flags);
            }
            Place::Device(Device::BootId) => text(format!("{:016x}\n", self.boot_id).into_bytes()),
            Place::Device(Device::HostName) => text(format!("{}\n", self.name).into_bytes()),
            // The process runs, and has used no time and no memory.
            Place::Device(Device::Statistics) => {
                text(format!("{} (program) R 1{}\n", caller.process, " 0".repeat(48)).into_bytes())
            }
            Place::Device(Device::AuxiliaryVector) => {
                text(self.process(caller.process).tracee.auxiliary_vector()?)
            }
            Place::Object(_) => return Err(Errno::ENOENT.into()),
        };
        Ok(self.open_object(caller, kind, flags))
    }

    fn open_inode(&mut self, caller: Caller, start: u64, path: &str, flags: i32, mode: u64) -> Return {
        let has = |flag: i32| flags & flag == flag;
        if has(libc::O_CREAT) && path.ends_with('/') {
            self.volume.split(start, path)?;
            return Err(Errno::EISDIR.into());
        }
        let id = match self.volume.find(start, path) {
            Ok(_) if has(libc::O_CREAT | libc::O_EXCL) => Err(Errno::EEXIST),
            Err(Errno::ENOENT) if has(libc::O_CREAT) => {
                self.count(caller, NAME_CHANGE)?;
                self.volume.create(self.volume.split(start, path)?, false, mode)
            }
            found => found,
        }?;
        match self.volume.is_directory(id) {
            true if !only_reads(flags) => return Err(Errno::EISDIR.into()),
            false if has(libc::O_DIRECTORY) => return Err(Errno::ENOTDIR.into()),
            false if has(libc::O_TRUNC) => self.volume.truncate(id, 0),
            _ => {}
        }
        self.volume.inode(id).opens += 1;
        Ok(id)
    }

    pub(super) fn read_at(
        &mut self,
        caller: Caller,
        descriptor: u64,
        offset: u64,
        len: u64,
    ) -> Return<Vec<u8>> {
        let id = self.file(caller, descriptor)?.inode;
        self.resolve_unless(caller, descriptor, libc::O_WRONLY)?;
        let inode = self.volume.inode(id);
        if inode.is_directory {
            return Err(Errno::EISDIR.into());
        }
        let mut bytes = vec![0; len.min(inode.bytes.len().saturating_sub(offset)) as usize];
        inode.bytes.read(offset, &mut bytes).map_err(|_| Errno::EIO)?;
        Ok(bytes)
    }

    /// Returns where a write that asks for `offset` begins. Linux also appends for `pwrite`.
    pub(super) fn write_offset(&mut self, caller: Caller, descriptor: u64, offset: u64) -> Return {
        let id = self.file(caller, descriptor)?.inode;
        let appends = self.objects[&self.resolve(caller, descriptor)?].flags & libc::O_APPEND != 0;
        Ok(if appends { self.volume.inode(id).bytes.len() } else { offset })
    }

    pub(super) fn write_at(&mut self, caller: Caller, descriptor: u64, offset: u64, bytes: &[u8]) -> Return {
        let offset = self.write_offset(caller, descriptor, offset)?;
        let id = self.writable_inode(caller, descriptor)?;
        if bytes.is_empty() {
            return Ok(0);
        }
        if self.conditions.copies_on_write && self.volume.free() < BLOCK {
            return Err(Errno::ENOSPC.into());
        }
        let len = self.volume.allocate(id, offset..offset + bytes.len() as u64) - offset;
        if len == 0 {
            return Err(Errno::ENOSPC.into());
        }
        let bytes = &bytes[..len as usize];
        world::trace_bytes(bytes);
        self.volume.inode(id).bytes.write(offset, bytes);
        self.volume.inode(id).unsynced_writer = Some(caller.process);
        for (_, address) in self.process(caller.process).mappings.iter().filter(|(inode, _)| *inode == id) {
            // The mapping may be shorter, or gone.
            let _ = caller.memory.write(address + offset, bytes);
        }
        Ok(len)
    }

    /// Maps a file for reading, as a copy that the process's own writes keep current.
    pub(super) fn map(&mut self, caller: Caller, call: &Call) -> Return {
        let [_, len, protection, flags, descriptor, offset] = call.args();
        let id = self.file(caller, descriptor)?.inode;
        if flags as i32 & libc::MAP_SHARED != 0 && protection as i32 & libc::PROT_WRITE != 0 {
            return Err(self.refuse("a shared, writable mapping of a file", Errno::ENODEV));
        }
        let is_plain = offset == 0 && flags as i32 & libc::MAP_FIXED == 0;
        if flags as i32 & libc::MAP_SHARED == 0 && (!is_plain || protection as i32 & libc::PROT_EXEC != 0) {
            return self.map_privately(caller, call);
        }
        if !is_plain || len > MAPPING_BYTES {
            return Err(self.refuse("this kind of mapping of a file on the volume", Errno::ENODEV));
        }
        let contents = self.read_at(caller, descriptor, 0, len)?;
        let mappings = &mut self.process(caller.process).mappings;
        let address = MAPPINGS + MAPPING_BYTES * mappings.len() as u64;
        mappings.push((id, address));
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED | libc::MAP_NORESERVE;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        call.substitute(libc::SYS_mmap, [address, len, protection as u64, flags as u64, u64::MAX, 0])?;
        caller.copy_out(address, &contents).and(Ok(address))
    }

    /// Maps a part of a library that a program has unpacked.
    fn map_privately(&mut self, caller: Caller, call: &Call) -> Return {
        let [address, len, protection, flags, descriptor, offset] = call.args();
        let contents = self.read_at(caller, descriptor, offset, len)?;
        let writable = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        let flags = flags | libc::MAP_ANONYMOUS as u64;
        let address = call.substitute(libc::SYS_mmap, [address, len, writable, flags, u64::MAX, 0])?;
        caller.copy_out(address, &contents)?;
        call.substitute(libc::SYS_mprotect, [address, len, protection, 0, 0, 0])?;
        Ok(address)
    }

    pub(super) fn seek(&mut self, caller: Caller, descriptor: u64, distance: i64, whence: i32) -> Return {
        let OpenFile { inode, offset, .. } = *self.file(caller, descriptor)?;
        let base =
            *[0, offset, self.volume.inode(inode).bytes.len()].get(whence as usize).ok_or(Errno::EINVAL)?;
        let offset = base.checked_add_signed(distance).ok_or(Errno::EINVAL)?;
        self.file(caller, descriptor)?.offset = offset;
        Ok(offset)
    }

    pub(super) fn sync(&mut self, caller: Caller, descriptor: u64) -> Return {
        let id = self.resolve(caller, descriptor)?;
        let Kind::File(OpenFile { inode: id, .. }) = self.objects[&id].kind else {
            return Err(Errno::EINVAL.into());
        };
        let is_directory = self.volume.inode(id).is_directory;
        self.count(caller, if is_directory { NAME_CHANGE } else { &[Trigger::Disk] })?;
        self.volume.sync(id);
        Ok(0)
    }

    pub(super) fn truncate(&mut self, caller: Caller, descriptor: u64, len: u64) -> Return {
        self.resolve(caller, descriptor)?;
        let id = self.writable_inode(caller, descriptor).map_err(|_| Errno::EINVAL)?;
        check_length(len)?;
        self.volume.truncate(id, len);
        Ok(0)
    }

    pub(super) fn truncate_path(&mut self, caller: Caller, at: At, len: u64) -> Return {
        let id = self.find(caller, at)?;
        if self.volume.is_directory(id) {
            return Err(Errno::EISDIR.into());
        }
        check_length(len)?;
        self.volume.truncate(id, len);
        Ok(0)
    }

    pub(super) fn allocate(
        &mut self,
        caller: Caller,
        descriptor: u64,
        mode: i32,
        range: Range<u64>,
    ) -> Return {
        if range.is_empty() {
            return Err(Errno::EINVAL.into());
        }
        let id = self.writable_inode(caller, descriptor)?;
        check_length(range.end)?;
        let len = self.volume.inode(id).bytes.len();
        if mode & libc::FALLOC_FL_PUNCH_HOLE != 0 {
            let zeros = vec![0; range.end.min(len).saturating_sub(range.start) as usize];
            self.volume.inode(id).bytes.write(range.start.min(len), &zeros);
            self.volume.deallocate(id, range);
        } else if self.volume.allocate(id, range.clone()) < range.end {
            return Err(Errno::ENOSPC.into());
        } else if mode & libc::FALLOC_FL_KEEP_SIZE == 0 && range.end > len {
            self.volume.truncate(id, range.end);
        }
        Ok(0)
    }

    /// Takes or releases a lock of the whole file. `family` is an index into [`OpenFile::locks`].
    pub(super) fn lock(&mut self, caller: Caller, descriptor: u64, family: usize, operation: i32) -> Return {
        let id = self.resolve(caller, descriptor)?;
        // The locks of other objects exclude nobody.
        let Kind::File(file) = &mut self.object(id).kind else { return Ok(0) };
        let inode = file.inode;
        if std::mem::take(&mut file.locks[family]) != 0 {
            self.wake(|wait| wait == Wait::Lock);
        }
        let kind = operation & !libc::LOCK_NB;
        if kind == libc::LOCK_UN {
            return Ok(0);
        }
        let conflicts = |object: &Object| match &object.kind {
            Kind::File(other) if other.inode == inode && other.locks[family] != 0 => {
                (other.locks[family] | kind) & libc::LOCK_EX != 0
            }
            _ => false,
        };
        if self.objects.values().any(conflicts) {
            return Err(if operation == kind { Outcome::Blocked(Wait::Lock) } else { Errno::EAGAIN.into() });
        }
        self.file(caller, descriptor)?.locks[family] = kind;
        Ok(0)
    }

    pub(super) fn stat(&mut self, caller: Caller, at: At, follows: bool) -> Return<[u64; 18]> {
        let mut stat = [0; 18];
        match self.locate(caller, at, follows)? {
            Place::Volume(start, path) => {
                let id = self.volume.find(start, &path)?;
                let links = self.volume.links(id);
                let inode = self.volume.inode(id);
                let mode =
                    inode.mode | u64::from(if inode.is_directory { libc::S_IFDIR } else { libc::S_IFREG });
                let sectors = inode.blocks * (BLOCK / SECTOR);
                stat[..9].copy_from_slice(&[1, id, links, mode, 0, 0, inode.bytes.len(), BLOCK, sectors]);
            }
            Place::Host(path) => stat = host_files::describe(&path, &std::fs::symlink_metadata(&path)?),
            Place::Device(_) => stat[3] = libc::S_IFCHR.into(),
            Place::Object(id) => match &self.objects[&id].kind {
                Kind::Host(host) => stat = host_files::describe(&host.path, &host.file.metadata()?),
                Kind::Null | Kind::Random => stat[3] = libc::S_IFCHR.into(),
                Kind::Socket(_) | Kind::OtherSocket(_) => stat[3] = libc::S_IFSOCK.into(),
                _ => stat[3] = libc::S_IFIFO.into(),
            },
        }
        Ok(stat)
    }

    pub(super) fn statfs(&self) -> [u64; 15] {
        let (blocks, free, inodes) = (self.volume.capacity / BLOCK, self.volume.free() / BLOCK, 1 << 20);
        [
            libc::EXT4_SUPER_MAGIC as u64,
            BLOCK,
            blocks,
            free,
            free,
            inodes,
            inodes,
            0,
            255,
            BLOCK,
            0,
            0,
            0,
            0,
            0,
        ]
    }

    pub(super) fn set_mode(&mut self, caller: Caller, at: At, mode: u64) -> Return {
        let id = self.find(caller, at)?;
        self.volume.inode(id).mode = mode & 0o7777;
        Ok(0)
    }
}

fn check_length(len: u64) -> Result<(), Errno> {
    if len > FILE_BYTES_MAX { Err(Errno::EFBIG) } else { Ok(()) }
}

/// Returns whether a call of `open` with these flags can change nothing.
fn only_reads(flags: i32) -> bool {
    flags & (libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC) == libc::O_RDONLY
}
