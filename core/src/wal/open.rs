//! The three ways to a writable log: creating one, opening one, and rebuilding a damaged one.
//!
//! A rebuilt log starts with a new segment, which supersedes all earlier ones as soon as it has its name. A crash
//! therefore leaves either the damaged log or the rebuilt log.

use std::collections::VecDeque;

use super::codec::SegmentHeader;
use super::end::{END_FILE, EndRecord};
use super::extent::Extent;
use super::log::{SPARE_SUFFIX, SpareFile, spare_name, start_segment};
use super::replay::{ReplayedLog, Tail, replay};
use super::segment::{parse_segment_name, segment_name, segment_names};
use super::{Append, LogEntry, Metadata, Recovered, Remains, TailReport, Wal, WalError, WalOptions};
use crate::disk::Disk;

/// A rebuilt log has batches of about this size, which bounds what later damage takes.
const REBUILT_BATCH_BYTES: usize = 1 << 20;

impl<D: Disk> Wal<D> {
    /// Creates a log with its first append, atomically.
    ///
    /// # Errors
    /// [`WalError::Exists`], or a disk error.
    ///
    /// # Panics
    /// As [`Wal::append`].
    pub fn create(
        disk: D,
        metadata: Metadata,
        first: &Append,
        options: WalOptions,
    ) -> Result<Self, WalError> {
        if let Some(file) = segment_names(&disk).map_err(WalError::io(".", "list"))?.into_iter().next() {
            return Err(WalError::Exists { file });
        }
        // The record of an earlier log would claim batches that this log never had.
        if disk.open(END_FILE).is_ok() {
            disk.remove(END_FILE).and_then(|()| disk.sync_dir()).map_err(WalError::io(END_FILE, "remove"))?;
        }
        Self::start(
            disk,
            options,
            1,
            Recovered { metadata, ..Recovered::default() },
            std::slice::from_ref(first),
        )
    }

    /// Opens a log, repairs any torn write at its end, and returns its contents.
    ///
    /// # Errors
    /// [`WalError::Missing`], [`WalError::Corrupt`] or another [`WalError`]. The log is unchanged, except
    /// that a damaged header or trailer may have been restored from its redundant copy.
    pub fn open(disk: D, options: WalOptions) -> Result<(Self, Recovered), WalError> {
        let replayed = replay(&disk, options)?;
        Self::from_replay(disk, options, replayed)
    }

    /// Opens a log like [`Wal::open`]. If the log has lost batches, `rebuild` may choose the contents of a new log from
    /// its remains. Lost first segments look like released ones, so `lacks_start` decides about those.
    ///
    /// # Errors
    /// As [`Wal::open`], unless the log is rebuilt.
    pub fn open_or_rebuild(
        disk: D,
        options: WalOptions,
        lacks_start: impl FnOnce(&Recovered) -> bool,
        rebuild: impl FnOnce(&Remains) -> Option<Recovered>,
    ) -> Result<(Self, Recovered), WalError> {
        let replayed = replay(&disk, options);
        let damage = match &replayed {
            Ok(log) if lacks_start(&log.recovered) => {
                format!("its first files: the entries up to {} are missing", log.recovered.log_start.index)
            }
            Err(WalError::Corrupt { file, offset, what, .. }) => format!("{file} at offset {offset}: {what}"),
            _ => return Self::from_replay(disk, options, replayed?),
        };
        let Some(log) = rebuild(&Remains::read(&disk)?) else {
            return Self::from_replay(disk, options, replayed?);
        };

        let names = segment_names(&disk).map_err(WalError::io(".", "list"))?;
        let seq = names.last().and_then(|name| parse_segment_name(name)).map_or(0, |(seq, _)| seq);
        // The end record may belong to a lost segment, and must not be ahead of the new one.
        let seq = seq.max(EndRecord::read(&disk).map_or(0, |record| record.place.seq)) + 1;
        let empty = Recovered {
            metadata: log.metadata,
            log_start: log.log_start,
            hard_state: log.hard_state,
            promised: log.log_start.unmet([log.promised, Some(log.last())]),
            ..Recovered::default()
        };
        let wal = Self::start(disk, options, seq, empty, &batches(&log.entries))?;
        Ok((wal, Recovered { tail: TailReport::Rebuilt { damage }, ..log }))
    }

    fn from_replay(
        disk: D,
        options: WalOptions,
        mut log: ReplayedLog<D::File>,
    ) -> Result<(Self, Recovered), WalError> {
        let entries = std::mem::take(&mut log.recovered.entries);
        let (recovered, tail) =
            (Recovered { entries, ..log.recovered.clone() }, std::mem::take(&mut log.tail));
        let mut wal = Self::new(disk, options, log);
        wal.resume(tail)?;
        Ok((wal, recovered))
    }

    /// Writes a segment that continues no other. `empty` describes the log before the appends.
    fn start(
        disk: D,
        options: WalOptions,
        seq: u64,
        empty: Recovered,
        appends: &[Append],
    ) -> Result<Self, WalError> {
        // A spare file from an earlier attempt may contain batches that this log could mistake for its own.
        for name in disk.list().map_err(WalError::io(".", "list"))? {
            if name.ends_with(SPARE_SUFFIX) {
                disk.remove(&name).map_err(WalError::io(&name, "remove"))?;
            }
        }
        let superseded = segment_names(&disk).map_err(WalError::io(".", "list"))?;
        let Recovered { metadata, log_start, hard_state, promised, .. } = empty;
        let header =
            SegmentHeader { seq, metadata, hard_state, log_start, previous_batches: 0, previous_chain: 0 };
        let name = spare_name(0);
        let file = disk.create(&name).map_err(WalError::io(&name, "create"))?;
        let active = start_segment(SpareFile { name, file, len: 0 }, &header, promised, options)?;
        let extent = Extent::empty(log_start);
        let log = ReplayedLog {
            recovered: empty,
            extent,
            full: VecDeque::new(),
            active,
            superseded,
            tail: Tail::default(),
        };
        let mut wal = Self::new(disk, options, log);
        wal.begin(appends, segment_name(seq, log_start.index + 1))?;
        Ok(wal)
    }
}

/// Splits entries into at least one append.
fn batches(entries: &[LogEntry]) -> Vec<Append> {
    let (mut appends, mut bytes) = (vec![Append::default()], 0);
    for entry in entries {
        if bytes >= REBUILT_BATCH_BYTES {
            appends.push(Append::default());
            bytes = 0;
        }
        bytes += entry.size();
        appends.last_mut().expect("there is an append").entries.push(entry.clone());
    }
    appends
}
