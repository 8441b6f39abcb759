//! A file system with directories, sparse files and a capacity. The files are those of the core's simulated disk.
//!
//! **Invariant:** a change of names is durable once one of its directories is synced. A power loss keeps any subset of the
//! other changes, but the changes of one name stay in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cairn_core::disk::BLOCK;
use cairn_core::rng::Rng;
use cairn_sim::disk::FileBytes;
use cairn_sim::fault::Fault;
use nix::errno::Errno;

pub(crate) const ROOT: u64 = 1;
/// An empty file without a name.
pub(crate) const EMPTY: u64 = 0;
const NAME_BYTES_MAX: usize = 255;

/// A directory's inode, and a name in it.
pub(crate) type Name = (u64, String);
/// Gives names an inode or removes them, atomically.
type Change = Vec<(Name, Option<u64>)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Inode {
    pub(crate) is_directory: bool,
    pub(crate) mode: u64,
    pub(crate) bytes: FileBytes,
    /// The number of open descriptions.
    pub(crate) opens: u64,
    /// The number of allocated blocks.
    pub(crate) blocks: u64,
    /// The process that has last written to the file, until the file is synced.
    pub(crate) unsynced_writer: Option<u64>,
    allocated: Vec<bool>,
    is_damaged: bool,
    damaged_blocks: u64,
    syncs: Syncs,
    synced_len: u64,
}

/// The syncs of some files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Syncs {
    /// Their number.
    pub count: u64,
    /// The most bytes by which a file has grown between two syncs.
    pub bytes_max: u64,
}

/// A machine's only volume. A clone is a cheap, independent copy. Paths are absolute.
#[derive(Clone, Debug)]
pub struct Volume {
    /// The size in bytes.
    pub capacity: u64,
    /// The bytes that other programs occupy.
    pub occupied: u64,
    inodes: BTreeMap<u64, Inode>,
    last_inode: u64,
    names: BTreeMap<Name, u64>,
    durable: BTreeMap<Name, u64>,
    unsynced: Vec<Change>,
}

/// The operations of faults and operators, which are durable at once.
impl Volume {
    /// Returns an empty volume.
    pub fn new(capacity: u64) -> Self {
        let root = Inode { is_directory: true, mode: 0o755, ..Inode::default() };
        let inodes = BTreeMap::from([(EMPTY, Inode::default()), (ROOT, root)]);
        let (names, durable, unsynced) = Default::default();
        Self { capacity, occupied: 0, inodes, last_inode: ROOT, names, durable, unsynced }
    }

    /// Returns the free bytes.
    pub fn free(&self) -> u64 {
        let named: BTreeSet<&u64> = self.names.values().collect();
        let live = self.inodes.iter().filter(|(id, inode)| inode.opens > 0 || named.contains(id));
        self.capacity.saturating_sub(self.occupied + BLOCK * live.map(|(_, inode)| inode.blocks).sum::<u64>())
    }

    /// Returns the paths of the files at or below `path`.
    pub fn files(&self, path: &str) -> Vec<String> {
        match self.find(ROOT, path) {
            Ok(id) if self.inodes[&id].is_directory => {
                self.entries(id).flat_map(|(name, _)| self.files(&format!("{path}/{name}"))).collect()
            }
            found => found.iter().map(|_| path.to_owned()).collect(),
        }
    }

    /// Creates a small file in an existing directory. The file takes no space.
    pub fn write(&mut self, path: &str, contents: &[u8]) {
        let id = self.add(Inode { mode: 0o600, ..Inode::default() });
        self.inode(id).bytes.write(0, contents);
        self.sync(id);
        self.change_durably(self.name(ROOT, path).expect("the directory exists"), Some(id));
    }

    /// Returns the paths and the checksums of all files.
    pub fn digest(&self) -> Vec<(String, u32)> {
        self.files("").into_iter().map(|path| (path.clone(), crc32fast::hash(&self.read(&path)))).collect()
    }

    /// Overwrites adjacent blocks of a file with zeros. `choose` gets the number of blocks, and returns the first one.
    pub fn zero_blocks(&mut self, path: &str, count: u64, choose: impl FnOnce(u64) -> u64) {
        let Ok(id) = self.find(ROOT, path) else { return };
        let bytes = &mut self.inode(id).bytes;
        bytes.write(BLOCK * choose(bytes.len() / BLOCK), &vec![0; (count * BLOCK) as usize]);
        bytes.sync();
    }

    /// Returns the bytes that a file occupies, or 0 if it does not exist.
    pub fn allocated(&self, path: &str) -> u64 {
        self.find(ROOT, path).map_or(0, |id| BLOCK * self.inodes[&id].blocks)
    }

    /// Returns whether a process has the file open.
    pub fn is_open(&self, path: &str) -> bool {
        self.find(ROOT, path).is_ok_and(|id| self.inodes[&id].opens > 0)
    }

    /// Returns the syncs of the files at or below `path`.
    pub fn syncs(&self, path: &str) -> Syncs {
        let files = self.files(path).into_iter().flat_map(|path| self.find(ROOT, &path));
        files.map(|id| self.inodes[&id].syncs).fold(Syncs::default(), |sum, syncs| Syncs {
            count: sum.count + syncs.count,
            bytes_max: sum.bytes_max.max(syncs.bytes_max),
        })
    }

    /// Returns a file's contents, or nothing if it does not exist.
    pub fn read(&self, path: &str) -> Vec<u8> {
        self.inodes[&self.find(ROOT, path).unwrap_or(EMPTY)].bytes.cached()
    }

    /// Syncs a file, if it exists.
    pub fn sync_file(&mut self, path: &str) {
        self.find(ROOT, path).into_iter().for_each(|id| self.sync(id));
    }

    /// Removes a file or a directory tree, if it exists.
    pub fn remove(&mut self, path: &str) {
        if let Ok(name) = self.name(ROOT, path) {
            self.change_durably(name, None);
        }
    }

    /// Replaces `to` with a copy of a file or a directory tree. Returns false if that source or the parent of `to` is missing.
    pub fn copy(&mut self, source: &Self, from: &str, to: &str) -> bool {
        let (Ok(id), Ok(name)) = (source.find(ROOT, from), self.name(ROOT, to)) else { return false };
        let copy = self.add(Inode { opens: 0, unsynced_writer: None, ..source.inodes[&id].clone() });
        self.inode(copy).bytes.sync();
        self.change_durably(name, Some(copy));
        source
            .entries(id)
            .all(|(name, _)| self.copy(source, &format!("{from}/{name}"), &format!("{to}/{name}")))
    }

    /// Damages a file's contents. Returns a description, or `None` if nothing has changed.
    pub fn damage(&mut self, path: &str, fault: Fault, rng: &mut Rng) -> Option<String> {
        let inode = self.inode(self.find(ROOT, path).ok()?);
        let before = inode.bytes.clone();
        let description = inode.bytes.inject(fault, rng)?;
        let read = |bytes: &FileBytes, block: u64| {
            let mut contents = [0; BLOCK as usize];
            bytes.read(block * BLOCK, &mut contents).ok().map(|_| contents)
        };
        let blocks = 0..before.len().div_ceil(BLOCK);
        let changed = blocks.filter(|block| read(&before, *block) != read(&inode.bytes, *block));
        inode.damaged_blocks += changed.count() as u64;
        inode.is_damaged = true;
        Some(description)
    }

    /// Returns how many of a file's blocks [`Volume::damage`] has ever changed, cut off or made unreadable.
    pub fn damaged_blocks(&self, path: &str) -> u64 {
        self.find(ROOT, path).map_or(0, |id| self.inodes[&id].damaged_blocks)
    }

    /// Returns whether [`Volume::damage`] has ever changed the file.
    pub fn is_damaged(&self, path: &str) -> bool {
        self.find(ROOT, path).is_ok_and(|id| self.inodes[&id].is_damaged)
    }

    fn change_durably(&mut self, name: Name, id: Option<u64>) {
        self.change(vec![(name.clone(), id)]);
        self.commit(|other| *other == name);
    }
}

/// The operations of system calls.
impl Volume {
    pub(crate) fn inode(&mut self, id: u64) -> &mut Inode {
        self.inodes.get_mut(&id).expect("an inode exists while it is named or open")
    }

    pub(crate) fn is_directory(&self, id: u64) -> bool {
        self.inodes[&id].is_directory
    }

    /// Returns the path of a directory. The root's path is empty.
    pub(crate) fn path_of(&self, directory: u64) -> Result<String, Errno> {
        if !self.is_directory(directory) {
            return Err(Errno::ENOTDIR);
        }
        if directory == ROOT {
            return Ok(String::new());
        }
        let (parent, name) = self.name_of(directory).ok_or(Errno::ENOENT)?;
        Ok(format!("{}/{name}", self.path_of(*parent)?))
    }

    /// Creates a directory that stands for one of the host, and therefore survives a power loss.
    pub(crate) fn mirror_directory(&mut self, path: &str) -> Result<(), Errno> {
        let name = self.name(ROOT, path)?;
        let id = self.add(Inode { is_directory: true, mode: 0o755, ..Inode::default() });
        self.names.insert(name.clone(), id);
        self.durable.insert(name, id);
        Ok(())
    }

    /// Returns the inode of a path, which may be relative to `directory`.
    pub(crate) fn find(&self, directory: u64, path: &str) -> Result<u64, Errno> {
        let start = if path.starts_with('/') { ROOT } else { directory };
        let found = path.split('/').try_fold(start, |id, part| match part {
            "" => Ok(id),
            _ if !self.is_directory(id) => Err(Errno::ENOTDIR),
            "." => Ok(id),
            ".." => Ok(self.name_of(id).map_or(ROOT, |name| name.0)),
            _ => self.look_up(&(id, part.to_owned()))?.ok_or(Errno::ENOENT),
        })?;
        if path.ends_with('/') && !self.is_directory(found) { Err(Errno::ENOTDIR) } else { Ok(found) }
    }

    /// Splits a path into its directory, which must exist, and its last component, which may be empty or dots.
    pub(crate) fn split(&self, directory: u64, path: &str) -> Result<Name, Errno> {
        let path = path.trim_end_matches('/');
        let (parent, last) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        Ok((self.find(directory, &format!("{parent}."))?, last.to_owned()))
    }

    fn name(&self, directory: u64, path: &str) -> Result<Name, Errno> {
        let name = self.split(directory, path)?;
        if is_ordinary(&name) { Ok(name) } else { Err(Errno::EEXIST) }
    }

    /// Returns a name's inode, or `None` if the name is free. A name that cannot be created is an error.
    pub(crate) fn look_up(&self, name: &Name) -> Result<Option<u64>, Errno> {
        match self.get(name) {
            None if self.links(name.0) == 0 => Err(Errno::ENOENT),
            None if name.1.len() > NAME_BYTES_MAX => Err(Errno::ENAMETOOLONG),
            found => Ok(found),
        }
    }

    /// Returns whether `directory` is `ancestor` or lies below it.
    pub(crate) fn is_within(&self, directory: u64, ancestor: u64) -> bool {
        directory == ancestor || self.name_of(directory).is_some_and(|name| self.is_within(name.0, ancestor))
    }

    /// Returns whether a process has written to a file, or to any file below a directory, since that file's last sync.
    pub(crate) fn has_unsynced_writes(&self, id: u64, process: u64) -> bool {
        self.inodes[&id].unsynced_writer == Some(process)
            || self.entries(id).any(|(_, child)| self.has_unsynced_writes(child, process))
    }

    fn get(&self, name: &Name) -> Option<u64> {
        self.names.get(name).copied()
    }

    fn name_of(&self, id: u64) -> Option<&Name> {
        self.names.iter().find(|(_, other)| **other == id).map(|(name, _)| name)
    }

    pub(crate) fn links(&self, id: u64) -> u64 {
        if id == ROOT { 1 } else { self.names.values().filter(|other| **other == id).count() as u64 }
    }

    pub(crate) fn entries(&self, directory: u64) -> impl Iterator<Item = (&str, u64)> {
        let range = (directory, String::new())..(directory + 1, String::new());
        self.names.range(range).map(|((_, name), id)| (name.as_str(), *id))
    }

    pub(crate) fn create(&mut self, name: Name, is_directory: bool, mode: u64) -> Result<u64, Errno> {
        if self.look_up(&name)?.is_some() {
            return Err(Errno::EEXIST);
        }
        let id = self.add(Inode { is_directory, mode: mode & 0o755, ..Inode::default() });
        self.change(vec![(name, Some(id))]);
        Ok(id)
    }

    fn add(&mut self, inode: Inode) -> u64 {
        self.last_inode += 1;
        self.inodes.insert(self.last_inode, inode);
        self.last_inode
    }

    /// Checks that an inode may lose its name to a removal or a rename that expects a directory, or a file.
    pub(crate) fn check_removable(&self, id: u64, expects_directory: bool) -> Result<(), Errno> {
        match (self.inodes[&id].is_directory, expects_directory) {
            (true, false) => Err(Errno::EISDIR),
            (false, true) => Err(Errno::ENOTDIR),
            _ => self.entries(id).next().map_or(Ok(()), |_| Err(Errno::ENOTEMPTY)),
        }
    }

    pub(crate) fn change(&mut self, change: Change) {
        apply(&change, &mut self.names);
        self.unsynced.push(change);
    }

    /// Allocates the blocks of a range in order, until the volume is full. Returns the end of the allocated part.
    pub(crate) fn allocate(&mut self, id: u64, bytes: Range<u64>) -> u64 {
        let mut free = None;
        let allocated = &mut self.inode(id).allocated;
        allocated.resize(allocated.len().max(bytes.end.div_ceil(BLOCK) as usize), false);
        for block in bytes.start / BLOCK..bytes.end.div_ceil(BLOCK) {
            if !self.inode(id).allocated[block as usize] {
                free = free.unwrap_or_else(|| self.free()).checked_sub(BLOCK);
                if free.is_none() {
                    return bytes.start.max(block * BLOCK);
                }
                let inode = self.inode(id);
                (inode.allocated[block as usize], inode.blocks) = (true, inode.blocks + 1);
            }
        }
        bytes.end
    }

    /// Frees the blocks that lie wholly within a range.
    pub(crate) fn deallocate(&mut self, id: u64, bytes: Range<u64>) {
        let Inode { allocated, blocks, .. } = self.inode(id);
        let within = allocated
            .iter_mut()
            .take((bytes.end / BLOCK) as usize)
            .skip(bytes.start.div_ceil(BLOCK) as usize);
        within.for_each(|block| *blocks -= u64::from(std::mem::take(block)));
    }

    pub(crate) fn truncate(&mut self, id: u64, len: u64) {
        if len <= self.inode(id).bytes.len() {
            self.deallocate(id, len..u64::MAX);
        }
        self.inode(id).bytes.set_len(len);
    }

    pub(crate) fn sync(&mut self, id: u64) {
        if self.inode(id).is_directory {
            self.commit(|name| name.0 == id);
        } else {
            let Inode { bytes, syncs, synced_len, unsynced_writer, .. } = self.inode(id);
            *unsynced_writer = None;
            let growth = bytes.len().saturating_sub(std::mem::replace(synced_len, bytes.len()));
            *syncs = Syncs { count: syncs.count + 1, bytes_max: syncs.bytes_max.max(growth) };
            bytes.sync();
        }
    }

    /// Makes the changes of the selected names durable, with the earlier changes that they depend on.
    fn commit(&mut self, is_selected: impl Fn(&Name) -> bool) {
        let mut needed = BTreeSet::new();
        let (synced, unsynced): (Vec<_>, Vec<_>) = self.unsynced.drain(..).rev().partition(|change| {
            let is_synced = change.iter().any(|(name, _)| is_selected(name) || needed.contains(name));
            needed.extend(change.iter().filter(|_| is_synced).map(|(name, _)| name.clone()));
            is_synced
        });
        synced.iter().rev().for_each(|change| apply(change, &mut self.durable));
        self.unsynced.extend(unsynced.into_iter().rev());
        self.collect_garbage();
    }

    /// Discards a random part of the unsynced state. No file may be open.
    pub(crate) fn power_off(&mut self, rng: &mut Rng, garble: Option<u64>) {
        let (mut lost, kept_of_four) = (BTreeSet::new(), rng.below(5));
        for change in self.unsynced.drain(..) {
            if rng.chance(kept_of_four, 4) && !change.iter().any(|(name, _)| lost.contains(name)) {
                apply(&change, &mut self.durable);
            } else {
                lost.extend(change.into_iter().map(|(name, _)| name));
            }
        }
        self.names.clone_from(&self.durable);
        self.collect_garbage();
        for inode in self.inodes.values_mut() {
            inode.bytes.power_off(rng, garble);
        }
    }

    fn collect_garbage(&mut self) {
        loop {
            let pending = self.unsynced.iter().flatten().filter_map(|(_, id)| id.as_ref());
            let named: BTreeSet<&u64> = self.durable.values().chain(pending).chain([&EMPTY, &ROOT]).collect();
            let before = self.inodes.len();
            self.inodes.retain(|id, inode| inode.opens > 0 || named.contains(id));
            if self.inodes.len() == before {
                return;
            }
            let has_directory = |name: &Name| self.inodes.contains_key(&name.0);
            self.names.retain(|name, _| has_directory(name));
            self.durable.retain(|name, _| has_directory(name));
            self.unsynced.iter_mut().for_each(|change| change.retain(|(name, _)| has_directory(name)));
        }
    }
}

/// Returns false for the root and for dots, which no call can create or remove.
pub(crate) fn is_ordinary((_, name): &Name) -> bool {
    !["", ".", ".."].contains(&name.as_str())
}

fn apply(change: &Change, names: &mut BTreeMap<Name, u64>) {
    for (name, id) in change {
        match id {
            Some(id) => names.insert(name.clone(), *id),
            None => names.remove(name),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(volume: &Volume) -> Vec<String> {
        let after_power_loss = |seed| {
            let mut volume = volume.clone();
            volume.power_off(&mut Rng::new(seed), None);
            volume.files("").join(" ")
        };
        (0..200).map(after_power_loss).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn a_path_is_durable_only_after_all_its_directories_are_synced() {
        let mut volume = Volume::new(1 << 20);
        let directory = volume.create((ROOT, "d".to_owned()), true, 0).unwrap();
        let name = |name: &str| (directory, name.to_owned());
        let file = volume.create(name("a"), false, 0).unwrap();
        volume.change(vec![(name("a"), None), (name("b"), Some(file))]);
        volume.change(vec![(name("b"), None), (name("c"), Some(file))]);
        assert_eq!(outcomes(&volume), ["", "/d/a", "/d/b", "/d/c"]);
        volume.sync(directory);
        assert_eq!(outcomes(&volume), ["", "/d/c"]);
        volume.sync(ROOT);
        assert_eq!(outcomes(&volume), ["/d/c"]);
    }

    #[test]
    fn only_the_sync_of_a_file_covers_its_writes() {
        let mut volume = Volume::new(1 << 20);
        let directory = volume.create((ROOT, "d".to_owned()), true, 0).unwrap();
        let file = volume.create((directory, "a".to_owned()), false, 0).unwrap();
        volume.inode(file).unsynced_writer = Some(7);
        volume.sync(directory);
        assert!(volume.has_unsynced_writes(directory, 7) && !volume.has_unsynced_writes(directory, 8));
        volume.sync(file);
        assert!(!volume.has_unsynced_writes(directory, 7));
    }

    #[test]
    fn holes_are_free_and_an_open_file_keeps_its_space() {
        let mut volume = Volume::new(10 * BLOCK);
        let file = volume.create((ROOT, "a".to_owned()), false, 0).unwrap();
        assert_eq!(volume.allocate(file, 5 * BLOCK..20 * BLOCK), 15 * BLOCK);
        volume.deallocate(file, 5 * BLOCK + 1..8 * BLOCK + 1);
        volume.inode(file).opens = 1;
        volume.remove("/a");
        assert_eq!(volume.free(), 2 * BLOCK);
        volume.inode(file).opens = 0;
        assert_eq!(volume.free(), 10 * BLOCK);
    }
}
