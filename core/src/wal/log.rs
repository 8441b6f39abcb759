//! The write side of the log: appends, segment rotation and file recycling.
//!
//! A segment file is filled with zeros once. After that it is only overwritten, including when a later
//! segment recycles it, because a sync that changes no file metadata is much cheaper. A file gets its segment
//! name only after its header is durable, and the name is durable before the first batch is written. A file
//! with a segment name therefore always has a header.
//!
//! Each write ends at a block boundary, so a torn write cannot damage an earlier one. The file is durably longer than a
//! write before that write starts, so no crash explains a file that ends at or inside a batch.
//!
//! This module never reads the log. `open` does that once, at startup.
//!
//! Appends go through the page cache. Direct IO would save about 4% of an update's CPU time, but each restart would
//! then read the whole log from the device.

mod overwrite;
mod prepare;
mod room;

use std::collections::VecDeque;
use std::io;

pub use self::overwrite::SpaceWaiter;
pub use self::prepare::LentSpare;
use super::codec::{self, Link, SegmentHeader, sectors};
use super::end::{CLOSED, END_FILE, EndRecord};
use super::extent::Extent;
use super::replay::{self, ReplayedLog, Tail};
use super::segment::{
    ActiveSegment, GROW_BYTES, Segment, segment_name, segment_names, void_replaced, write_zeros,
};
use super::{Append, AppendStats, Damaged, HardState, LogEntry, LogStart, Metadata, WalError, WalOptions};
use crate::disk::{Disk, DiskFile, SECTOR};
use crate::types::{Index, Term};

/// The number of released files that are kept for future segments.
const SPARES_MAX: usize = 4;

pub(super) const SPARE_SUFFIX: &str = ".spare";

/// A file that is waiting to become a segment.
#[derive(Debug)]
pub(super) struct SpareFile<F> {
    pub(super) name: String,
    pub(super) file: F,
    pub(super) len: u64,
}

/// The write-ahead log of one member.
///
/// Call [`Wal::append`] for each group commit, [`Wal::seal`] after a short idle period, [`Wal::prepare_next`]
/// when there is time, and [`Wal::release`] when entries are no longer needed. After `append`, `seal` or
/// `release` fails, the log is *poisoned* and rejects every call.
#[derive(Debug)]
pub struct Wal<D: Disk> {
    disk: D,
    options: WalOptions,
    metadata: Metadata,
    hard_state: HardState,
    extent: Extent,
    /// The full segments, oldest first.
    full: VecDeque<Segment>,
    active: ActiveSegment<D::File>,
    spares: Vec<SpareFile<D::File>>,
    /// The name of the spare that another thread is filling.
    lent: Option<String>,
    /// The size of the write in progress, for which the files must keep their room.
    claimed_bytes: u64,
    waiter: Option<Box<dyn SpaceWaiter>>,
    /// The unused number for the next spare's name.
    spare_number: u64,
    /// The segments that a rebuilt log has replaced. They are kept for a salvage until the member has caught up.
    superseded: Vec<String>,
    promised: Option<LogStart>,
    /// The file of the end record, unless the disk has had no room for it.
    end: Option<D::File>,
    /// Whether the end record is durable.
    sealed: bool,
    /// Whether the durable end record lacks the latest term or vote.
    has_unsealed_vote: bool,
    /// The value of [`EndRecord::cache`].
    cache: u64,
    poisoned: Option<String>,
    buf: Vec<u8>,
}

pub(super) fn spare_name(number: u64) -> String {
    format!("{number:016x}{SPARE_SUFFIX}")
}

impl<D: Disk> Wal<D> {
    /// Returns the writer of a log that was read or started.
    pub(super) fn new(disk: D, options: WalOptions, log: ReplayedLog<D::File>) -> Self {
        let ReplayedLog { recovered, extent, full, active, superseded, .. } = log;
        Self {
            cache: disk.cache_id(),
            has_unsealed_vote: false,
            disk,
            options,
            metadata: recovered.metadata,
            hard_state: recovered.hard_state,
            extent,
            full,
            active,
            spares: Vec::new(),
            lent: None,
            claimed_bytes: 0,
            waiter: None,
            spare_number: 1,
            superseded,
            promised: recovered.promised,
            end: None,
            sealed: false,
            poisoned: None,
            buf: Vec::new(),
        }
    }

    /// Writes the first appends of a new log, and then gives its file a segment's name. The log therefore exists with
    /// all of them or not at all.
    pub(super) fn begin(&mut self, appends: &[Append], name: String) -> Result<(), WalError> {
        for append in appends {
            self.write_append(append)?;
            self.sync(&self.active.file, &self.active.segment.name)?;
        }
        // Each append above was synced, so the name never refers to a partial log.
        self.name_segment(&self.active.segment.name.clone(), &name)?;
        self.active.segment.name = name;
        self.seal()
    }

    /// Finishes the opening of a log: erases a torn write, fills the last block, and takes over the spare files.
    pub(super) fn resume(&mut self, Tail { unproven, torn }: Tail) -> Result<(), WalError> {
        // The spares come first, because their room may have to pay for the writes below.
        let mut names = self.disk.list().map_err(WalError::io(".", "list"))?;
        names.retain(|name| name.ends_with(SPARE_SUFFIX));
        names.sort_unstable();
        for name in names {
            let number = name.strip_suffix(SPARE_SUFFIX).and_then(|hex| u64::from_str_radix(hex, 16).ok());
            self.spare_number = self.spare_number.max(number.map_or(0, |number| number.saturating_add(1)));
            self.keep_spare(name)?;
        }
        let name = self.active.segment.name.clone();
        self.claimed_bytes = torn.end.saturating_sub(torn.start);
        if let Some((start, bytes)) = unproven {
            // After a failed sync, the cache may call these pages clean. Only a new write makes the next sync store them.
            self.with_space(|wal| wal.active.file.write_all_at(start, &bytes))
                .map_err(WalError::io(&name, "write"))?;
            self.sync(&self.active.file, &name)?;
        }
        // A log with an end record never ends with its last batch, even if an earlier release has filled the file.
        let active = &mut self.active;
        room::grow(&active.file, &mut active.len, active.offset + SECTOR, self.options)
            .map_err(WalError::io(&name, "extend"))?;
        // The torn batch may be the only evidence that its predecessor was durable, until the end record is.
        self.seal()?;
        self.with_space(|wal| write_zeros(&wal.active.file, torn.start, torn.end))
            .map_err(WalError::io(&name, "cut"))?;
        // This sync also covers a length that the previous process has left in the page cache.
        self.sync(&self.active.file, &name)?;
        if !self.active.offset.is_multiple_of(self.options.block_bytes) {
            // The padding was torn, or an earlier release wrote none. It is added before the member relies on the block.
            self.write_append(&Append::default())?;
            self.sync(&self.active.file, &self.active.segment.name)?;
            self.write_end()?;
        }
        self.claimed_bytes = 0;
        Ok(())
    }

    /// Returns whether the directory contains a log.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn exists(disk: &D) -> io::Result<bool> {
        Ok(!segment_names(disk)?.is_empty())
    }

    /// Makes one group commit durable. This takes one write, one sync and one write of the end record, plus a rename
    /// and the time of two more syncs when the segment is full.
    ///
    /// # Errors
    /// The disk failed, now or earlier. The append may or may not be durable, and the log is poisoned.
    ///
    /// # Panics
    /// The entries are not contiguous, leave a gap after the log, or start before it. The term or the commit
    /// index would decrease, or a term's vote would change. Each of these is a caller bug that would make the
    /// log unreadable or break a Raft promise.
    pub fn append(&mut self, append: &Append) -> Result<AppendStats, WalError> {
        self.poison_on_error(|wal| {
            wal.claim(append);
            if append.promised.is_some() && wal.promised.is_none() {
                // Beside these files, a start would take the promise of a snapshot for entries that the damage has cost.
                wal.remove_superseded()?;
            }
            let full = wal.needs_cut(append).then(|| wal.cut()).transpose()?;
            // A vote reaches the durable end record with the next append, so that an election waits for no further sync.
            let seals = full.is_some() || wal.has_unsealed_vote;
            if seals && wal.end.is_none() {
                wal.open_end()?;
            }
            wal.has_unsealed_vote &= wal.end.is_none();
            let stats = wal.write_append(append)?;
            let mut files = vec![&wal.active.file];
            files.extend(full.iter().chain(wal.end.iter().filter(|_| seals)));
            if wal.options.fsync {
                wal.disk.sync_together(&files).map_err(WalError::io(&wal.active.segment.name, "sync"))?;
            }
            // The end record follows the batch's sync, because it must never be ahead of the durable log.
            wal.write_end()?;
            Ok(stats)
        })
    }

    /// Rewrites damaged entries in place and makes them durable.
    ///
    /// # Errors
    /// As [`Wal::append`].
    ///
    /// # Panics
    /// A replacement does not match the damaged entry.
    pub fn repair(&mut self, repairs: &[(Damaged, LogEntry)]) -> Result<AppendStats, WalError> {
        self.poison_on_error(|wal| {
            let mut stats = AppendStats::default();
            for (damaged, entry) in repairs {
                assert!(damaged.is(entry), "entry {} differs from the original entry", entry.index);
                let name = &damaged.file;
                wal.buf.clear();
                codec::encode_entry(&mut wal.buf, entry);
                let file = wal.disk.open(name).map_err(WalError::io(name, "open"))?;
                wal.with_space(|wal| file.write_all_at(damaged.offset, &wal.buf))
                    .map_err(WalError::io(name, "write"))?;
                wal.sync(&file, name)?;
                stats.bytes += wal.buf.len() as u64;
            }
            Ok(stats)
        })
    }

    /// Makes the end record durable, so that damage to the last batches is recognised after a power loss too.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn seal(&mut self) -> Result<(), WalError> {
        self.poison_on_error(|wal| {
            if wal.end.is_none() {
                wal.open_end()?;
            }
            if let Some(file) = wal.end.as_ref().filter(|_| !wal.sealed) {
                wal.sync(file, END_FILE)?;
                (wal.sealed, wal.has_unsealed_vote) = (true, false);
            }
            Ok(())
        })
    }

    /// Seals the log for the last time, so that its end is certain even after a restart of the machine.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn close(mut self) -> Result<(), WalError> {
        self.cache = CLOSED;
        self.poison_on_error(Self::write_end)?;
        self.seal()
    }

    /// Releases the segments whose entries are all at or below `index`, and keeps their files for reuse. The
    /// caller must have made the state up to `index` durable elsewhere.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub fn release(&mut self, index: Index) -> Result<(), WalError> {
        self.poison_on_error(|wal| {
            if !wal.superseded.is_empty() && wal.promised.is_some() {
                return Ok(());
            }
            wal.remove_superseded()?;
            while wal.full.front().is_some_and(|segment| segment.index_max <= index) {
                let segment = wal.full.pop_front().expect("the loop condition guarantees an element");
                let keep = wal.spares.len() < SPARES_MAX;
                let spare = wal.next_spare_name();
                if keep {
                    wal.rename(&segment.name, &spare)?;
                } else {
                    wal.remove(&segment.name)?;
                }
                // Segments must disappear in order, or a crash could leave a gap in the sequence.
                wal.sync_dir()?;
                if keep {
                    wal.keep_spare(spare)?;
                }
            }
            Ok(())
        })
    }

    fn remove_superseded(&mut self) -> Result<(), WalError> {
        if self.superseded.is_empty() {
            return Ok(());
        }
        for name in std::mem::take(&mut self.superseded) {
            self.remove(&name)?;
        }
        // Only the first segment of the rebuilt log shows that these are superseded.
        self.sync_dir()
    }

    /// Returns a damaged segment that a rebuilt log has replaced, and that is kept for a salvage.
    pub fn superseded(&self) -> Option<&str> {
        self.superseded.last().map(String::as_str)
    }

    /// Returns the IDs of the log's cluster and member.
    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    fn check_poison(&self) -> Result<(), WalError> {
        match &self.poisoned {
            Some(cause) => Err(WalError::Poisoned { cause: cause.clone() }),
            None => Ok(()),
        }
    }

    fn poison_on_error<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, WalError>,
    ) -> Result<T, WalError> {
        self.check_poison()?;
        let result = step(self);
        if let Err(error) = &result {
            self.poisoned = Some(error.to_string());
        }
        result
    }

    fn claim(&mut self, append: &Append) {
        self.claimed_bytes = sectors(codec::batch_len(append));
    }

    /// Writes an append; the caller syncs.
    fn write_append(&mut self, append: &Append) -> Result<AppendStats, WalError> {
        self.claim(append);
        let hard_state = append.hard_state.unwrap_or(self.hard_state);
        self.check_append(append, &hard_state);
        let previous_term =
            self.extent.previous_term(append).expect("an append must not leave a gap in the log");
        self.has_unsealed_vote |=
            (hard_state.term, hard_state.vote) != (self.hard_state.term, self.hard_state.vote);
        self.hard_state = hard_state;
        self.extent.apply(append, previous_term);
        self.promised = self.extent.last.unmet([self.promised, append.promised]);
        let bytes = self.write_batch(append, previous_term, false)?;
        self.claimed_bytes = 0;
        void_replaced(&mut self.full, append);
        self.active.segment.record_append(append, &self.extent);
        Ok(AppendStats { bytes })
    }

    /// Overwrites the end record, without a sync.
    fn write_end(&mut self) -> Result<(), WalError> {
        self.encode_end();
        self.with_space(Self::put_end).map_err(WalError::io(END_FILE, "write"))
    }

    fn encode_end(&mut self) {
        let Self { metadata, hard_state, promised, cache, .. } = *self;
        let record = EndRecord {
            metadata,
            place: self.active.link.into(),
            hard_state,
            last: self.extent.last,
            promised,
            cache,
        };
        record.encode(&mut self.buf, self.options.block_bytes);
        self.sealed = false;
    }

    fn put_end(&self) -> io::Result<()> {
        self.end.as_ref().map_or(Ok(()), |file| file.write_all_at(0, &self.buf))
    }

    /// Opens and writes the end record. A record that cannot be read gets a new file, and with it a new block.
    fn open_end(&mut self) -> Result<(), WalError> {
        if EndRecord::read(&self.disk).is_some() {
            // An intact record must not fall behind, because a rebuild trusts it.
            self.end = Some(self.disk.open(END_FILE).map_err(WalError::io(END_FILE, "create"))?);
            return self.write_end();
        }
        let written = self.disk.create(END_FILE).map_err(WalError::io(END_FILE, "create")).and_then(|file| {
            self.end = Some(file);
            self.encode_end();
            self.put_end().map_err(WalError::io(END_FILE, "write"))
        });
        match written {
            Ok(()) => self.sync_dir(),
            // The log of an earlier release must open on a full disk too. The next seal tries again.
            Err(WalError::Io { kind: io::ErrorKind::StorageFull, .. }) => {
                // A partial write can leave an intact record, which would fall behind.
                let is_written = |file: &D::File| !matches!(file.len(), Ok(0));
                let Some(file) = self.end.take().filter(is_written) else { return Ok(()) };
                file.set_len(0).map_err(WalError::io(END_FILE, "cut"))?;
                self.sync(&file, END_FILE)
            }
            result => result,
        }
    }

    fn sync(&self, file: &D::File, name: &str) -> Result<(), WalError> {
        if self.options.fsync { file.sync_data().map_err(WalError::io(name, "sync")) } else { Ok(()) }
    }

    fn check_append(&self, append: &Append, hard_state: &HardState) {
        let contiguous = append.entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index);
        assert!(contiguous, "the entries of an append are contiguous");
        if let (None, Some(first)) = (append.log_start, append.entries.first()) {
            let start = self.extent.start.index;
            assert!(
                first.index > start,
                "entry {} is before the log, which starts after {start}",
                first.index
            );
        }
        let before = &self.hard_state;
        assert!(
            replay::may_follow(before, hard_state),
            "the hard state would go back from {before:?} to {hard_state:?}"
        );
    }

    /// Writes a batch at the end of the active segment; the caller syncs.
    fn write_batch(&mut self, append: &Append, previous_term: Term, end: bool) -> Result<u64, WalError> {
        let active = &mut self.active;
        self.buf.clear();
        let chain =
            codec::encode_batch(&mut self.buf, &active.link, append, &self.hard_state, previous_term, end);
        let mut link = Link { number: active.link.number + 1, chain, ..active.link };
        if !end {
            let alignment = (active.offset, self.options.block_bytes);
            codec::encode_padding(
                &mut self.buf,
                &mut link,
                alignment,
                &self.hard_state,
                self.extent.last,
                self.promised,
            );
        }
        let bytes = self.buf.len() as u64;
        let next = active.offset + bytes;
        let name = &active.segment.name;
        // The new length is durable before the write, so a file that ends at or inside a batch is proof of damage.
        room::grow(&active.file, &mut active.len, next + if end { 0 } else { SECTOR }, self.options)
            .map_err(WalError::io(name, "extend"))?;
        self.with_space(|wal| wal.active.file.write_all_at(wal.active.offset, &wal.buf))
            .map_err(WalError::io(&self.active.segment.name, "write"))?;
        (self.active.offset, self.active.link) = (next, link);
        Ok(bytes)
    }

    /// Rotates to a new segment, and returns the full segment's file. That file and the end record must be synced before
    /// the next append returns.
    fn cut(&mut self) -> Result<D::File, WalError> {
        let seq = self.active.segment.seq + 1;
        self.ensure_spare()?;
        let header = SegmentHeader {
            seq,
            metadata: self.metadata,
            hard_state: self.hard_state,
            log_start: self.extent.last,
            previous_batches: self.active.link.number,
            previous_chain: self.active.link.chain,
        };
        let (block, link) = header_block(&header, self.promised, self.options);
        let (offset, temporary) = (block.len() as u64, self.spares[0].name.clone());
        // The file stays among the spares until the end, because its room may have to pay for these writes.
        self.with_space(|wal| wal.spares[0].file.write_all_at(0, &block))
            .map_err(WalError::io(&temporary, "write"))?;
        let next = &mut self.spares[0];
        next.len = next.len.max(offset);
        room::grow(&next.file, &mut next.len, offset + SECTOR, self.options)
            .map_err(WalError::io(&temporary, "extend"))?;
        // The header is durable before the file gets a segment's name, because replay treats a bad header as damage.
        // So is the end record, by which a rebuild recognises an interrupted rotation.
        let mut files = vec![&self.spares[0].file];
        files.extend(self.end.iter().filter(|_| !self.sealed));
        if self.options.fsync {
            self.disk.sync_together(&files).map_err(WalError::io(&temporary, "sync"))?;
        }
        let name = segment_name(seq, self.extent.last.index + 1);
        self.name_segment(&temporary, &name)?;
        // If the new segment's file is ever lost, the end marker shows that it existed.
        self.write_batch(&Append::default(), self.extent.last.term, true)?;
        let SpareFile { file, len, .. } = self.spares.remove(0);
        let segment = Segment { name, seq, index_max: Index::ZERO };
        let full = std::mem::replace(&mut self.active, ActiveSegment { file, segment, len, offset, link });
        self.full.push_back(full.segment);
        // A busy log is never idle, and a rebuild trusts only a record of the last segment.
        self.write_end().map(|()| full.file)
    }

    fn ensure_spare(&mut self) -> Result<(), WalError> {
        if self.spares.is_empty() {
            let name = self.next_spare_name();
            let file = self.disk.create(&name).map_err(WalError::io(&name, "create"))?;
            self.spares.push(SpareFile { name, file, len: 0 });
        }
        Ok(())
    }

    fn next_spare_name(&mut self) -> String {
        self.spare_number += 1;
        spare_name(self.spare_number - 1)
    }

    fn name_segment(&mut self, temporary: &str, name: &str) -> Result<(), WalError> {
        self.rename(temporary, name)?;
        // A batch is durable only if the name of its file is, so this sync precedes the next append.
        self.sync_dir()
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), WalError> {
        self.with_space(|wal| wal.disk.rename(from, to)).map_err(WalError::io(from, "rename"))
    }

    fn remove(&mut self, name: &str) -> Result<(), WalError> {
        self.with_space(|wal| wal.disk.remove(name)).map_err(WalError::io(name, "remove"))
    }

    fn sync_dir(&self) -> Result<(), WalError> {
        if self.options.fsync { self.disk.sync_dir().map_err(WalError::io(".", "sync")) } else { Ok(()) }
    }

    /// Keeps a file as a spare, truncated to the segment size, or removes it if there are enough spares.
    fn keep_spare(&mut self, name: String) -> Result<(), WalError> {
        if self.spares.len() >= SPARES_MAX {
            return self.remove(&name);
        }
        let file = self.disk.open(&name).map_err(WalError::io(&name, "open"))?;
        let mut len = file.len().map_err(WalError::io(&name, "measure"))?;
        if len > self.options.segment_bytes {
            len = self.options.segment_bytes;
            self.with_space(|_| file.set_len(len)).map_err(WalError::io(&name, "cut"))?;
        }
        self.add_spare(SpareFile { name, file, len });
        Ok(())
    }

    fn add_spare(&mut self, spare: SpareFile<D::File>) {
        self.spares.push(spare);
        // On a full disk, a file that needs no more space must be the next segment.
        self.spares.sort_by_key(|spare| std::cmp::Reverse(spare.len));
    }
}

/// Writes the block with both copies of a segment's header; the caller syncs.
pub(super) fn start_segment<F: DiskFile>(
    SpareFile { name, file, len }: SpareFile<F>,
    header: &SegmentHeader,
    promised: Option<LogStart>,
    options: WalOptions,
) -> Result<ActiveSegment<F>, WalError> {
    let (block, link) = header_block(header, promised, options);
    file.write_all_at(0, &block).map_err(WalError::io(&name, "write"))?;
    let offset = block.len() as u64;
    Ok(ActiveSegment {
        file,
        segment: Segment { name, seq: header.seq, index_max: Index::ZERO },
        len: len.max(offset),
        offset,
        link,
    })
}

/// Returns the first block of a segment, and the link of the batch that follows it.
fn header_block(header: &SegmentHeader, promised: Option<LogStart>, options: WalOptions) -> (Vec<u8>, Link) {
    let (sector, crc) = header.encode();
    let (mut block, mut link) =
        (sector.repeat(2), Link { seq: header.seq, segment: crc, number: 0, chain: crc });
    let SegmentHeader { hard_state, log_start, .. } = header;
    codec::encode_padding(&mut block, &mut link, (0, options.block_bytes), hard_state, *log_start, promised);
    (block, link)
}
