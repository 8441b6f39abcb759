//! A reader for etcd's write-ahead log.
//!
//! A segment is a sequence of frames. A frame starts with the record's length as 8 little-endian bytes, whose
//! top byte encodes the padding to a multiple of 8. The record follows as a protobuf message with a kind, a
//! CRC-32C and data. The checksum is chained across records and segments. A new segment starts with the
//! checksum so far, the member's IDs and the hard state. The last record of the last segment is followed by
//! zeros, or by the remains of a torn write.
//!
//! Invariants: the files are never changed, and only the entries' locations are kept in memory.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_core::bolt::message::{Field, fields};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{HardState, LogStart, Metadata};

const FRAME_BYTES: u64 = 8;
/// A torn write ends at a multiple of this size.
const SECTOR: u64 = 512;
const BUFFER_BYTES: usize = 1 << 20;

pub(super) const KIND_METADATA: i64 = 1;
pub(super) const KIND_ENTRY: i64 = 2;
pub(super) const KIND_STATE: i64 = 3;
pub(super) const KIND_CRC: i64 = 4;
pub(super) const KIND_SNAPSHOT: i64 = 5;

/// The type of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdEntryKind {
    /// A request, or an empty entry.
    Normal,
    /// A membership change.
    ConfChange,
}

/// An entry as etcd wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdEntry {
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
    /// The type of `data`.
    pub kind: EtcdEntryKind,
    /// A protobuf message.
    pub data: Bytes,
}

/// A log that was read and verified.
#[derive(Debug)]
pub struct EtcdLog {
    /// The member and cluster IDs.
    pub metadata: Metadata,
    /// The last hard state that was written.
    pub hard_state: HardState,
    /// The snapshots that the log records, in order.
    pub snapshots: Vec<LogStart>,
    /// A description of the torn write at the end of the log, if any.
    pub torn: Option<String>,
    segments: Vec<(PathBuf, File)>,
    first: Index,
    locations: VecDeque<Location>,
    /// The segment and offset of the record of each of `snapshots`.
    snapshot_records: Vec<(u32, u64)>,
}

/// The location of an entry's record.
#[derive(Clone, Copy, Debug)]
struct Location {
    term: Term,
    offset: u64,
    len: u32,
    segment: u32,
}

struct Record {
    kind: i64,
    crc: u32,
    data: Bytes,
}

impl Record {
    fn parse(bytes: &Bytes) -> Result<Self, String> {
        let mut record = Self { kind: 0, crc: 0, data: Bytes::new() };
        fields(bytes, |field, value| match (field, value) {
            (1, Field::Int(kind)) => record.kind = kind,
            (2, Field::Int(crc)) => record.crc = u32::try_from(crc).unwrap_or_default(),
            (3, Field::Bytes(data)) => record.data = bytes.slice_ref(data),
            _ => {}
        })?;
        Ok(record)
    }
}

/// Decodes the protobuf message of an entry.
pub(crate) fn parse_entry(data: &Bytes) -> Result<EtcdEntry, String> {
    let (mut kind, mut term, mut index, mut body) = (0, 0, 0, Bytes::new());
    fields(data, |field, value| match (field, value) {
        (1, Field::Int(number)) => kind = number,
        (2, Field::Int(number)) => term = number.cast_unsigned(),
        (3, Field::Int(number)) => index = number.cast_unsigned(),
        (4, Field::Bytes(bytes)) => body = data.slice_ref(bytes),
        _ => {}
    })?;
    let kind = match kind {
        0 => EtcdEntryKind::Normal,
        1 => EtcdEntryKind::ConfChange,
        other => return Err(format!("entry {index} has the unknown kind {other}")),
    };
    Ok(EtcdEntry { term: Term(term), index: Index(index), kind, data: body })
}

/// Rejects an impossibly large index, so that arithmetic on indexes cannot overflow.
fn check_index(index: Index) -> Result<(), String> {
    if index > Index(u64::MAX / 2) { Err(format!("index {index} is out of range")) } else { Ok(()) }
}

/// Decodes the integer fields 1 to 3 of a message.
fn numbers(data: &[u8]) -> Result<[u64; 3], String> {
    let mut numbers = [0; 3];
    fields(data, |field, value| {
        if let (1..=3, Field::Int(number)) = (field, value) {
            numbers[usize::try_from(field - 1).unwrap_or_default()] = number.cast_unsigned();
        }
    })?;
    Ok(numbers)
}

/// Returns the names of a directory's segments, in order.
pub(crate) fn segment_names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".wal") {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns whether a file starts with a checksum record, as every etcd segment does.
pub(crate) fn is_segment(path: &Path) -> io::Result<bool> {
    let mut head = [0; 10];
    let mut file = File::open(path)?;
    Ok(file.read_exact(&mut head).is_ok()
        && head[0] < 0x10
        && head[1..7] == [0; 6]
        && head[8..] == [0x08, 0x04])
}

/// How a segment ends.
enum End {
    /// With zeros or at the end of the file.
    Clean,
    /// With an incomplete record: its offset and a description.
    Torn(u64, String),
}

impl EtcdLog {
    /// Reads and verifies the log in a directory.
    ///
    /// # Errors
    /// The log is damaged. The message names the file and the offset.
    pub fn open(dir: &Path) -> Result<Self, String> {
        let names = segment_names(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        let mut log = Self {
            metadata: Metadata::default(),
            hard_state: HardState::default(),
            snapshots: Vec::new(),
            torn: None,
            segments: Vec::new(),
            first: Index(1),
            locations: VecDeque::new(),
            snapshot_records: Vec::new(),
        };
        let mut sum = 0;
        let mut before: Option<u64> = None;
        for (at, name) in names.iter().enumerate() {
            let path = dir.join(name);
            let number = name.split_once('-').and_then(|(number, _)| u64::from_str_radix(number, 16).ok());
            let number = number.ok_or_else(|| damaged(&path, "the file name is not a valid segment name"))?;
            if before.is_some_and(|before| before.checked_add(1) != Some(number)) {
                return Err(damaged(&path, "the previous segment is missing"));
            }
            before = Some(number);
            let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let end = log.read_segment(&path, &file, at, &mut sum)?;
            if let End::Torn(offset, what) = end {
                let what = format!("{what} at offset {offset}");
                if at + 1 < names.len() {
                    return Err(damaged(&path, &what));
                }
                log.torn = Some(format!("{}: {what}", path.display()));
            }
            log.segments.push((path, file));
        }
        if log.metadata.member_id.is_none() {
            return Err(damaged(dir, "no segment contains a member ID"));
        }
        Ok(log)
    }

    fn read_segment(
        &mut self,
        path: &Path,
        file: &File,
        segment: usize,
        sum: &mut u32,
    ) -> Result<End, String> {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        let len = file.metadata().map_err(failed)?.len();
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut offset = 0;
        while len - offset >= FRAME_BYTES {
            let mut frame = [0; FRAME_BYTES as usize];
            reader.read_exact(&mut frame).map_err(failed)?;
            if frame == [0; FRAME_BYTES as usize] {
                return Ok(End::Clean);
            }
            let top = frame[7];
            frame[7] = 0;
            let record_len = u64::from_le_bytes(frame);
            let padding = if top & 0x80 == 0 { 0 } else { u64::from(top & 7) };
            let start = offset + FRAME_BYTES;
            if record_len.saturating_add(padding) > len - start {
                return Ok(End::Torn(offset, "a record reaches beyond the end of the file".to_owned()));
            }
            let mut bytes =
                vec![0; usize::try_from(record_len + padding).map_err(|error| error.to_string())?];
            reader.read_exact(&mut bytes).map_err(failed)?;
            let bytes = Bytes::from(bytes);
            let record_bytes = bytes.slice(..bytes.len() - usize::try_from(padding).unwrap_or_default());
            let record = match Record::parse(&record_bytes) {
                Ok(record) if record.kind == KIND_CRC => {
                    if *sum != 0 && record.crc != *sum {
                        return Err(damaged(
                            path,
                            &format!("the checksum at offset {offset} does not match the preceding records"),
                        ));
                    }
                    *sum = record.crc;
                    offset = start + bytes.len() as u64;
                    continue;
                }
                Ok(record) if crc32c::crc32c_append(*sum, &record.data) == record.crc => record,
                _ if has_empty_sector(&bytes, start) => {
                    return Ok(End::Torn(offset, "a record was only partly written".to_owned()));
                }
                _ => {
                    return Err(damaged(
                        path,
                        &format!("a record at offset {offset} does not match its checksum"),
                    ));
                }
            };
            *sum = record.crc;
            let place = Location {
                term: Term::ZERO,
                offset: start,
                len: u32::try_from(record_len).map_err(|error| error.to_string())?,
                segment: u32::try_from(segment).map_err(|error| error.to_string())?,
            };
            self.take(&record, place).map_err(|what| damaged(path, &format!("{what} (offset {offset})")))?;
            offset = start + bytes.len() as u64;
        }
        Ok(End::Clean)
    }

    fn take(&mut self, record: &Record, place: Location) -> Result<(), String> {
        match record.kind {
            KIND_METADATA => {
                let [member_id, cluster_id, _] = numbers(&record.data)?;
                let metadata = Metadata { cluster_id, member_id: MemberId(member_id) };
                if self.metadata != Metadata::default() && self.metadata != metadata {
                    return Err("segments of two members are mixed".to_owned());
                }
                self.metadata = metadata;
            }
            KIND_STATE => {
                let [term, vote, commit] = numbers(&record.data)?;
                self.hard_state = HardState { term: Term(term), vote: MemberId(vote), commit: Index(commit) };
            }
            KIND_SNAPSHOT => {
                let [index, term, _] = numbers(&record.data)?;
                check_index(Index(index))?;
                // Drop entries only up to the previous snapshot, which is needed if this snapshot's file is
                // missing.
                if let Some(last) = self.snapshots.last().map(|last| last.index) {
                    while self.first <= last && self.locations.pop_front().is_some() {
                        self.first += 1;
                    }
                }
                self.snapshots.push(LogStart { index: Index(index), term: Term(term) });
                self.snapshot_records.push((place.segment, place.offset));
            }
            KIND_ENTRY => {
                let entry = parse_entry(&record.data)?;
                self.place(entry.index, Location { term: entry.term, ..place })?;
            }
            other => return Err(format!("unknown record kind {other}")),
        }
        Ok(())
    }

    /// Adds an entry, which replaces any entries from its index onwards.
    fn place(&mut self, index: Index, place: Location) -> Result<(), String> {
        check_index(index)?;
        let follows_snapshot = || self.snapshots.iter().any(|snapshot| snapshot.index + 1 == index);
        let end = self.first + self.locations.len() as u64;
        if self.locations.is_empty() || index < self.first || (index > end && follows_snapshot()) {
            self.locations.clear();
            self.first = index;
        } else if index > end {
            return Err(format!("the entries {end} to {} are missing", index - 1));
        }
        self.locations.truncate(usize::try_from(index - self.first).map_err(|error| error.to_string())?);
        self.locations.push_back(place);
        Ok(())
    }

    /// Drops the entries that a committed snapshot supersedes. If the snapshot contradicts the log, it came from a
    /// leader, and the entries after it that were written earlier are void too (Raft, figure 13).
    pub fn discard_through(&mut self, snapshot: LogStart) {
        let record =
            self.snapshots.iter().rposition(|known| *known == snapshot).map(|at| self.snapshot_records[at]);
        let contradicts = self.location_of(snapshot.index).is_some_and(|place| place.term != snapshot.term);
        while self.first <= snapshot.index && self.locations.pop_front().is_some() {
            self.first += 1;
        }
        if self.locations.front().is_none_or(|next| contradicts && Some((next.segment, next.offset)) < record)
        {
            self.locations.clear();
            self.first = snapshot.index + 1;
        }
    }

    /// Returns the index of the first available entry.
    pub fn first(&self) -> Index {
        self.first
    }

    /// Returns the index of the last entry, or `first() - 1` if there are no entries.
    pub fn last(&self) -> Index {
        (self.first + self.locations.len() as u64).saturating_sub(1)
    }

    fn location_of(&self, index: Index) -> Option<&Location> {
        self.locations.get(usize::try_from(index.checked_since(self.first)?).ok()?)
    }

    /// Returns the term of an entry or of a recorded snapshot.
    pub fn term(&self, index: Index) -> Option<Term> {
        let snapshot = self.snapshots.iter().find(|snapshot| snapshot.index == index);
        self.location_of(index).map(|place| place.term).or(snapshot.map(|snapshot| snapshot.term))
    }

    /// Returns the approximate size of an entry, or 0 if the entry does not exist.
    pub fn entry_bytes(&self, index: Index) -> u64 {
        self.location_of(index).map_or(0, |place| place.len.into())
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// The entry does not exist or cannot be read.
    pub fn entry(&self, index: Index) -> Result<EtcdEntry, String> {
        let place = self.location_of(index).ok_or_else(|| format!("the log has no entry {index}"))?;
        let (path, file) = &self.segments[place.segment as usize];
        let mut bytes = vec![0; place.len as usize];
        file.read_exact_at(&mut bytes, place.offset)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        let entry = Record::parse(&bytes.into()).and_then(|record| parse_entry(&record.data));
        entry.map_err(|what| damaged(path, &what))
    }
}

/// Returns whether the record contains an all-zero sector, which indicates a torn write.
fn has_empty_sector(bytes: &[u8], start: u64) -> bool {
    let first = usize::try_from(SECTOR - start % SECTOR).unwrap_or_default().min(bytes.len());
    let (head, rest) = bytes.split_at(first);
    let empty = |part: &[u8]| !part.is_empty() && part.iter().all(|byte| *byte == 0);
    empty(head) || rest.chunks(SECTOR as usize).any(empty)
}

/// Formats an error about one of etcd's files.
pub(crate) fn damaged(path: &Path, what: &str) -> String {
    format!("{} cannot be taken over: {what}", path.display())
}

#[cfg(test)]
mod tests;
