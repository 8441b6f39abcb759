//! The write-ahead log, which makes Raft's entries and hard state durable one group commit at a time.
//!
//! [`Wal`] owns the segment files of one directory, accessed through [`Disk`](crate::disk::Disk). An append
//! is one batch and one sync, and is atomic across a crash. The log is read only once, in [`Wal::open`].
//!
//! Invariants:
//! - An append that has returned survives every crash, and the hard state never goes back.
//! - A batch torn by a crash is truncated. A batch that was durable and is damaged now is reported and never
//!   truncated, because peers rely on it (CTRL, FAST'18).
//! - The two cases can be distinguished because a batch is written only after its predecessor was synced, so
//!   damage that is followed by a later batch is corruption. The end record (`end`) is that evidence for the last
//!   batch.
//! - Corruption is repaired from a redundant copy where possible. An entry whose data is lost but whose
//!   identity is known is reported, and can be rewritten with [`Wal::repair`].
//! - After any other damage, [`Remains`] reads what is left, and the caller may rebuild the log from it.
//! - A failed write or sync is final, and the log rejects every later call. The kernel may have dropped the
//!   data and would report success the next time (ATC'20). Only a write that is refused for a lack of space is repeated.

use crate::types::{Index, MemberId, Term};

mod codec;
mod end;
mod extent;
mod log;
mod open;
mod remains;
mod repair;
mod replay;
mod segment;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Fatal, FatalKind};

pub use self::end::END_FILE;
pub use self::log::{LentSpare, SpaceWaiter, Wal};
pub use self::remains::{LogEnd, Remains, Run};

/// Raft's persistent state, other than the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the member has seen.
    pub term: Term,
    /// The candidate that the member voted for in that term; 0 for none.
    pub vote: MemberId,
    /// The highest index that the member knows to be committed.
    pub commit: Index,
}

/// The kind of an entry's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u32)]
pub enum EntryKind {
    /// A command, or nothing (a new leader's first entry).
    #[default]
    Normal = 0,
    /// A membership change.
    ConfChange = 1,
}

/// One entry of the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log, from 1.
    pub index: Index,
    /// The kind of `data`.
    pub kind: EntryKind,
    /// The payload, which is opaque to the log.
    pub data: Bytes,
}

impl LogEntry {
    /// Returns the entry's approximate size in memory and on the wire, in bytes.
    pub fn size(&self) -> usize {
        self.data.len() + 32
    }

    /// Returns the entry's index and term.
    pub fn position(&self) -> LogStart {
        LogStart { index: self.index, term: self.term }
    }
}

/// The owner of a log. It never changes and is written into every segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The member ID.
    pub member_id: MemberId,
}

/// A log position, typically the entry that the log starts after. (0, 0) is the start of a complete log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogStart {
    /// The entry's index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
}

impl LogStart {
    /// Returns whether a log that ends here is less up to date than one that ends at `other` (Raft, section 5.4.1).
    pub fn is_behind(self, other: Self) -> bool {
        (self.term, self.index) < (other.term, other.index)
    }

    /// Returns the latest of the promised positions, if a log that ends here has not reached it.
    pub fn unmet<const N: usize>(self, promised: [Option<Self>; N]) -> Option<Self> {
        let latest = promised.into_iter().flatten().max_by_key(|position| (position.term, position.index));
        latest.filter(|latest| self.is_behind(*latest))
    }
}

/// One group commit, which becomes durable atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Append {
    /// Restarts the log after this entry, at bootstrap or after a snapshot was installed. All earlier appends
    /// are discarded, even entries above the index. This takes effect before `entries`.
    pub log_start: Option<LogStart>,
    /// Contiguous entries. If the first index is already in the log, the log is replaced starting at that
    /// index.
    pub entries: Vec<LogEntry>,
    /// The new hard state; `None` leaves it unchanged.
    pub hard_state: Option<HardState>,
    /// A position that the member answers for, although the log does not reach it. The log reports the position in
    /// [`Recovered::promised`] until it does.
    pub promised: Option<LogStart>,
}

/// The cost of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendStats {
    /// The bytes written, including padding.
    pub bytes: u64,
}

/// A log's settings, which may differ each time it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// The segment size. A single append that is larger gets a segment of its own.
    pub segment_bytes: u64,
    /// The size to which each write is padded: a multiple of [`SECTOR`](crate::disk::SECTOR).
    pub block_bytes: u64,
    /// Whether to sync. False trades durability for speed (etcd's `--unsafe-no-fsync`).
    pub fsync: bool,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, block_bytes: crate::disk::BLOCK, fsync: true }
    }
}

/// The state in which [`Wal::open`] found the end of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TailReport {
    /// The log ends with a complete batch.
    #[default]
    Clean,
    /// The log ended with a partial batch from an append that never returned. It was truncated.
    Torn {
        /// The last segment.
        file: String,
        /// The batch's offset.
        offset: u64,
        /// The defect of the batch.
        what: &'static str,
    },
    /// The log had lost batches, and was rebuilt from intact entries.
    Rebuilt {
        /// The first damage that was found.
        damage: String,
    },
}

/// The contents of a log when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The log's owner, which the caller compares with its own identity.
    pub metadata: Metadata,
    /// The entry before the first of `entries`. The caller must check that it has applied and flushed that
    /// index; otherwise the oldest segments are missing.
    pub log_start: LogStart,
    /// The latest hard state.
    pub hard_state: HardState,
    /// Contiguous entries from `log_start.index + 1`.
    pub entries: Vec<LogEntry>,
    /// The state of the log's end.
    pub tail: TailReport,
    /// The entries whose data is lost, in order. In `entries` they have their term and index but no data.
    /// Rewrite them with [`Wal::repair`].
    pub damaged: Vec<Damaged>,
    /// The position that the log was promised to reach, if it has not.
    pub promised: Option<LogStart>,
    /// Whether the last writer is known to record each snapshot in `promised` before it installs the snapshot.
    /// Releases before 0.3.0 do not.
    pub records_snapshots: bool,
}

impl Recovered {
    /// Returns the position of the last entry.
    pub fn last(&self) -> LogStart {
        self.entries.last().map_or(self.log_start, LogEntry::position)
    }
}

/// The identity and location of an entry that was durable and is damaged now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// The entry's term and index.
    pub id: EntryId,
    /// The length of the entry's data.
    pub data_len: u64,
    /// The checksum that a replacement must match.
    pub crc: u32,
    /// The segment that contains the entry.
    pub file: String,
    /// The entry's offset in the segment.
    pub offset: u64,
}

impl Damaged {
    /// Returns the record that `entry` would have if it were damaged at this location.
    pub fn of(entry: &LogEntry, file: &str, offset: u64) -> Self {
        Self {
            id: EntryId { term: entry.term, index: entry.index },
            data_len: entry.data.len() as u64,
            crc: codec::encode_entry(&mut Vec::new(), entry),
            file: file.to_owned(),
            offset,
        }
    }

    /// Returns whether `entry` is the lost entry, by comparing its identity, length and checksum.
    pub fn is(&self, entry: &LogEntry) -> bool {
        Self::of(entry, &self.file, self.offset) == *self
    }

    /// Converts to an error, for a member that has no peers to repair from.
    pub fn error(&self) -> WalError {
        WalError::corrupt(&self.file, self.offset, "an entry does not match its checksum", Some(self.id))
    }
}

/// An entry's identity without its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryId {
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

/// What an operator must do about a member that has lost data of its log.
pub const LOST_LOG_ADVICE: &str = "if other voting members are intact, remove this member and add it again with an empty \
    data directory; otherwise save the remaining data with \"cairnctl salvage\", or restore a snapshot";

/// The reason why the log cannot be used. A member cannot run without its log, so these errors stop the
/// process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// A disk operation failed.
    #[error("write-ahead log: cannot {op} {file}: {text}; {}", io_advice(.kind))]
    Io {
        /// The file, or `.` for the directory.
        file: String,
        /// The operation.
        op: &'static str,
        /// The kind of error, notably [`io::ErrorKind::StorageFull`].
        kind: io::ErrorKind,
        /// The operating system's message.
        text: String,
    },
    /// Data that was durable is damaged or missing.
    #[error("write-ahead log: {file} is damaged at offset {offset}: {what}{}; {LOST_LOG_ADVICE}", entry_text(.entry))]
    Corrupt {
        /// The segment.
        file: String,
        /// The offset in the segment.
        offset: u64,
        /// A description of the damage.
        what: String,
        /// The first lost entry, if it can still be identified.
        entry: Option<EntryId>,
    },
    /// A segment has an unsupported format version.
    #[error(
        "write-ahead log: {file} has format version {found}, this build reads version 1 only; run the version of Cairn that wrote it"
    )]
    Version {
        /// The segment.
        file: String,
        /// Its format version.
        found: u32,
    },
    /// [`Wal::create`] found existing segments.
    #[error("write-ahead log: {file} exists already; open it, or start with an empty data directory")]
    Exists {
        /// One of the segments.
        file: String,
    },
    /// [`Wal::open`] found no segment.
    #[error("write-ahead log: the directory holds no segment; check the path of the data directory")]
    Missing,
    /// The directory contains segments of two different logs.
    #[error(
        "write-ahead log: {file} belongs to member {:x} of cluster {:x}, the segments before it to member {:x} \
         of cluster {:x}; move the files that were copied here away",
        .found.member_id, .found.cluster_id, .expected.member_id, .expected.cluster_id
    )]
    MetadataMismatch {
        /// The first segment that differs.
        file: String,
        /// The owner of the preceding segments.
        expected: Metadata,
        /// The owner of this segment.
        found: Metadata,
    },
    /// After an earlier failure, it is unknown which data is durable.
    #[error("write-ahead log: refused after an earlier failure ({cause}); restart the member")]
    Poisoned {
        /// The earlier failure.
        cause: String,
    },
}

fn io_advice(kind: &io::ErrorKind) -> String {
    match kind {
        io::ErrorKind::NotFound => format!(
            "a file of the log was deleted, so restart the member; if it does not start: {LOST_LOG_ADVICE}"
        ),
        _ => "check the disk and its free space, then restart".to_owned(),
    }
}

fn entry_text(entry: &Option<EntryId>) -> String {
    match entry {
        Some(EntryId { term, index }) => format!(" (entry at index {index}, term {term})"),
        None => String::new(),
    }
}

impl From<WalError> for Fatal {
    fn from(error: WalError) -> Self {
        let kind = match error {
            WalError::Io { kind, .. } => kind.into(),
            WalError::Corrupt { .. } | WalError::Missing => FatalKind::Corrupt,
            WalError::Version { .. } => FatalKind::Unsupported,
            WalError::MetadataMismatch { .. } => FatalKind::Foreign,
            WalError::Exists { .. } | WalError::Poisoned { .. } => FatalKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}

impl WalError {
    fn io(file: &str, op: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Io { file: file.to_owned(), op, kind: error.kind(), text: error.to_string() }
    }

    fn corrupt(file: &str, offset: u64, what: impl Into<String>, entry: Option<EntryId>) -> Self {
        Self::Corrupt { file: file.to_owned(), offset, what: what.into(), entry }
    }
}
