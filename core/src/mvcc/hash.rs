//! etcd's HashKV, a checksum of the history. It equals the value that etcd computes over its own rows
//! (`server/storage/mvcc/hash.go`), so the two can be compared after a migration.
//!
//! **Invariant:** the hash depends only on the logical state. Rows that await physical compaction are
//! excluded by checking each key's state at the compact revision.

use std::ops::{Bound, ControlFlow, RangeInclusive};

use bytes::Bytes;

use super::record::{RecordRef, corrupt};
use super::view::{RowBudget, StoreView};
use crate::backend::Table;
use crate::bolt::rows::{put_key_value, put_revision_key};
use crate::error::{Error, Fatal};
use crate::types::{KeyRange, KeyValueRef, Revision};

/// The version of the hash algorithm. Members compare only hashes of the same version, so increment it
/// whenever the same history would produce a different hash.
pub const HASH_METHOD: u8 = 2;

/// A hash and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the rows.
    pub hash: u32,
    /// The compact revision; -1 if there was no compaction.
    pub compact_revision: i64,
    /// The last revision that the hash covers.
    pub hash_revision: i64,
}

/// The checksum of the rows that a compaction may remove. Combined with the older rows that the compaction
/// keeps, it yields the hash of the compact revision from before the compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactedHash {
    /// The revision of the compaction.
    pub revision: i64,
    /// The previous compact revision.
    previous: i64,
    rows: Checksum,
}

/// The CRC-32C of consecutive rows, with the length needed to combine it with another CRC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Checksum {
    crc: u32,
    bytes: usize,
}

/// Combines checksums as etcd hashes its data: the bucket name first, then the rows.
fn hash_of(parts: &[Checksum]) -> u32 {
    parts.iter().fold(crc32c::crc32c(b"key"), |crc, part| crc32c::crc32c_combine(crc, part.crc, part.bytes))
}

/// Encodes a row as etcd stores it: a 17-byte key (18 for a tombstone) and the protobuf value.
fn etcd_row(out: &mut Vec<u8>, revision: Revision, record: &RecordRef<'_>, value: &[u8]) {
    let tombstone = record.meta.tombstone;
    let kv = if tombstone {
        KeyValueRef { key: record.key, ..KeyValueRef::default() }
    } else {
        record.key_value(revision.main, value)
    };
    out.clear();
    put_revision_key(out, revision, tombstone);
    put_key_value(out, kv);
}

impl StoreView {
    /// Returns the hash of the history up to `revision` (0 for the current revision).
    ///
    /// At or below the compact revision, etcd covers only the rows that are still a key's live version at the
    /// hash revision. If no key at all is live at the hash revision, it covers the rows that were live at the
    /// compact revision instead. It never covers a tombstone there, because not all etcd releases keep a
    /// tombstone at the compact revision itself.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<HashKv, Error>, Fatal> {
        if let Err(error) = self.check_revision(revision) {
            return Ok(Err(error));
        }
        let hash_revision = if revision == 0 { self.revision() } else { revision };
        let compact_revision = self.compact_revision();
        if hash_revision < 0 {
            // For a revision before all history, etcd hashes no rows.
            return Ok(Ok(HashKv { hash: hash_of(&[]), compact_revision, hash_revision }));
        }
        let live_at = if self.any_live(hash_revision)? { hash_revision } else { compact_revision };
        let rows = self.checksum(0..=hash_revision, compact_revision, live_at)?;
        Ok(Ok(HashKv { hash: hash_of(&[rows]), compact_revision, hash_revision }))
    }

    /// Hashes the rows that the last compaction may remove. The view must predate the physical removal. The
    /// cost is proportional to the changes since `previous`, the preceding compact revision.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn hash_compacted(&self, previous: i64) -> Result<CompactedHash, Fatal> {
        let revision = self.compact_revision();
        // Without a live key the hash covers older rows too, and the compaction keeps none of them.
        let first = if self.any_live(revision)? { previous + 1 } else { 0 };
        Ok(CompactedHash { revision, previous, rows: self.checksum(first..=revision, previous, previous)? })
    }

    /// Returns the result that [`StoreView::hash_kv`] had for the compact revision before the compaction.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn hash_before(&self, compacted: &CompactedHash) -> Result<HashKv, Fatal> {
        let CompactedHash { revision, previous, rows } = *compacted;
        assert_eq!(revision, self.compact_revision(), "a later compaction removes more rows");
        let kept = self.checksum(0..=previous, previous, revision)?;
        Ok(HashKv { hash: hash_of(&[kept, rows]), compact_revision: previous, hash_revision: revision })
    }

    fn any_live(&self, revision: i64) -> Result<bool, Fatal> {
        let mut found = false;
        self.visit(&KeyRange::From(Bytes::new()), revision, None, |_, _| {
            found = true;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    /// Returns the checksum of the rows in `revisions`. A row up to `compacted` counts only if it is live at
    /// `live_at`.
    fn checksum(
        &self,
        revisions: RangeInclusive<i64>,
        compacted: i64,
        live_at: i64,
    ) -> Result<Checksum, Fatal> {
        let (mut sum, mut out) = (Checksum::default(), Vec::new());
        if revisions.is_empty() {
            return Ok(sum);
        }
        let start = Revision::new(*revisions.start(), 0).to_bytes();
        let end = Revision::new(*revisions.end(), i64::MAX).to_bytes();
        self.rows.scan(Table::History, Bound::Included(&start), Bound::Included(&end), |key, row| {
            let at = Revision::from_bytes(key)
                .ok_or_else(|| corrupt(Table::History, key, "the key is not a revision"))?;
            let record = RecordRef::decode(key, row)?;
            if at.main > compacted || self.is_live(record.key, at, live_at)? {
                let value = record.value.plain(key)?;
                etcd_row(&mut out, at, &record, &value);
                sum = Checksum { crc: crc32c::crc32c_append(sum.crc, &out), bytes: sum.bytes + out.len() };
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(sum)
    }

    /// Returns whether the change `at` is the live version of its key at `revision`.
    fn is_live(&self, key: &[u8], at: Revision, revision: i64) -> Result<bool, Fatal> {
        let Some(row) = self.index(key)? else { return Ok(false) };
        Ok(self.version_at(row, revision, &mut RowBudget::new(None))?.is_some_and(|version| version.at == at))
    }
}
