//! The calls that list directories and change names.

use std::collections::BTreeMap;

use nix::errno::Errno;
use nix::libc;

use super::host_files::inode_number;
use super::paths::At;
use super::{Caller, Kernel, NAME_CHANGE, Outcome, Return};
use crate::volume::Name;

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
        for last in 1..entries.len() {
            entries.swap(last, self.rng.below(last as u64 + 1) as usize);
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
        let name = self.new_name(caller, at)?;
        self.volume.create(name, true, mode)?;
        self.count(caller, NAME_CHANGE)
    }

    pub(super) fn unlink(&mut self, caller: Caller, at: At, is_directory: bool) -> Return {
        let name = self.name(caller, at)?;
        self.volume.check_removable(self.volume.get(&name).ok_or(Errno::ENOENT)?, is_directory)?;
        self.change_names(caller, vec![(name, None)])
    }

    pub(super) fn link(&mut self, caller: Caller, from: At, to: At) -> Return {
        let id = self.find(caller, from)?;
        let name = self.new_name(caller, to)?;
        self.change_names(caller, vec![(name, Some(id))])
    }

    pub(super) fn rename(&mut self, caller: Caller, from: At, to: At, flags: u32) -> Return {
        if ![0, libc::RENAME_EXCHANGE, libc::RENAME_NOREPLACE].contains(&flags) {
            return Err(Outcome::Unsupported(format!("renameat2 with the flags {flags}")));
        }
        let from = self.name(caller, from)?;
        let to = self.name(caller, to)?;
        let moved = self.volume.get(&from).ok_or(Errno::ENOENT)?;
        let is_directory = self.volume.is_directory(moved);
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
