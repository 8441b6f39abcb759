//! The contents of one file: the page cache, the durable bytes on the platter, and the dirty sectors.
//!
//! **Invariant:** a sector is written atomically, unless a fault garbles it.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;

use cairn_core::disk::SECTOR;
use cairn_core::rng::Rng;

use super::blocks::Blocks;

/// The number of recently overwritten sectors whose old contents are kept, to simulate a lost write.
const HISTORY_MAX: usize = 64;

/// A file on a simulated disk.
#[derive(Clone, Debug, Default)]
pub struct FileBytes {
    cached: Blocks,
    platter: Blocks,
    dirty: BTreeSet<u64>,
    /// Sectors that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
    /// Recently overwritten sectors and their previous contents, oldest first.
    history: VecDeque<(u64, Vec<u8>)>,
}

fn span(sector: u64, len: usize) -> Range<usize> {
    let start = ((sector * SECTOR) as usize).min(len);
    start..(start + SECTOR as usize).min(len)
}

impl FileBytes {
    /// Returns the length that a read sees.
    #[allow(clippy::len_without_is_empty, reason = "files have no such method")]
    pub fn len(&self) -> u64 {
        self.cached.len() as u64
    }

    /// Returns the contents that a read sees.
    pub fn cached(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.cached.len()];
        self.cached.read(0, &mut bytes);
        bytes
    }

    /// Returns the number of whole sectors.
    pub(super) fn sectors(&self) -> u64 {
        self.len() / SECTOR
    }

    /// Fills `out` up to the end of the file, and returns the number of bytes.
    pub fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.cached.len());
        let len = out.len().min(self.cached.len() - start);
        let sectors = offset / SECTOR..(offset + len as u64).div_ceil(SECTOR);
        if len > 0 && self.unreadable.range(sectors).next().is_some() {
            return Err(io::Error::other("input/output error: the sector cannot be read"));
        }
        self.cached.read(start, &mut out[..len]);
        Ok(len)
    }

    /// Returns the number of bytes by which a write would extend the file.
    pub(super) fn growth(&self, offset: u64, len: usize) -> u64 {
        (offset + len as u64).saturating_sub(self.len())
    }

    /// Writes to the page cache.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let end = offset as usize + data.len();
        if self.cached.len() < end {
            self.grow(end);
        }
        self.cached.write(offset as usize, data);
        self.dirty.extend(offset / SECTOR..(end as u64).div_ceil(SECTOR));
        // A sector is written as a whole, which makes it readable again.
        if !self.unreadable.is_empty() {
            self.unreadable
                .retain(|sector| *sector < offset / SECTOR || *sector >= (end as u64).div_ceil(SECTOR));
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&mut self, len: u64) {
        if len > self.len() {
            return self.grow(len as usize);
        }
        self.cached.resize(len as usize);
        self.dirty.retain(|sector| *sector * SECTOR < len);
        self.unreadable.retain(|sector| *sector * SECTOR < len);
    }

    fn grow(&mut self, len: usize) {
        // After a truncation that is not synced, the platter has other bytes where the new zeros are.
        if self.platter.len() > self.cached.len() {
            self.dirty.extend(self.sectors()..(len.min(self.platter.len()) as u64).div_ceil(SECTOR));
        }
        self.cached.resize(len);
    }

    /// Writes all dirty sectors to the platter, and returns their number.
    pub fn sync(&mut self) -> usize {
        let dirty = std::mem::take(&mut self.dirty);
        for sector in &dirty {
            self.flush(*sector);
        }
        self.platter.resize(self.cached.len());
        dirty.len()
    }

    /// Writes all sectors to the platter, also those that a failed sync has left in the cache.
    pub(super) fn persist(&mut self) {
        self.dirty.extend(0..self.len().div_ceil(SECTOR));
        self.sync();
    }

    /// Simulates a failed sync: the cache keeps data that never reached the platter, and the next sync does
    /// not write it (Rebello et al., ATC'20).
    pub fn fail_sync(&mut self) {
        self.dirty.clear();
    }

    fn flush(&mut self, sector: u64) {
        let span = span(sector, self.cached.len());
        if span.is_empty() {
            return;
        }
        if self.platter.len() < span.end {
            self.platter.resize(span.end);
        }
        if self.platter[span.clone()] != self.cached[span.clone()] {
            if self.history.len() == HISTORY_MAX {
                self.history.pop_front();
            }
            self.history.push_back((sector, self.platter[span.clone()].to_vec()));
            self.platter[span.clone()].copy_from_slice(&self.cached[span]);
        }
    }

    /// Simulates a power loss: a random subset of the dirty sectors reaches the platter. With `garble`, one
    /// physical sector of that size may be filled with garbage. Returns the numbers of lost and garbled sectors.
    pub fn power_off(&mut self, rng: &mut Rng, garble: Option<u64>) -> (u64, u64) {
        // The power may fail at the start, in the middle or at the end of the write-back.
        let kept_of_eight = [0, 1, 4, 7, 8][rng.below(5) as usize];
        let (mut lost, mut garbled) = (0, None);
        for sector in std::mem::take(&mut self.dirty) {
            if rng.chance(kept_of_eight, 8) {
                self.flush(sector);
            } else if let Some(bytes) = garble.filter(|_| garbled.is_none() && self.differs(sector)) {
                self.flush(sector);
                let first = sector - sector % (bytes / SECTOR);
                garbled = Some(first..first + bytes / SECTOR);
            } else {
                lost += u64::from(self.differs(sector));
            }
        }
        for sector in garbled.clone().unwrap_or_default() {
            let span = span(sector, self.platter.len());
            if !span.is_empty() {
                self.platter[span].iter_mut().for_each(|byte| *byte = rng.next_u64() as u8);
            }
        }
        if rng.chance(1, 2) {
            self.platter.resize(self.cached.len());
        }
        self.cached.clone_from(&self.platter);
        self.history.clear();
        (lost, u64::from(garbled.is_some()))
    }

    /// Returns whether a sector differs between the cache and the platter.
    fn differs(&self, sector: u64) -> bool {
        self.cached[span(sector, self.cached.len())] != self.platter[span(sector, self.platter.len())]
    }

    /// Modifies a sector on the platter, and reloads it into the cache.
    pub(super) fn damage(&mut self, sector: u64, change: impl FnOnce(&mut [u8])) {
        self.platter.resize(self.cached.len());
        let span = span(sector, self.platter.len());
        change(&mut self.platter[span.clone()]);
        self.cached[span.clone()].copy_from_slice(&self.platter[span]);
        self.dirty.remove(&sector);
    }

    /// Makes a sector unreadable.
    pub(super) fn make_unreadable(&mut self, sector: u64) {
        self.unreadable.insert(sector);
    }

    /// Makes all sectors readable again.
    pub fn make_readable(&mut self) {
        self.unreadable.clear();
    }

    /// Returns a recently overwritten sector and its previous contents.
    pub(super) fn overwritten(&self, rng: &mut Rng) -> Option<(u64, Vec<u8>)> {
        let at = rng.below(self.history.len() as u64) as usize;
        self.history.get(at).cloned()
    }

    /// Returns a random sector that is not all zeros.
    pub(super) fn used_sector(&self, rng: &mut Rng) -> Option<u64> {
        let is_used = |sector: &u64| self.cached[span(*sector, self.cached.len())] != [0; SECTOR as usize];
        let last = (0..self.sectors()).rfind(is_used)?;
        // The end of the data is a likely target, but must not hide the rest of a mostly empty file.
        let start = if rng.chance(1, 4) { last } else { rng.below(last + 1) };
        (start..=last).find(is_used)
    }

    /// Returns a sector's bytes.
    pub(super) fn sector(&self, sector: u64) -> Vec<u8> {
        self.cached[span(sector, self.cached.len())].to_vec()
    }
}
