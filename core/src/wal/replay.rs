//! Reads the log once, when it is opened.
//!
//! Every segment except the last is validated by the next segment's header, which records its batch count and
//! final chain. Anything that fails verification there is corruption. In the last segment, the first batch
//! that fails verification marks the end. If the end record or a later write to the segment follows, the failed
//! batch was synced, so this is corruption too. Otherwise it is a torn write, which the caller erases.
//! Apart from the entries, only one batch is held in memory.
//!
//! A crashed process's writes may be in the page cache but not on disk, and after a failed sync the cache
//! marks such data clean (ATC'20). Only the last write can be in that state. Unless the end record covers it, it is
//! rewritten with the same bytes and synced before the member acts on it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::codec::{
    self, BATCHES_OFFSET, Batch, BatchHead, HEAD_LEN, HeaderDamage, Link, NUMBER_MAX, SegmentHeader, sectors,
};
use super::end::{EndRecord, Place};
use super::extent::Extent;
use super::repair::{Hole, RepairedBatch, repair};
use super::segment::{
    ActiveSegment, GROW_BYTES, Segment, parse_segment_name, read_up_to, segment_name, segment_names,
    void_replaced,
};
use super::{Damaged, EntryId, HardState, Recovered, TailReport, WalError, WalOptions};
use crate::disk::{Disk, DiskFile, SECTOR};
use crate::types::Index;

/// The read size when scanning a segment.
const SCAN_BYTES: usize = 64 << 10;

/// A log that was read and repaired.
#[derive(Debug)]
pub(super) struct ReplayedLog<F> {
    pub(super) recovered: Recovered,
    pub(super) extent: Extent,
    pub(super) full: VecDeque<Segment>,
    pub(super) active: ActiveSegment<F>,
    /// The segments that a rebuilt log has replaced.
    pub(super) superseded: Vec<String>,
    pub(super) tail: Tail,
}

/// The parts of the active segment that must be written before the log is used.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// The offset and the bytes of the last write, unless that write is known to be durable.
    pub(super) unproven: Option<(u64, Vec<u8>)>,
    /// The remains of a torn write.
    pub(super) torn: Range<u64>,
}

/// A segment's file and header.
struct OpenSegment<F> {
    name: String,
    file: F,
    len: u64,
    header: SegmentHeader,
    crc: u32,
}

/// The contents of an offset where a batch may start.
enum BatchProbe {
    Batch {
        head: BatchHead,
        batch: Batch,
    },
    /// Zeros, or stale bytes from an older segment.
    Nothing,
    /// A damaged batch of this segment. `len` is set if its head is intact.
    Damaged {
        what: &'static str,
        entry: Option<EntryId>,
        len: Option<u64>,
    },
}

/// Returns whether the hard state `after` may follow `before` without breaking a Raft promise.
pub(super) fn may_follow(before: &HardState, after: &HardState) -> bool {
    let vote_kept = after.term > before.term || before.vote.is_none() || before.vote == after.vote;
    after.term >= before.term && after.commit >= before.commit && vote_kept
}

/// Reads the log in the directory and repairs its end.
pub(super) fn replay<D: Disk>(disk: &D, options: WalOptions) -> Result<ReplayedLog<D::File>, WalError> {
    let fsync = options.fsync;
    // A running member writes the record after the batch that it describes.
    let record = EndRecord::read(disk);
    if fsync {
        // Make the file names durable, so that a segment read now cannot disappear in the next crash.
        disk.sync_dir().map_err(WalError::io(".", "sync"))?;
    }
    let mut names = segment_names(disk).map_err(WalError::io(".", "list"))?;
    let mut segments: Vec<OpenSegment<D::File>> = Vec::with_capacity(names.len());
    while let Some(name) = names.pop_if(|_| segments.last().is_none_or(|later| !later.header.starts_log())) {
        segments.push(open_segment(disk, name, fsync)?);
    }
    segments.reverse();
    segments.windows(2).try_for_each(|pair| check_order(&pair[0], &pair[1]))?;
    let first = segments.first().ok_or(WalError::Missing)?;
    let mut state = State {
        recovered: Recovered {
            metadata: first.header.metadata,
            log_start: first.header.log_start,
            hard_state: first.header.hard_state,
            ..Recovered::default()
        },
        extent: Extent::empty(first.header.log_start),
        full: VecDeque::new(),
        holes: BTreeMap::new(),
    };
    let last = segments.pop().expect("there is at least one segment");
    for (at, segment) in segments.iter().enumerate() {
        let next = &segments.get(at + 1).unwrap_or(&last).header;
        state.read_full(segment, next, fsync)?;
    }
    drop(segments);
    let record = record.filter(|record| record.metadata == last.header.metadata);
    Ok(ReplayedLog { superseded: names, ..state.read_last(last, record, options)? })
}

struct State {
    recovered: Recovered,
    extent: Extent,
    full: VecDeque<Segment>,
    /// The damaged entries that are still part of the log, by index.
    holes: BTreeMap<Index, Damaged>,
}

impl State {
    /// Reads a segment that is followed by another.
    fn read_full<F: DiskFile>(
        &mut self,
        opened: &OpenSegment<F>,
        next: &SegmentHeader,
        fsync: bool,
    ) -> Result<(), WalError> {
        let mut segment = opened.segment();
        let (mut offset, mut link) = (BATCHES_OFFSET, opened.link());
        while link.number < next.previous_batches {
            let (what, entry) = match opened.batch_at(offset, &link)? {
                BatchProbe::Batch { head, batch, .. } if !head.is_end() => {
                    self.apply(&opened.name, offset, &head, &batch, &mut segment)?;
                    (offset, link) = (offset + sectors(head.len), link.after(&batch));
                    continue;
                }
                BatchProbe::Damaged { what, entry, .. } => {
                    (format!("{what}, in a segment that is not the last"), entry)
                }
                BatchProbe::Batch { .. } | BatchProbe::Nothing => {
                    let what = format!(
                        "batch {} of {} is missing, in a segment that is not the last",
                        link.number + 1,
                        next.previous_batches
                    );
                    (what, None)
                }
            };
            let last = link.number + 1 == next.previous_batches;
            let chain = last.then_some(next.previous_chain);
            (offset, link) = self
                .repair(opened, offset, &link, chain, &mut segment, fsync)?
                .ok_or_else(|| WalError::corrupt(&opened.name, offset, what, entry))?;
        }
        let same_end = link.chain == next.previous_chain
            && self.recovered.hard_state == next.hard_state
            && self.extent.last == next.log_start;
        if !same_end {
            let what = "the segment's final state differs from the next segment's initial state";
            return Err(WalError::corrupt(&opened.name, offset, what, None));
        }
        self.full.push_back(segment);
        Ok(())
    }

    /// Reads the last segment, and finds a torn write at its end.
    fn read_last<F: DiskFile>(
        mut self,
        opened: OpenSegment<F>,
        record: Option<EndRecord>,
        options: WalOptions,
    ) -> Result<ReplayedLog<F>, WalError> {
        let mut segment = opened.segment();
        let (mut offset, mut link) = (BATCHES_OFFSET, opened.link());
        let synced = record.map(|record| record.place);
        let was_synced = |link: Link| synced.is_some_and(|synced| synced.is_after(link.into()));
        // The start of the last write, unless that write is known to be durable.
        let mut unproven = None;
        // The length that release 0.1.0 gives a first segment. It extends the file only after a batch has passed its end.
        let mut grown = BATCHES_OFFSET;
        // Only the releases without an end record and padding have written beyond the end of a file.
        let mut may_be_filled = record.is_none();
        let (what, torn_end) = loop {
            if synced.is_some_and(|synced| {
                Place { chain: synced.chain, ..link.into() } == synced && synced.chain != link.chain
            }) {
                return Err(WalError::corrupt(
                    &opened.name,
                    offset,
                    "an older batch has replaced the last one",
                    None,
                ));
            }
            let (what, entry, len) = match opened.batch_at(offset, &link)? {
                BatchProbe::Batch { head, .. } if head.is_end() => {
                    let missing = segment_name(opened.header.seq + 1, self.extent.last.index + 1);
                    let what = format!(
                        "the file is missing, although {} ends with a continuation marker",
                        opened.name
                    );
                    return Err(WalError::corrupt(&missing, 0, what, None));
                }
                BatchProbe::Batch { head, batch } => {
                    self.apply(&opened.name, offset, &head, &batch, &mut segment)?;
                    may_be_filled &= !head.is_padding();
                    if !head.is_padding() {
                        unproven = (!was_synced(link)).then_some(offset);
                    }
                    (offset, link) = (offset + sectors(head.len), link.after(&batch));
                    if offset > grown {
                        grown = offset + GROW_BYTES;
                    }
                    continue;
                }
                BatchProbe::Damaged { what, entry, len } => (Some(what), entry, len),
                BatchProbe::Nothing => (None, None, None),
            };
            let end = offset + len.map_or(0, sectors);
            let later = opened.later_heads(end, &link)?;
            let is_followed = later.iter().any(|(_, head)| !head.is_padding());
            if !is_followed && !was_synced(link) {
                let end = later.last().map_or(end, |(at, _)| at + SECTOR);
                let what = what.or(later.first().map(|_| "only the padding of a batch was written"));
                break (what, end.max(offset + what.map_or(0, |_| SECTOR)));
            }
            let what = format!(
                "{}, and batch {} was durable",
                what.unwrap_or("a batch is missing"),
                link.number + 1
            );
            (offset, link) = self
                .repair(&opened, offset, &link, None, &mut segment, options.fsync)?
                .ok_or_else(|| WalError::corrupt(&opened.name, offset, what, entry))?;
            unproven = None;
        };
        // The end record may be lost or outdated, so the file's length is checked too.
        let is_filled = may_be_filled
            && (opened.len >= options.segment_bytes
                || [offset, grown] == [opened.len; 2] && grown > GROW_BYTES);
        if !is_filled && opened.ends_within(offset, &link)? {
            return Err(WalError::corrupt(&opened.name, opened.len, "the file is cut short", None));
        }
        let read_from = |start| opened.read(start, (offset - start) as usize).map(|bytes| (start, bytes));
        let unproven = unproven.map(read_from).transpose()?;
        if let Some(what) = what {
            self.recovered.tail = TailReport::Torn { file: opened.name.clone(), offset, what };
        }
        self.recovered.records_snapshots |= synced == Some(link.into());
        self.recovered.damaged = self.holes.into_values().collect();
        let tail = Tail { unproven, torn: offset..torn_end.min(opened.len) };
        let active = ActiveSegment { file: opened.file, segment, len: opened.len.max(offset), offset, link };
        let Self { recovered, extent, full, .. } = self;
        Ok(ReplayedLog { recovered, extent, full, active, superseded: Vec::new(), tail })
    }

    /// Applies a batch that was durable and is damaged, and restores its head and trailer on disk. Returns
    /// the next batch's offset and link. `chain` is the expected chain if no batch follows in this segment.
    fn repair<F: DiskFile>(
        &mut self,
        opened: &OpenSegment<F>,
        offset: u64,
        link: &Link,
        chain: Option<u32>,
        segment: &mut Segment,
        fsync: bool,
    ) -> Result<Option<(u64, Link)>, WalError> {
        let next = opened.batch_after(offset + SECTOR, link)?;
        let end = match &next {
            Some((next, _)) => *next,
            None => {
                let head = BatchHead::decode(&opened.read(offset, HEAD_LEN)?);
                let len = head.filter(|head| head.link == *link).map_or(SECTOR, |head| head.len);
                offset + sectors(len.min(opened.len))
            }
        };
        if end > opened.len {
            return Ok(None);
        }
        let bytes = Bytes::from(opened.read(offset, (end - offset) as usize)?);
        let chain = next.map(|(_, chain)| chain).or(chain);
        let Some(repaired) = repair(&bytes, link, chain, &self.extent) else { return Ok(None) };
        let RepairedBatch { head, batch, holes, head_bytes, trailer_bytes } = repaired;
        self.apply(&opened.name, offset, &head, &batch, segment)?;
        for hole in holes {
            let at = offset + hole.offset;
            let Hole { id, data_len, crc, .. } = hole;
            let damaged = Damaged { id, data_len, crc, file: opened.name.clone(), offset: at };
            self.holes.insert(id.index, damaged);
        }
        let io = |op| WalError::io(&opened.name, op);
        let trailer = offset + head.len - trailer_bytes.len() as u64;
        opened.file.write_all_at(offset, &head_bytes).map_err(io("write"))?;
        opened.file.write_all_at(trailer, &trailer_bytes).map_err(io("write"))?;
        if fsync {
            opened.file.sync_data().map_err(io("sync"))?;
        }
        Ok(Some((offset + sectors(head.len), link.after(&batch))))
    }

    /// Applies a batch by the same rules as [`super::Wal::append`].
    fn apply(
        &mut self,
        file: &str,
        offset: u64,
        head: &BatchHead,
        batch: &Batch,
        segment: &mut Segment,
    ) -> Result<(), WalError> {
        let append = &batch.append;
        let entry = append.entries.first().map(|entry| EntryId { term: entry.term, index: entry.index });
        let corrupt = |what| WalError::corrupt(file, offset, what, entry);
        if !may_follow(&self.recovered.hard_state, &head.hard_state) {
            return Err(corrupt("the hard state regresses"));
        }
        if append.entries.last().map_or(head.log_start.index, |entry| entry.index) > Index(NUMBER_MAX) {
            return Err(corrupt("an index is out of range"));
        }
        // After the first segments were released, a batch may replace entries that this replay never saw.
        let first = append.entries.first().map_or(Index::MAX, |entry| entry.index);
        let replaces_all = append.log_start.is_none() && first <= self.extent.start.index;
        if first == Index::ZERO
            || !replaces_all && self.extent.previous_term(append) != Some(head.previous_term)
        {
            return Err(corrupt("the batch does not continue the log"));
        }
        if append.log_start.is_some() || replaces_all {
            self.recovered.entries.clear();
            self.holes.clear();
        } else if !append.entries.is_empty() {
            self.holes.split_off(&first);
            self.recovered.entries.truncate((first - self.extent.start.index - 1) as usize);
        }
        self.recovered.entries.extend_from_slice(&append.entries);
        self.extent.apply(append, head.previous_term);
        self.recovered.log_start = self.extent.start;
        self.recovered.hard_state = head.hard_state;
        self.recovered.promised = self.extent.last.unmet([self.recovered.promised, head.promised()]);
        self.recovered.records_snapshots = head.is_padding();
        void_replaced(&mut self.full, append);
        segment.record_append(append, &self.extent);
        Ok(())
    }
}

impl Link {
    fn after(&self, batch: &Batch) -> Self {
        Self { number: self.number + 1, chain: batch.chain, ..*self }
    }
}

impl<F: DiskFile> OpenSegment<F> {
    fn segment(&self) -> Segment {
        Segment { name: self.name.clone(), seq: self.header.seq, index_max: Index::ZERO }
    }

    fn link(&self) -> Link {
        Link { seq: self.header.seq, segment: self.crc, number: 0, chain: self.crc }
    }

    fn batch_at(&self, offset: u64, link: &Link) -> Result<BatchProbe, WalError> {
        let damaged = |what| Ok(BatchProbe::Damaged { what, entry: None, len: None });
        let sector = self.read(offset, SECTOR as usize)?;
        let Some(head) = BatchHead::decode(&sector) else {
            if codec::resembles(&sector, link) {
                return damaged("a batch's head does not match its checksum");
            }
            return Ok(BatchProbe::Nothing);
        };
        if (head.link.seq, head.link.segment) != (link.seq, link.segment) {
            return Ok(BatchProbe::Nothing);
        }
        if head.link != *link {
            return damaged("a batch is out of sequence");
        }
        if head.len > self.len.saturating_sub(offset) {
            return damaged("a batch reaches beyond the end of the file");
        }
        let raw = if head.len <= SECTOR {
            Bytes::from(sector).slice(..head.len as usize)
        } else {
            Bytes::from(self.read(offset, head.len as usize)?)
        };
        if raw.len() as u64 != head.len {
            return damaged("the file became shorter while it was read");
        }
        match codec::decode_batch(&raw, &head) {
            Ok(batch) => Ok(BatchProbe::Batch { head, batch }),
            Err(damage) => {
                Ok(BatchProbe::Damaged { what: damage.what, entry: damage.entry, len: Some(head.len) })
            }
        }
    }

    /// Returns whether the file ends before the end of the batch that would start at `offset`.
    fn ends_within(&self, offset: u64, link: &Link) -> Result<bool, WalError> {
        let head = BatchHead::decode(&self.read(offset, HEAD_LEN)?).filter(|head| head.link == *link);
        Ok(self.len.saturating_sub(offset) < head.map_or(SECTOR, |head| head.len.max(SECTOR)))
    }

    /// Returns the offsets and heads of this segment's batches, at or after `from`, that follow `link`'s batch. The
    /// list ends with the first batch of a later write.
    fn later_heads(&self, from: u64, link: &Link) -> Result<Vec<(u64, BatchHead)>, WalError> {
        let mut heads = Vec::new();
        for offset in (from..self.len).step_by(SCAN_BYTES) {
            let chunk = self.read(offset, SCAN_BYTES)?;
            for (at, sector) in (offset..).step_by(SECTOR as usize).zip(chunk.chunks(SECTOR as usize)) {
                let Some(head) = BatchHead::decode(sector) else { continue };
                if (head.link.seq, head.link.segment) == (link.seq, link.segment)
                    && head.link.number > link.number
                {
                    heads.push((at, head));
                    if !head.is_padding() {
                        return Ok(heads);
                    }
                }
            }
        }
        Ok(heads)
    }

    /// Returns the offset and stored chain of the batch that directly follows `link`'s batch.
    fn batch_after(&self, from: u64, link: &Link) -> Result<Option<(u64, u32)>, WalError> {
        let next =
            self.later_heads(from, link)?.into_iter().find(|(_, head)| head.link.number == link.number + 1);
        Ok(next.map(|(at, head)| (at, head.link.chain)))
    }

    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, WalError> {
        read(&self.file, &self.name, offset, len)
    }
}

/// Reads `len` bytes, or fewer at the end of the file. A bad sector and a checksumming file system report damage as an
/// error.
fn read<F: DiskFile>(file: &F, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, WalError> {
    let unreadable =
        |error| WalError::corrupt(name, offset, format!("the file cannot be read: {error}"), None);
    read_up_to(file, offset, len).map_err(unreadable)
}

/// Opens a segment and restores a damaged copy of its header from the other copy.
fn open_segment<D: Disk>(disk: &D, name: String, fsync: bool) -> Result<OpenSegment<D::File>, WalError> {
    let io = |op| WalError::io(&name, op);
    let Some((seq, first_index)) = parse_segment_name(&name) else {
        return Err(WalError::corrupt(&name, 0, "the file name is not a valid segment name", None));
    };
    let file = disk.open(&name).map_err(io("open"))?;
    let len = file.len().map_err(io("measure"))?;
    let sectors = read(&file, &name, 0, BATCHES_OFFSET as usize)?;
    let (one, two) = sectors.split_at(sectors.len().min(SECTOR as usize));
    let copies = [SegmentHeader::decode(one), SegmentHeader::decode(two)];
    let (header, crc) = match copies {
        [Err(HeaderDamage::Version(found)), _] | [_, Err(HeaderDamage::Version(found))] => {
            return Err(WalError::Version { file: name, found });
        }
        [Ok(header), _] | [_, Ok(header)] => header,
        [Err(HeaderDamage::Bytes), Err(HeaderDamage::Bytes)] => {
            return Err(WalError::corrupt(&name, 0, "both copies of the segment's header are damaged", None));
        }
    };
    if header.seq != seq || header.log_start.index.checked_add(1) != Some(first_index) {
        let what = format!(
            "the header belongs to segment {:x}, which starts after index {:x}",
            header.seq, header.log_start.index
        );
        return Err(WalError::corrupt(&name, 0, what, None));
    }
    if seq.max(first_index.0) > NUMBER_MAX {
        return Err(WalError::corrupt(&name, 0, "the segment's number or index is out of range", None));
    }
    if copies[0] != copies[1] {
        file.write_all_at(0, &header.encode().0.repeat(2)).map_err(io("write"))?;
        if fsync {
            file.sync_data().map_err(io("sync"))?;
        }
    }
    Ok(OpenSegment { name, file, len: len.max(BATCHES_OFFSET), header, crc })
}

fn check_order<F>(before: &OpenSegment<F>, segment: &OpenSegment<F>) -> Result<(), WalError> {
    if before.header.metadata != segment.header.metadata {
        return Err(WalError::MetadataMismatch {
            file: segment.name.clone(),
            expected: before.header.metadata,
            found: segment.header.metadata,
        });
    }
    if before.header.seq.checked_add(1) != Some(segment.header.seq) {
        let what = format!("the segments between {} and this segment are missing", before.name);
        return Err(WalError::corrupt(&segment.name, 0, what, None));
    }
    Ok(())
}
