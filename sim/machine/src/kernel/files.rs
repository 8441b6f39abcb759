//! The calls on files and directories. The working directory is the root, and there are no symbolic links.

use std::ops::Range;

use cairn_core::disk::{BLOCK, SECTOR};
use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Kind, OpenFile, Outcome, Return, Trigger};
use crate::tracee::Call;
use crate::volume::{EMPTY, Name, ROOT};
use crate::world;

/// A directory's descriptor, and the address of a path that may be relative to it. The address 0 is an empty path.
type At = (u64, u64);

const NAME_CHANGE: &[Trigger] = &[Trigger::Disk, Trigger::Name];
/// Mapped files lie at multiples of [`MAPPING_BYTES`] above this address, which no allocator uses.
const MAPPINGS: u64 = 0x2000_0000_0000;
const MAPPING_BYTES: u64 = 1 << 36;

impl Kernel {
    pub(super) fn file(&mut self, caller: Caller, descriptor: u64) -> Return<&mut OpenFile> {
        match &mut self.object(self.resolve(caller, descriptor)?).kind {
            Kind::File(file) => Ok(file),
            _ => Err(Errno::EINVAL.into()),
        }
    }

    fn writable_inode(&mut self, caller: Caller, descriptor: u64) -> Return {
        if self.objects[&self.resolve(caller, descriptor)?].flags & libc::O_ACCMODE == libc::O_RDONLY {
            return Err(Errno::EBADF.into());
        }
        Ok(self.file(caller, descriptor)?.inode)
    }

    fn path(&mut self, caller: Caller, (directory, path): At) -> Return<(u64, String)> {
        let start =
            if directory as i32 == libc::AT_FDCWD { ROOT } else { self.file(caller, directory)?.inode };
        let path = if path == 0 { String::new() } else { caller.memory.string(path)? };
        // Without this device, AWS-LC collects entropy from the time stamp counter, which takes seconds here.
        Ok(if path == "/dev/sysgenid" { (EMPTY, String::new()) } else { (start, path) })
    }

    pub(super) fn find(&mut self, caller: Caller, at: At) -> Return {
        let (start, path) = self.path(caller, at)?;
        Ok(self.volume.find(start, &path)?)
    }

    pub(super) fn name(&mut self, caller: Caller, at: At) -> Return<Name> {
        let (start, path) = self.path(caller, at)?;
        Ok(self.volume.name(start, &path)?)
    }

    pub(super) fn open(&mut self, caller: Caller, at: At, flags: i32, mode: u64) -> Return {
        let (start, path) = self.path(caller, at)?;
        let has = |flag: i32| flags & flag == flag;
        let is_writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let text = |text: String| Kind::Pipe { unread: text.into_bytes().into(), peer: None };
        let kind = match path.as_str() {
            _ if path.contains(".so.") && !is_writable || path.ends_with(".profraw") => {
                return Err(Outcome::Host);
            }
            _ if has(libc::O_TMPFILE) => return Err(Errno::EOPNOTSUPP.into()),
            "/dev/urandom" => Kind::Random,
            "/proc/sys/kernel/random/boot_id" => text(format!("{:016x}\n", self.boot_id)),
            "/proc/self/auxv" => return Err(Outcome::Host),
            _ => {
                let id = match self.volume.find(start, &path) {
                    Ok(_) if has(libc::O_CREAT | libc::O_EXCL) => Err(Errno::EEXIST),
                    Err(Errno::ENOENT) if has(libc::O_CREAT) => {
                        self.count(caller, NAME_CHANGE)?;
                        self.volume.create(self.volume.name(start, &path)?, false, mode)
                    }
                    found => found,
                }?;
                match self.volume.inode(id).is_directory {
                    true if is_writable => return Err(Errno::EISDIR.into()),
                    false if has(libc::O_DIRECTORY) => return Err(Errno::ENOTDIR.into()),
                    false if has(libc::O_TRUNC) => self.volume.truncate(id, 0),
                    _ => {}
                }
                self.volume.inode(id).opens += 1;
                Kind::File(OpenFile { inode: id, ..OpenFile::default() })
            }
        };
        Ok(self.open_object(caller, kind, flags))
    }

    pub(super) fn read_at(
        &mut self,
        caller: Caller,
        descriptor: u64,
        offset: u64,
        len: u64,
    ) -> Return<Vec<u8>> {
        let id = self.file(caller, descriptor)?.inode;
        let inode = self.volume.inode(id);
        if inode.is_directory {
            return Err(Errno::EISDIR.into());
        }
        let mut bytes = vec![0; len.min(inode.bytes.len().saturating_sub(offset)) as usize];
        inode.bytes.read(offset, &mut bytes).map_err(|_| Errno::EIO)?;
        Ok(bytes)
    }

    pub(super) fn write_at(&mut self, caller: Caller, descriptor: u64, offset: u64, bytes: &[u8]) -> Return {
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
        for (_, address) in self.process(caller.process).mappings.iter().filter(|(inode, _)| *inode == id) {
            // The mapping may be shorter, or gone.
            let _ = caller.memory.write(address + offset, bytes);
        }
        Ok(len)
    }

    /// Maps a file for reading, as a copy that the process's own writes keep current.
    pub(super) fn map(&mut self, caller: Caller, call: &Call, descriptor: u64, len: u64) -> Return {
        let (id, contents) =
            (self.file(caller, descriptor)?.inode, self.read_at(caller, descriptor, 0, len)?);
        let mappings = &mut self.process(caller.process).mappings;
        let address = MAPPINGS + MAPPING_BYTES * mappings.len() as u64;
        mappings.push((id, address));
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED | libc::MAP_NORESERVE;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        call.substitute(libc::SYS_mmap, [address, len, protection as u64, flags as u64, u64::MAX, 0]);
        caller.copy_out(address, &contents).and(Ok(address))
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
        let id = self.file(caller, descriptor)?.inode;
        let is_directory = self.volume.inode(id).is_directory;
        self.count(caller, if is_directory { NAME_CHANGE } else { &[Trigger::Disk] })?;
        self.volume.sync(id);
        Ok(0)
    }

    pub(super) fn truncate(&mut self, caller: Caller, descriptor: u64, len: u64) -> Return {
        let id = self.writable_inode(caller, descriptor)?;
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
        let id = self.writable_inode(caller, descriptor)?;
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

    /// Takes or releases a lock of the whole file, and never waits. `family` is an index into [`OpenFile::locks`].
    pub(super) fn lock(&mut self, caller: Caller, descriptor: u64, family: usize, kind: i32) -> Return {
        let file = self.file(caller, descriptor)?;
        file.locks[family] = 0;
        let inode = file.inode;
        if kind != libc::LOCK_UN {
            let conflicts = |held: i32| held != 0 && (held | kind) & libc::LOCK_EX != 0;
            let mut kinds = self.objects.values().map(|object| &object.kind);
            if kinds.any(|kind| matches!(kind, Kind::File(other) if other.inode == inode && conflicts(other.locks[family]))) {
                return Err(Errno::EAGAIN.into());
            }
            self.file(caller, descriptor)?.locks[family] = kind;
        }
        Ok(0)
    }

    /// Returns all entries of a directory at the first call, in a random order, as `linux_dirent64` records.
    pub(super) fn list(&mut self, caller: Caller, descriptor: u64) -> Return<Vec<u8>> {
        let file = self.file(caller, descriptor)?;
        let (directory, mut records) = (file.inode, Vec::new());
        if std::mem::replace(&mut file.offset, 1) == 0 {
            for (name, id) in self.volume.entries(directory) {
                let len = (20 + name.len()).next_multiple_of(8);
                let header =
                    [&id.to_le_bytes()[..], &[0; 8], &(len as u16).to_le_bytes(), &[libc::DT_UNKNOWN]];
                let mut record = [&header.concat(), name.as_bytes()].concat();
                record.resize(len, 0);
                records.insert(self.rng.below(records.len() as u64 + 1) as usize, record);
            }
        }
        Ok(records.concat())
    }

    pub(super) fn stat(&mut self, caller: Caller, at: At) -> Return<[u64; 18]> {
        let mut stat = [0; 18];
        match self.find(caller, at) {
            // The descriptor is not a file.
            Err(Outcome::Failed(Errno::EINVAL)) => stat[3] = libc::S_IFIFO.into(),
            Err(outcome) => return Err(outcome),
            Ok(id) => {
                let (links, inode) = (self.volume.links(id), self.volume.inode(id));
                let mode =
                    inode.mode | u64::from(if inode.is_directory { libc::S_IFDIR } else { libc::S_IFREG });
                let sectors = inode.blocks * (BLOCK / SECTOR);
                stat[..9].copy_from_slice(&[1, id, links, mode, 0, 0, inode.bytes.len(), BLOCK, sectors]);
            }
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

    pub(super) fn make_directory(&mut self, caller: Caller, at: At, mode: u64) -> Return {
        let name = self.name(caller, at)?;
        self.volume.create(name, true, mode)?;
        self.count(caller, NAME_CHANGE)
    }

    pub(super) fn unlink(&mut self, caller: Caller, at: At, is_directory: bool) -> Return {
        let name = self.name(caller, at)?;
        self.volume.check_removable(self.volume.get(&name).ok_or(Errno::ENOENT)?, is_directory)?;
        self.change_names(caller, vec![(name, None)])
    }

    pub(super) fn link(&mut self, caller: Caller, from: At, to: At) -> Return {
        let (id, name) = (self.find(caller, from)?, self.name(caller, to)?);
        if self.volume.get(&name).is_some() {
            return Err(Errno::EEXIST.into());
        }
        self.change_names(caller, vec![(name, Some(id))])
    }

    pub(super) fn rename(&mut self, caller: Caller, from: At, to: At, flags: u32) -> Return {
        let (from, to) = (self.name(caller, from)?, self.name(caller, to)?);
        let moved = self.volume.get(&from).ok_or(Errno::ENOENT)?;
        let is_directory = self.volume.inode(moved).is_directory;
        let left = match (flags, self.volume.get(&to)) {
            (libc::RENAME_EXCHANGE, other) => Some(other.ok_or(Errno::ENOENT)?),
            (_, None) => None,
            (libc::RENAME_NOREPLACE, Some(_)) => return Err(Errno::EEXIST.into()),
            (_, Some(same)) if same == moved => return Ok(0),
            (_, Some(replaced)) => self.volume.check_removable(replaced, is_directory).and(Ok(None))?,
        };
        self.change_names(caller, vec![(from, left), (to, Some(moved))])
    }

    fn change_names(&mut self, caller: Caller, change: Vec<(Name, Option<u64>)>) -> Return {
        self.count(caller, NAME_CHANGE).inspect(|_| self.volume.change(change))
    }
}
