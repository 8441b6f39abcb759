//! Reads what is left of a log that `replay` refuses, without changing it and without relying on any one block.
//!
//! Every sector is tried as the start of a batch, and unreadable blocks count as zeros. A batch names the entry that it
//! continues, so intact batches join into runs by Raft's log matching property, whatever was lost between them. Each
//! batch, segment header and end record also has the hard state, and most show where the log ended at that time.
//!
//! Invariant: each run is part of a state that this member's log really had.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::codec::{self, BATCHES_OFFSET, BatchHead, Link, NUMBER_MAX, SegmentHeader, sectors};
use super::end::{CLOSED, EndRecord, Place};
use super::segment::{parse_segment_name, read_up_to, segment_names};
use super::{Append, HardState, LogEntry, LogStart, Metadata, WalError};
use crate::disk::{BLOCK, Disk, DiskFile, SECTOR};
use crate::types::Index;

/// The size of a read. After an error, its blocks are read one by one.
const READ_BYTES: usize = 256 << 10;

/// Contiguous intact entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The entry before the first one.
    pub start: LogStart,
    /// The entries.
    pub entries: Vec<LogEntry>,
    /// The index up to which these entries are known to be committed.
    pub commit: Index,
}

impl Run {
    /// Returns the last entry's position.
    pub fn last(&self) -> LogStart {
        self.entries.last().map_or(self.start, LogEntry::position)
    }

    /// Returns the number of entries up to `position`, if the run contains that position.
    fn count_to(&self, position: LogStart) -> Option<usize> {
        let count = usize::try_from(position.index.checked_since(self.start.index)?).ok()?;
        let found =
            count.checked_sub(1).map_or(Some(self.start), |at| self.entries.get(at).map(LogEntry::position));
        (found == Some(position)).then_some(count)
    }
}

/// What is known about the end that a damaged log had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogEnd {
    /// The log ended with this entry.
    At(LogStart),
    /// The hard state is known, but the last entries are lost without a trace.
    InTerm,
    /// Even later votes may be lost.
    #[default]
    Unknown,
}

/// What follows the last intact batch of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tail {
    /// Readable bytes, so that nothing suggests a later batch.
    Visible,
    /// Unreadable bytes.
    Hidden,
    /// Another segment, as the end marker at this place shows.
    Rotated(Place),
    /// The end of the file or an unreadable block, at once or inside the next batch.
    Cut,
}

/// The intact parts of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// The log's owner, unless every header and the end record are lost.
    pub metadata: Option<Metadata>,
    /// The latest hard state that is left.
    pub hard_state: HardState,
    /// The runs, in the order in which they were written. They may overlap.
    pub runs: Vec<Run>,
    /// The end of the log before the damage.
    pub end: LogEnd,
    /// The latest position that the log had recorded with [`Append::promised`].
    pub promised: Option<LogStart>,
    /// The latest intact entry at each index, also from damaged batches.
    entries: BTreeMap<Index, LogEntry>,
    /// The place after the last record that was read.
    place: Option<Place>,
    is_record_latest: bool,
}

impl Remains {
    /// Reads all segments of a directory.
    ///
    /// # Errors
    /// A file cannot be opened, or does not belong to this log.
    pub fn read<D: Disk>(disk: &D) -> Result<Self, WalError> {
        // A running member writes the record after the batch that it describes.
        let mut record = EndRecord::read(disk);
        let mut remains =
            Self { is_record_latest: record.is_some_and(|record| record.is_latest(disk)), ..Self::default() };
        let (mut last_seq, mut rotated_at, mut tail) = (0, None, Tail::Hidden);
        for name in segment_names(disk).map_err(WalError::io(".", "list"))? {
            let segment = Segment::read(disk, &name)?;
            if let Some((header, _)) = segment.header {
                remains.check_owner(&name, header.metadata)?;
                record = record.filter(|record| record.metadata == header.metadata);
            }
            rotated_at = match (segment.header, tail) {
                (Some((header, _)), _) => Some(Place {
                    seq: last_seq,
                    number: header.previous_batches,
                    chain: header.previous_chain,
                }),
                // Without a header, the end of the previous segment shows the same place.
                (None, Tail::Rotated(place)) if segment.seq == last_seq + 1 => Some(place),
                (None, Tail::Visible) if segment.seq == last_seq + 1 => remains.place,
                (None, _) => None,
            };
            last_seq = segment.seq;
            tail = remains.add_segment(&segment, &mut record);
        }
        if let Some(record) = record {
            remains.add_record(&record);
        }
        let record = EndRecord::read(disk).filter(|record| Some(record.metadata) == remains.metadata);
        // A segment gets its name before the record moves to it.
        let was_rotating =
            record.is_some_and(|record| record.cache != CLOSED && Some(record.place) == rotated_at);
        match record.filter(|record| record.place.seq >= last_seq) {
            None if tail != Tail::Visible && was_rotating => remains.end = LogEnd::InTerm,
            None if tail != Tail::Visible => remains.end = LogEnd::Unknown,
            Some(record)
                if tail == Tail::Cut
                    && !(remains.is_record_latest && remains.place == Some(record.place)) =>
            {
                remains.end = LogEnd::InTerm;
            }
            _ => {}
        }
        if let (LogEnd::At(end), Some(run)) = (remains.end, remains.runs.last_mut())
            && run.last() == end
        {
            run.commit = remains.hard_state.commit;
        }
        Ok(remains)
    }

    /// Returns the position that the member must regain before its log is as complete as before the damage. If the last
    /// index is unknown, only an entry of a later term shows that.
    pub fn required(&self) -> Option<LogStart> {
        let end = match self.end {
            LogEnd::At(end) => end,
            LogEnd::InTerm => LogStart { index: Index(NUMBER_MAX), term: self.hard_state.term },
            LogEnd::Unknown => return None,
        };
        Some(self.promised.filter(|promised| end.is_behind(*promised)).unwrap_or(end))
    }

    /// Returns [`Remains::required`] if its index is known.
    pub fn exact_end(&self) -> Option<LogStart> {
        self.required().filter(|end| end.index < Index(NUMBER_MAX))
    }

    /// Returns every intact entry after `applied`, in order but possibly with gaps, for a salvage. Unlike the runs,
    /// the result may include entries that a lost batch had replaced, or that a crash interrupted.
    pub fn entries_after(&self, applied: LogStart) -> Vec<LogEntry> {
        let mut term = applied.term;
        let later = self.entries.range(applied.index.saturating_add(1)..).map(|(_, entry)| entry);
        let ascending = later.filter(|entry| {
            term = term.max(entry.term);
            entry.term == term
        });
        ascending.cloned().collect()
    }

    fn check_owner(&mut self, file: &str, found: Metadata) -> Result<(), WalError> {
        match *self.metadata.get_or_insert(found) {
            expected if expected == found => Ok(()),
            expected => Err(WalError::MetadataMismatch { file: file.to_owned(), expected, found }),
        }
    }

    /// Adds a segment, and the end record when its turn comes.
    fn add_segment(&mut self, segment: &Segment, record: &mut Option<EndRecord>) -> Tail {
        let mut add_record_before = |remains: &mut Self, place: Place| {
            if let Some(record) = record.take_if(|record| !record.place.is_after(place)) {
                remains.add_record(&record);
            }
        };
        let (mut end, mut marker) = (None, None);
        if let Some((header, chain)) = segment.header {
            let place = Place { seq: segment.seq, number: 0, chain };
            add_record_before(self, place);
            self.add_position(place, header.hard_state, header.log_start);
            if header.starts_log() || self.runs.is_empty() {
                self.runs.push(Run { start: header.log_start, ..Run::default() });
            }
            end = Some(BATCHES_OFFSET as usize);
        }
        let (mut loose_from, mut longest) = (0, 0);
        for (range, head) in segment.heads().into_values() {
            add_record_before(self, head.link.into());
            longest = range.end.max(longest);
            let batch = segment.batch(range.clone(), &head);
            if batch.is_some() {
                self.add_loose_entries(segment, loose_from..range.start);
                loose_from = range.end;
            }
            let is_next = self.place == Some(head.link.into());
            // A torn write can leave its padding behind, so padding does not show that earlier batches were durable.
            self.add_promise(head.promised());
            if !is_next && head.is_padding() {
                continue;
            }
            if !is_next {
                self.add_hard_state(head.hard_state);
                self.end = LogEnd::InTerm;
            }
            if let Some((append, chain)) = batch {
                self.add_hard_state(head.hard_state);
                self.add_append(&append, &head);
                self.place =
                    Some(Place { number: head.link.number.saturating_add(1), chain, ..head.link.into() });
                end = (!head.is_end()).then_some(sectors(range.end as u64) as usize);
                marker = head.is_end().then(|| head.link.into());
            }
        }
        self.add_loose_entries(segment, loose_from..segment.bytes.len());
        match end.map(|end| (longest.max(end + SECTOR as usize), segment.readable_from(end))) {
            Some((next_end, readable_end)) if next_end > readable_end => Tail::Cut,
            Some((_, readable_end)) if readable_end == segment.bytes.len() => Tail::Visible,
            _ => marker.map_or(Tail::Hidden, Tail::Rotated),
        }
    }

    fn add_record(&mut self, record: &EndRecord) {
        self.metadata.get_or_insert(record.metadata);
        let follows_damage = self.place != Some(record.place);
        self.add_position(record.place, record.hard_state, record.last);
        if follows_damage && !self.is_record_latest {
            // The damage may have taken later batches too.
            self.end = LogEnd::InTerm;
        }
        self.add_promise(record.promised);
    }

    fn add_position(&mut self, place: Place, hard_state: HardState, last: LogStart) {
        (self.place, self.end) = (Some(place), LogEnd::At(last));
        self.add_hard_state(hard_state);
    }

    fn add_hard_state(&mut self, found: HardState) {
        let order = |state: &HardState| (state.term, !state.vote.is_none(), state.commit);
        self.hard_state = std::cmp::max_by_key(self.hard_state, found, order);
    }

    fn add_promise(&mut self, found: Option<LogStart>) {
        self.promised = LogStart::default().unmet([self.promised, found]);
    }

    fn add_append(&mut self, append: &Append, head: &BatchHead) {
        let previous = match (append.entries.first(), append.log_start) {
            (Some(first), _) => LogStart { index: first.index - 1, term: head.previous_term },
            (None, Some(start)) => start,
            (None, None) => return,
        };
        let kept = self.runs.last().and_then(|run| run.count_to(previous));
        if kept.is_none() || append.log_start.is_some() {
            self.runs.push(Run { start: previous, ..Run::default() });
        }
        let run = self.runs.last_mut().expect("a run contains the previous entry");
        run.entries.truncate(kept.unwrap_or(0));
        run.entries.extend_from_slice(&append.entries);
        run.commit = head.hard_state.commit.min(run.last().index);
        self.end = LogEnd::At(run.last());
        append.entries.iter().for_each(|entry| self.add_entry(entry.clone()));
    }

    fn add_entry(&mut self, entry: LogEntry) {
        if self.entries.get(&entry.index).is_some_and(|earlier| earlier.term != entry.term) {
            self.entries.split_off(&entry.index);
        }
        self.entries.insert(entry.index, entry);
    }

    /// Adds the entries that match their own checksums, in bytes that belong to no intact batch.
    fn add_loose_entries(&mut self, segment: &Segment, Range { start: mut at, end }: Range<usize>) {
        while at < end {
            // A term is never zero. Most of a segment is, so it is skipped quickly.
            const ZEROS: [u8; 64] = [0; 64];
            if segment.bytes[at..].starts_with(&ZEROS) {
                at += ZEROS.len() - 7;
                continue;
            }
            let Some((entry, next)) = codec::find_entry(&segment.bytes, at, end) else {
                at += 1;
                continue;
            };
            // A recycled file also has entries of an earlier segment.
            if entry.index >= segment.first_index {
                self.add_entry(entry);
            }
            at = next;
        }
    }
}

/// The readable bytes of a segment's file.
struct Segment {
    seq: u64,
    first_index: Index,
    bytes: Bytes,
    /// The offsets of the unreadable blocks, in order.
    unreadable: Vec<usize>,
    header: Option<(SegmentHeader, u32)>,
}

impl Segment {
    fn read<D: Disk>(disk: &D, name: &str) -> Result<Self, WalError> {
        let invalid = || WalError::corrupt(name, 0, "the file name is not a valid segment name", None);
        let (seq, first_index) =
            parse_segment_name(name).filter(|(seq, _)| *seq <= NUMBER_MAX).ok_or_else(invalid)?;
        let file = disk.open(name).map_err(WalError::io(name, "open"))?;
        let mut bytes = vec![0; file.len().map_err(WalError::io(name, "measure"))? as usize];
        let mut unreadable = Vec::new();
        let read = |offset: usize, out: &mut [u8]| {
            read_up_to(&file, offset as u64, out.len())
                .map(|found| out[..found.len()].copy_from_slice(&found))
        };
        for (offset, chunk) in (0..).step_by(READ_BYTES).zip(bytes.chunks_mut(READ_BYTES)) {
            if read(offset, chunk).is_err() {
                for (offset, block) in
                    (offset..).step_by(BLOCK as usize).zip(chunk.chunks_mut(BLOCK as usize))
                {
                    if read(offset, block).is_err() {
                        unreadable.push(offset);
                    }
                }
            }
        }
        let mut copies =
            bytes.chunks(SECTOR as usize).take(2).filter_map(|copy| SegmentHeader::decode(copy).ok());
        let header =
            copies.find(|(header, _)| header.seq == seq && header.log_start.index <= Index(NUMBER_MAX));
        Ok(Self { seq, first_index, bytes: bytes.into(), unreadable, header })
    }

    /// Returns the offset up to which the file can be read from `start` on.
    fn readable_from(&self, start: usize) -> usize {
        let block = self.unreadable.iter().find(|block| **block + BLOCK as usize > start);
        block.copied().unwrap_or(self.bytes.len())
    }

    /// Returns the intact heads of this segment's batches, by number, with the byte range of each batch.
    fn heads(&self) -> BTreeMap<u64, (Range<usize>, BatchHead)> {
        let mut own = self.header.map(|(_, crc)| crc);
        let mut heads = BTreeMap::new();
        let mut offset = BATCHES_OFFSET as usize;
        while offset < self.bytes.len() {
            let is_own =
                |link: Link| link.seq == self.seq && *own.get_or_insert(link.segment) == link.segment;
            let (head, mut is_own) = (BatchHead::decode(&self.bytes[offset..]), is_own);
            let mut step = SECTOR as usize;
            if let Some(head) = head.filter(|head| is_own(head.link)) {
                let range = offset..offset.saturating_add(usize::try_from(head.len).unwrap_or(usize::MAX));
                // A misdirected write can leave a head without its batch, on top of other batches.
                if self.batch(range.clone(), &head).is_some() {
                    step = sectors(head.len) as usize;
                    heads.insert(head.link.number, (range, head));
                } else {
                    heads.entry(head.link.number).or_insert((range, head));
                }
            }
            offset += step;
        }
        heads
    }

    /// Returns a batch's append and the chain after it, if the batch is intact.
    fn batch(&self, range: Range<usize>, head: &BatchHead) -> Option<(Append, u32)> {
        let bytes = (range.end <= self.bytes.len()).then(|| self.bytes.slice(range))?;
        let batch = codec::decode_batch(&bytes, head).ok()?;
        let is_valid = |entry: &LogEntry| (1..NUMBER_MAX).contains(&entry.index.0);
        (batch.append.entries.iter().all(is_valid) && head.log_start.index <= Index(NUMBER_MAX))
            .then_some((batch.append, batch.chain))
    }
}
