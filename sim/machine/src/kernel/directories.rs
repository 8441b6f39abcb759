//! The calls that list directories and change names. They check for errors in the same order as Linux.

use std::collections::BTreeMap;

use cairn_core::rng::Rng;
use nix::errno::Errno;
use nix::libc;

use super::host_files::inode_number;
use super::paths::At;
use super::{Caller, Kernel, NAME_CHANGE, Return};
use crate::volume::{Name, is_ordinary};

/// The size of a `linux_dirent64` without its name.
const RECORD_HEADER_BYTES: usize = 19;

impl Kernel {
    /// Returns the next `linux_dirent64` records that fit into `capacity` bytes. The offset counts records.
    pub(super) fn list(&mut self, caller: Caller, descriptor: u64, capacity: usize) -> Return<Vec<u8>> {
        let file = self.file(caller, descriptor)?;
        if file.offset == 0 {
            let directory = file.inode;
            self.file(caller, descriptor)?.listing = self.records(directory)?;
        }
        let file = self.file(caller, descriptor)?;
        let mut bytes = Vec::new();
        while let Some(record) = file.listing.get(file.offset as usize) {
            if bytes.len() + record.len() > capacity {
                return if bytes.is_empty() { Err(Errno::EINVAL.into()) } else { Ok(bytes) };
            }
            bytes.extend(record);
            file.offset += 1;
        }
        Ok(bytes)
    }

    /// Returns the entries of a directory in a random order.
    fn records(&mut self, directory: u64) -> Return<Vec<Vec<u8>>> {
        let path = self.volume.path_of(directory)?;
        let mut by_name = BTreeMap::new();
        for (name, mode) in self.host.iter().flat_map(|host| host.entries(&path)) {
            let id = inode_number(&format!("{path}/{name}"));
            by_name.insert(name, (id, (mode >> 12) as u8));
        }
        let dots = [(".", directory), ("..", self.volume.find(directory, "..")?)];
        for (name, id) in self.volume.entries(directory).chain(dots) {
            let kind = if self.volume.is_directory(id) { libc::DT_DIR } else { libc::DT_REG };
            by_name.insert(name.to_owned(), (id, kind));
        }
        let mut entries = Vec::from_iter(by_name);
        // One draw for any number of entries, so that an unrelated new file on the host does not change the run.
        let mut order = Rng::new(self.rng.next_u64());
        for last in 1..entries.len() {
            entries.swap(last, order.below(last as u64 + 1) as usize);
        }
        let mut records = Vec::new();
        for (next_offset, (name, (id, kind))) in (1_u64..).zip(entries) {
            let len = (RECORD_HEADER_BYTES + name.len() + 1).next_multiple_of(8);
            let mut record = [id.to_le_bytes(), next_offset.to_le_bytes()].concat();
            record.extend((len as u16).to_le_bytes());
            record.push(kind);
            record.extend(name.bytes());
            record.resize(len, 0);
            records.push(record);
        }
        Ok(records)
    }

    pub(super) fn make_directory(&mut self, caller: Caller, at: At, mode: u64) -> Return {
        let (name, _) = self.new_name(caller, at)?;
        self.volume.create(name, true, mode)?;
        self.count(caller, NAME_CHANGE)
    }

    pub(super) fn unlink(&mut self, caller: Caller, at: At, is_directory: bool) -> Return {
        let (name, has_slash) = self.name(caller, at)?;
        if !is_ordinary(&name) {
            let error = match name.1.as_str() {
                _ if !is_directory => Errno::EISDIR,
                "." => Errno::EINVAL,
                ".." => Errno::ENOTEMPTY,
                _ => Errno::EBUSY,
            };
            return Err(error.into());
        }
        let id = self.volume.look_up(&name)?.ok_or(Errno::ENOENT)?;
        if has_slash && !self.volume.is_directory(id) {
            return Err(Errno::ENOTDIR.into());
        }
        self.volume.check_removable(id, is_directory)?;
        self.change_names(caller, vec![(name, None)])
    }

    pub(super) fn link(&mut self, caller: Caller, from: At, to: At) -> Return {
        let id = self.find(caller, from)?;
        let (name, has_slash) = self.new_name(caller, to)?;
        if has_slash {
            return Err(Errno::ENOENT.into());
        }
        if self.volume.is_directory(id) {
            return Err(Errno::EPERM.into());
        }
        self.change_names(caller, vec![(name, Some(id))])
    }

    pub(super) fn rename(&mut self, caller: Caller, from: At, to: At, flags: u32) -> Return {
        if ![0, libc::RENAME_EXCHANGE, libc::RENAME_NOREPLACE].contains(&flags) {
            return Err(self.refuse(format!("renameat2 with the flags {flags}"), Errno::EINVAL));
        }
        let exchanges = flags == libc::RENAME_EXCHANGE;
        let keeps_target = flags == libc::RENAME_NOREPLACE;
        let (from, from_has_slash) = self.name(caller, from)?;
        let (to, to_has_slash) = self.name(caller, to)?;
        let volume = &self.volume;
        let fail_if = |holds: bool, error: Errno| if holds { Err(error) } else { Ok(()) };
        fail_if(!is_ordinary(&from), Errno::EBUSY)?;
        fail_if(!is_ordinary(&to), if keeps_target { Errno::EEXIST } else { Errno::EBUSY })?;
        let moved = volume.look_up(&from)?.ok_or(Errno::ENOENT)?;
        let target = volume.look_up(&to)?;
        fail_if(keeps_target && target.is_some(), Errno::EEXIST)?;
        // The inode that gets the old name, if any.
        let left = if exchanges { Some(target.ok_or(Errno::ENOENT)?) } else { None };
        fail_if(to_has_slash && !volume.is_directory(left.unwrap_or(moved)), Errno::ENOTDIR)?;
        fail_if(from_has_slash && !volume.is_directory(moved), Errno::ENOTDIR)?;
        fail_if(volume.is_within(to.0, moved), Errno::EINVAL)?;
        if let Some(target) = target {
            fail_if(
                volume.is_within(from.0, target),
                if exchanges { Errno::EINVAL } else { Errno::ENOTEMPTY },
            )?;
            if target == moved {
                return Ok(0);
            }
            if !exchanges {
                volume.check_removable(target, volume.is_directory(moved))?;
            }
        }
        // A process may move aside what a killed process has left, so only its own writes count.
        if volume.has_unsynced_writes(moved, caller.process) {
            let path = format!("{}/{}", volume.path_of(to.0).unwrap_or_default(), to.1);
            let program = self.process(caller.process).program.path.clone();
            self.unsynced_renames.entry(program).or_default().insert(path);
        }
        self.change_names(caller, vec![(from, left), (to, Some(moved))])
    }

    fn change_names(&mut self, caller: Caller, change: Vec<(Name, Option<u64>)>) -> Return {
        self.count(caller, NAME_CHANGE).inspect(|_| self.volume.change(change))
    }
}
