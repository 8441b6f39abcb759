//! Recognises the damage that the guarantees exclude: the loss of both the log's last batch and its record.

use cairn_core::wal::END_FILE;

use super::device::{Directory, SimDisk, State};
use super::end_record::{Batch, Record};

impl State {
    /// Returns the end record's bytes, unless it is missing, empty or unreadable.
    pub(super) fn record_bytes(&self) -> Option<Vec<u8>> {
        self.bytes_from(END_FILE, 0).filter(|bytes| bytes.iter().any(|byte| *byte != 0))
    }

    /// Returns the rest of a file of the log, unless it is missing or unreadable.
    fn bytes_from(&self, name: &str, offset: u64) -> Option<Vec<u8>> {
        let file = self.files.get(&self.id(Directory::Wal, name).ok()?)?;
        let mut bytes = vec![0; file.len().saturating_sub(offset) as usize];
        file.read(offset, &mut bytes).ok().map(|_| bytes)
    }

    /// Returns the segments from the last synced batch on.
    fn tail(&self) -> Vec<Option<Vec<u8>>> {
        let Batch { segment, bytes } = &self.last_batch;
        let mut names = self.list(Directory::Wal);
        names.retain(|name| name.ends_with(".wal") && name >= segment);
        names
            .iter()
            .map(|name| self.bytes_from(name, if name == segment { bytes.start } else { 0 }))
            .collect()
    }

    /// Returns the batch that the durable end record describes. A truncation reads as zeros.
    fn recorded_bytes(&self) -> Vec<u8> {
        let Batch { segment, bytes } = &self.recorded_batch;
        let mut found = self.bytes_from(segment, bytes.start).unwrap_or_default();
        found.resize((bytes.end - bytes.start) as usize, 0);
        found
    }
}

impl SimDisk {
    /// Records that a process has opened the log, which writes a new end record.
    pub(crate) fn note_log_opened(&self) {
        self.state().record = Record::Exact;
    }

    /// Returns whether the log on `damaged`, a copy of this disk, lacks both its last batch and the record of that batch.
    /// An outdated record suffices after a read error, and after damage that reaches back to the record's batch.
    pub(crate) fn loses_batch_and_record(&self, damaged: &Self) -> bool {
        let (before, after) = (self.state(), damaged.state());
        let is_intact = after.record_bytes().is_some_and(|bytes| Some(bytes) == before.record_bytes());
        let (old, new) = (before.tail(), after.tail());
        let keeps = |(old, new): (&Option<Vec<u8>>, &Option<Vec<u8>>)| {
            old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| new.starts_with(old))
        };
        let keeps_tail = old.len() == new.len() && old.iter().zip(&new).all(keeps);
        match if is_intact { before.record } else { Record::Lost } {
            Record::Exact => false,
            Record::Outdated if new.contains(&None) || after.recorded_bytes() != before.recorded_bytes() => {
                false
            }
            Record::Outdated | Record::Lost => !keeps_tail,
        }
    }
}
