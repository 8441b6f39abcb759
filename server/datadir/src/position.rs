//! Where a member's log ended, which decides between the survivors of a cluster.
//!
//! An export carries the position in the unused part of its first page. No row changes, so the file has the hash of any
//! other snapshot of that state, and etcd erases the record with its first writes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::{Buf as _, BufMut as _};
use cairn_core::bolt::read::ReadAt as _;
use cairn_core::identity::{DirectoryId, HistoryId, Lineage};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{LogEntry, LogStart, Metadata};

use crate::snapshot::SnapshotFile;

/// The record's place in the file, after bbolt's meta data.
pub(crate) const OFFSET: usize = 512;
const BYTES_MAX: usize = 4096 - OFFSET;
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNPOS");
/// The number of terms that are recorded.
const TERMS_MAX: usize = 64;

/// The end of a member's log, and what is needed to compare it with another log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The member and its cluster.
    pub ids: Metadata,
    /// The last entry that is known to be committed.
    pub committed: Index,
    /// The last entry that the member may have acknowledged, if its log does not reach that entry.
    pub promised: Option<LogStart>,
    /// The entry before the recorded part of the log, followed by the last entry of each term. It is never empty.
    pub(crate) terms: Vec<LogStart>,
    /// The voters at `committed`, and at the end of the log.
    pub(crate) voters: [Vec<MemberId>; 2],
    /// The history and the revision at `committed`, if the history has a name.
    pub(crate) history: Option<(HistoryId, i64)>,
    /// The lineage at `committed`, which tells the two branches of a rollback apart.
    pub(crate) lineage: Lineage,
    /// A peer has shown that the member lacks data which it once had.
    pub has_lost_data: bool,
    /// The identity of the member's volume.
    pub(crate) directory: Option<DirectoryId>,
    /// Each member's directory at the end of the log. A return may be committed although this member does not know that.
    pub(crate) directories: BTreeMap<MemberId, DirectoryId>,
}

impl Position {
    /// Returns the value of `terms` for a log.
    pub(crate) fn terms_of<'a>(
        start: LogStart,
        entries: impl Iterator<Item = &'a LogEntry>,
    ) -> Vec<LogStart> {
        let mut terms = vec![start];
        for entry in entries {
            if terms.len() > 1 {
                terms.pop_if(|last| last.term == entry.term);
            }
            terms.push(entry.position());
        }
        terms.split_off(terms.len().saturating_sub(TERMS_MAX))
    }

    /// Returns the log's last entry.
    pub fn last(&self) -> LogStart {
        self.terms.last().copied().unwrap_or_default()
    }

    /// Returns whether the other members could commit an entry without this member.
    pub fn has_other_quorum(&self) -> bool {
        self.voters.iter().any(|voters| voters.len() > 2 || !voters.contains(&self.ids.member_id))
    }

    /// Returns the term of an entry in the recorded part of the log.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        let is_recorded = self.terms.first().is_some_and(|start| start.index <= index);
        self.terms.iter().find(|last| is_recorded && index <= last.index).map(|last| last.term)
    }

    /// Encodes the record as lists of numbers, each after its length.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let pairs =
            |positions: &[LogStart]| positions.iter().flat_map(|at| [at.index.0, at.term.0]).collect();
        let head = vec![self.ids.cluster_id, self.ids.member_id.0, self.committed.0];
        let [old, new] = self.voters.each_ref().map(|ids| ids.iter().map(|id| id.0).collect());
        let history = self.history.map_or(Vec::new(), |(id, revision)| vec![id.0, revision.cast_unsigned()]);
        let lineage = words(&self.lineage.encode());
        let loss = vec![u64::from(self.has_lost_data)];
        let directory = Vec::from_iter(self.directory.map(|id| id.0));
        let directories = self.directories.iter().flat_map(|(member, id)| [member.0, id.0]).collect();
        let (promised, terms) = (pairs(self.promised.as_slice()), pairs(&self.terms));
        let mut out = MAGIC.to_le_bytes().to_vec();
        for list in [head, promised, terms, old, new, history, lineage, loss, directory, directories] {
            out.put_u64_le(list.len() as u64);
            list.into_iter().for_each(|number| out.put_u64_le(number));
        }
        // Only a cluster with dozens of voters needs more room.
        if out.len() <= BYTES_MAX { out } else { Vec::new() }
    }

    /// Reads the record of an export.
    pub(crate) fn read(file: &SnapshotFile) -> Option<Self> {
        let mut bytes = [0; BYTES_MAX];
        file.read_at(OFFSET as u64, &mut bytes).ok()?;
        let mut rest = bytes.strip_prefix(&MAGIC.to_le_bytes())?;
        let mut list = || -> Option<Vec<u64>> {
            (0..rest.try_get_u64_le().ok()?).map(|_| rest.try_get_u64_le().ok()).collect()
        };
        let pairs = |numbers: Vec<u64>| -> Vec<_> {
            numbers
                .as_chunks()
                .0
                .iter()
                .map(|[index, term]| LogStart { index: Index(*index), term: Term(*term) })
                .collect()
        };
        let [cluster_id, member_id, committed] = list()?[..] else { return None };
        let (promised, terms) = (pairs(list()?).pop(), pairs(list()?));
        let ids = Metadata { cluster_id, member_id: MemberId(member_id) };
        let voters = [list()?, list()?].map(|ids| ids.into_iter().map(MemberId).collect());
        // The record of an earlier release is followed by zeros, which read as an empty list.
        let history = match list().unwrap_or_default()[..] {
            [id, revision] => Some((HistoryId(id), revision.cast_signed())),
            _ => None,
        };
        let row: Vec<u8> = list().unwrap_or_default().into_iter().flat_map(u64::to_le_bytes).collect();
        let has_lost_data = list().unwrap_or_default() == [1];
        // Where the record names no directories, its lineage has those of the committed entries.
        let lineage = Lineage::decode(&row).unwrap_or_default();
        let directory =
            list().unwrap_or_default().pop().map(DirectoryId).or(lineage.directory(ids.member_id));
        let mut directories = lineage.directories().clone();
        let numbers = list().unwrap_or_default();
        directories
            .extend(numbers.as_chunks().0.iter().map(|[id, found]| (MemberId(*id), DirectoryId(*found))));
        (!terms.is_empty()).then_some(Self {
            ids,
            committed: Index(committed),
            promised,
            terms,
            voters,
            history,
            lineage,
            has_lost_data,
            directory,
            directories,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (LogStart { index, term }, Metadata { cluster_id, member_id }) = (self.last(), self.ids);
        write!(
            out,
            "member {member_id:x} of cluster {cluster_id:x}: last term {term}, last index {index}, committed index {}",
            self.committed
        )
    }
}

/// Packs bytes into little-endian numbers, with zeros after the last byte.
fn words(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks(8).map(|mut chunk| chunk.get_uint_le(chunk.len())).collect()
}
