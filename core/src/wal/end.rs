//! The end record: a second copy of the log's last position and hard state, in a file of its own.
//!
//! A log cannot show by itself that it was once longer: lost batches look like batches that were never written. The
//! record is overwritten after each sync of the log, and before the append returns. It is synced only now and then, so
//! a power loss can leave an earlier record or a torn one.
//!
//! ```text
//! magic 8, version 4, cluster 8, member 8, seq 8, batches 8, chain 4, term 8, vote 8, commit 8,
//! last: index 8, term 8, promised: index 8, term 8, cache 8, crc 4, zeros to the end of the block
//! ```
//!
//! Invariant: the record is never ahead of the durable log. An intact log therefore needs no record, and releases
//! before 0.3.0 ignore the file.

use bytes::{Buf, BufMut};

use super::codec::{Link, put_hard_state, take_hard_state};
use super::{HardState, LogStart, Metadata};
use crate::disk::{Disk, DiskFile};
use crate::types::{Index, MemberId, Term};

/// The name of the record's file in the log's directory.
pub const END_FILE: &str = "log.end";

/// Marks the record of a log that was closed, and therefore had no later append.
pub(super) const CLOSED: u64 = 0;

const MAGIC: &[u8; 8] = b"CAIRNEND";
const VERSION: u32 = 1;
const LEN: usize = 116;

/// A position between two batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) seq: u64,
    /// The number of earlier batches in the segment.
    pub(super) number: u64,
    /// The CRC of the previous batch.
    pub(super) chain: u32,
}

impl From<Link> for Place {
    fn from(Link { seq, number, chain, .. }: Link) -> Self {
        Self { seq, number, chain }
    }
}

impl Place {
    /// Returns whether batches lie between `earlier` and this place.
    pub(super) fn is_after(self, earlier: Self) -> bool {
        (self.seq, self.number) > (earlier.seq, earlier.number)
    }
}

/// The state of a log after a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndRecord {
    pub(super) metadata: Metadata,
    pub(super) place: Place,
    pub(super) hard_state: HardState,
    pub(super) last: LogStart,
    pub(super) promised: Option<LogStart>,
    /// The [`Disk::cache_id`] of the write, or [`CLOSED`].
    pub(super) cache: u64,
}

impl EndRecord {
    /// Returns the directory's record, unless it is missing, damaged, unreadable or of a later version.
    pub(super) fn read<D: Disk>(disk: &D) -> Option<Self> {
        let mut bytes = [0; LEN];
        disk.open(END_FILE).ok()?.read_at(0, &mut bytes).ok()?;
        let (mut fields, crc) = bytes.split_at(LEN - 4);
        if crc != crc32fast::hash(fields).to_le_bytes() || !fields.starts_with(MAGIC) {
            return None;
        }
        fields.advance(MAGIC.len());
        let position = |fields: &mut &[u8]| LogStart {
            index: Index(fields.get_u64_le()),
            term: Term(fields.get_u64_le()),
        };
        (fields.get_u32_le() == VERSION).then(|| Self {
            metadata: Metadata { cluster_id: fields.get_u64_le(), member_id: MemberId(fields.get_u64_le()) },
            place: Place {
                seq: fields.get_u64_le(),
                number: fields.get_u64_le(),
                chain: fields.get_u32_le(),
            },
            hard_state: take_hard_state(&mut fields),
            last: position(&mut fields),
            promised: Some(position(&mut fields)).filter(|promised| promised.index != Index::ZERO),
            cache: fields.get_u64_le(),
        })
    }

    /// Returns whether no append has returned since this record was written.
    pub(super) fn is_latest<D: Disk>(&self, disk: &D) -> bool {
        self.cache == CLOSED || self.cache == disk.cache_id()
    }

    /// Replaces the contents of `out` with the record. A whole block is written, so that Linux need not read it first.
    pub(super) fn encode(&self, out: &mut Vec<u8>, block_bytes: u64) {
        out.clear();
        out.put_slice(MAGIC);
        out.put_u32_le(VERSION);
        for field in [self.metadata.cluster_id, self.metadata.member_id.0, self.place.seq, self.place.number]
        {
            out.put_u64_le(field);
        }
        out.put_u32_le(self.place.chain);
        put_hard_state(out, &self.hard_state);
        for position in [self.last, self.promised.unwrap_or_default()] {
            out.put_u64_le(position.index.0);
            out.put_u64_le(position.term.0);
        }
        out.put_u64_le(self.cache);
        out.put_u32_le(crc32fast::hash(out));
        assert_eq!(out.len(), LEN);
        out.resize(block_bytes as usize, 0);
    }
}
