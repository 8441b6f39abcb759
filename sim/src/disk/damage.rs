//! Damage to durable data: bit rot, lost and misdirected writes, and missing or modified files.
//!
//! This module does not interpret the data. The nemesis decides whether a good copy remains elsewhere. Damage
//! is immediately visible to reads, as if the sectors had been evicted from the page cache. It takes one sector, one
//! block or a run of blocks.

use std::ops::Range;

use cairn_core::disk::{BLOCK, SECTOR};
use cairn_core::rng::Rng;
use cairn_core::wal::END_FILE;

use super::bytes::FileBytes;
use super::device::{Directory, SimDisk, State};
use super::store::DB;
use crate::fault::Fault;

/// The number of sectors in a block.
const BLOCK_SECTORS: u64 = BLOCK / SECTOR;

impl SimDisk {
    /// Damages a random file in a directory. Returns a description, or `None` if there was nothing to damage.
    pub fn damage(&self, fault: Fault, directory: Directory) -> Option<String> {
        let mut state = self.state();
        let names = state.list(directory);
        state.keeps_end_record |= directory == Directory::Wal;
        let hits_record = state.rng.chance(1, 8);
        let is_target =
            |name: &&String| name.ends_with(".wal") || *name == DB || *name == END_FILE && hits_record;
        let names: Vec<&String> = names.iter().filter(is_target).collect();
        let name = names.get(state.rng.below(names.len() as u64) as usize)?.to_string();
        let id = state.id(directory, &name).ok()?;
        let what = match fault {
            Fault::FileMissing => {
                state.damage_name(directory, &name, None);
                Some("is missing".to_owned())
            }
            Fault::FileRenamedBack => {
                let spare =
                    if directory == Directory::Wal { "0000000000000bad.spare" } else { "db.incoming" };
                state.damage_name(directory, &name, Some(spare));
                Some(format!("is renamed to {spare}"))
            }
            _ => {
                let State { files, rng, .. } = &mut *state;
                files.get_mut(&id)?.inject(fault, rng)
            }
        };
        what.map(|what| format!("{directory:?}/{name} {what}"))
    }

    /// Zeroes the block with the newer of the database's two heads, as a disk with 4 KiB sectors may do. A
    /// member must survive this, because flushed entries stay in the log until the other head covers them
    /// too.
    pub fn lose_head(&self) -> bool {
        let mut state = self.state();
        let Ok(id) = state.id(Directory::Snap, DB) else { return false };
        let Some(file) = state.files.get_mut(&id).filter(|file| file.sectors() >= 2 * BLOCK_SECTORS) else {
            return false;
        };
        // If one head is already lost, the other is needed until the next commit rewrites the lost head.
        if [0, BLOCK_SECTORS].iter().any(|sector| !file.sector(*sector).starts_with(b"CAIRN-DB")) {
            return false;
        }
        // Reads the commit number from the first copy of a head.
        let number =
            |sector| file.sector(sector)[12..20].iter().rev().fold(0, |n, byte| (n << 8) | u64::from(*byte));
        let newer = if number(0) > number(BLOCK_SECTORS) { 0 } else { BLOCK_SECTORS };
        for sector in newer..newer + BLOCK_SECTORS {
            file.damage(sector, |bytes| bytes.fill(0));
        }
        true
    }

    /// Makes all sectors readable again, and exposes the end record to power losses again.
    pub(crate) fn end_damage(&self) {
        let mut state = self.state();
        state.files.values_mut().for_each(|file| file.make_readable());
        state.keeps_end_record = false;
    }

    /// Deletes all files.
    pub fn wipe(&self) {
        let mut state = self.state();
        for directory in [Directory::Wal, Directory::Snap] {
            for name in state.list(directory) {
                state.damage_name(directory, &name, None);
            }
        }
    }

    /// Replaces the database with its version on `older`, and leaves the log unchanged. Returns false if
    /// either disk has no database.
    pub fn roll_back(&self, older: &Self) -> bool {
        let Some(bytes) = older.bytes(Directory::Snap, DB) else { return false };
        let mut state = self.state();
        let Ok(id) = state.id(Directory::Snap, DB) else { return false };
        let Some(file) = state.files.get_mut(&id) else { return false };
        file.set_len(0);
        file.write(0, &bytes);
        file.sync();
        true
    }
}

impl FileBytes {
    /// Damages the file's contents. Returns a description, or `None` if the fault changed nothing.
    pub fn inject(&mut self, fault: Fault, rng: &mut Rng) -> Option<String> {
        match fault {
            Fault::ReadFails => self.make_sector_unreadable(rng),
            Fault::BitRot => self.rot(rng),
            Fault::WriteLost => self.lose_write(rng, false),
            Fault::WriteMisdirected => self.lose_write(rng, true),
            Fault::FileTruncated => self.truncate(rng),
            Fault::FileExtended => self.extend(rng),
            _ => None,
        }
    }

    fn make_sector_unreadable(&mut self, rng: &mut Rng) -> Option<String> {
        let sectors = self.used_sectors(rng)?;
        sectors.clone().for_each(|sector| self.make_unreadable(sector));
        Some(format!("cannot be read at sectors {sectors:?}"))
    }

    /// Returns a used sector, its block, or a run that starts with its block.
    fn used_sectors(&self, rng: &mut Rng) -> Option<Range<u64>> {
        let sector = self.used_sector(rng)?;
        let block = sector - sector % BLOCK_SECTORS;
        let end = |blocks: u64| (block + blocks * BLOCK_SECTORS).min(self.sectors());
        let choices = [sector..sector + 1, block..end(1), block..end(4), block..end(64)];
        choices.into_iter().nth(rng.below(4) as usize)
    }

    fn rot(&mut self, rng: &mut Rng) -> Option<String> {
        if rng.chance(1, 3) {
            let sectors = self.used_sectors(rng)?;
            sectors.clone().for_each(|sector| self.damage(sector, |bytes| bytes.fill(0)));
            return Some(format!("reads as zeros at sectors {sectors:?}"));
        }
        let sector = self.used_sector(rng)?;
        let bits = [1, 1, 3, 4096][rng.below(4) as usize];
        self.damage(sector, |bytes| {
            for _ in 0..bits {
                let bit = rng.below(bytes.len() as u64 * 8) as usize;
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        });
        Some(format!("has up to {bits} bits flipped in sector {sector}"))
    }

    fn lose_write(&mut self, rng: &mut Rng, misdirected: bool) -> Option<String> {
        let (sector, before) = self.overwritten(rng)?;
        let written = self.sector(sector);
        let whole = SECTOR as usize;
        if written.len() != whole || before.len() != whole || written == before {
            return None;
        }
        self.damage(sector, |bytes| bytes.copy_from_slice(&before));
        if !misdirected {
            return Some(format!("lost the last write of sector {sector}"));
        }
        let other = rng.below(self.sectors());
        self.damage(other, |bytes| bytes.copy_from_slice(&written));
        Some(format!("has the last write of sector {sector} in sector {other}"))
    }

    fn truncate(&mut self, rng: &mut Rng) -> Option<String> {
        let sector = self.used_sector(rng)?;
        self.set_len(sector * SECTOR);
        self.sync();
        Some(format!("ends before sector {sector}"))
    }

    fn extend(&mut self, rng: &mut Rng) -> Option<String> {
        let bytes: Vec<u8> = (0..1 + rng.below(5000)).map(|_| rng.next_u64() as u8).collect();
        self.write(self.len(), &bytes);
        self.sync();
        Some(format!("has {} extra bytes", bytes.len()))
    }
}
