//! Reconstructs as much as possible of a batch that was durable and is damaged now (CTRL, FAST'18).
//!
//! A batch stores everything except its data twice. The head and the trailer both hold the hard state, and
//! each entry's identity is stored before the entry and in the trailer. A lost field is taken from the other
//! copy. The next batch holds the checksum of this batch's head and trailer, so a reconstruction is either
//! verified or rejected.
//!
//! The repair never guesses. An entry whose data is lost becomes a [`Hole`], with a checksum that only the
//! original data matches. Without that checksum, the batch is not repaired.

use bytes::Bytes;

use super::codec::{
    self, Batch, BatchHead, ENTRY_HEAD_LEN, HEAD_LEN, Link, Row, decode_entry, encode_trailer, trailer_len,
};
use super::extent::Extent;
use super::{Append, EntryId, HardState, LogEntry};
use crate::types::Term;

/// An entry whose identity is known but whose data is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hole {
    pub(super) id: EntryId,
    /// The entry's offset from the start of the batch.
    pub(super) offset: u64,
    /// The length of the entry's data.
    pub(super) data_len: u64,
    pub(super) crc: u32,
}

/// A batch with its head and trailer restored. The entries of its holes have no data.
#[derive(Clone, Debug)]
pub(super) struct RepairedBatch {
    pub(super) head: BatchHead,
    pub(super) batch: Batch,
    pub(super) holes: Vec<Hole>,
    /// The head and the trailer as they were originally written.
    pub(super) head_bytes: [u8; HEAD_LEN],
    pub(super) trailer_bytes: Vec<u8>,
}

/// Reconstructs the batch at the start of `bytes`, which extend to the next batch. `next` is the chain stored
/// in the next batch, if it is readable. `extent` describes the log before this batch.
pub(super) fn repair(
    bytes: &Bytes,
    link: &Link,
    next: Option<u32>,
    extent: &Extent,
) -> Option<RepairedBatch> {
    if let Some(head) = BatchHead::decode(bytes).filter(|head| head.link == *link) {
        let end = usize::try_from(head.len).ok().filter(|end| *end <= bytes.len())?;
        let batch = bytes.slice(..end);
        let (stored, _) = codec::read_trailer(&batch, head.count as usize)?;
        let rows = rows(&batch, &stored);
        // Try the stored trailer, and then a trailer rebuilt from the entries' own identities.
        return [&stored, &rows].into_iter().find_map(|rows| {
            let (_, chain) = encode_trailer(&head.encode(), rows, &head.hard_state);
            let own = chain.to_le_bytes() == batch[end - 4..];
            (next == Some(chain) || next.is_none() && own).then(|| assemble(&batch, head, rows))?
        });
    }
    // The head is lost. Only a batch without flags can be rebuilt from its trailer, because the flags and the
    // log start have no second copy.
    let next = next?;
    codec::possible_ends(bytes).into_iter().find_map(|(end, count)| {
        let batch = bytes.slice(..end);
        let (stored, hard_state) = codec::read_trailer(&batch, count)?;
        let first = stored.first().map(|row| row.id);
        let head = BatchHead {
            link: *link,
            flags: 0,
            count: u32::try_from(count).ok()?,
            len: end as u64,
            log_start: Default::default(),
            previous_term: previous_term(first, extent)?,
            hard_state,
        };
        let (_, chain) = encode_trailer(&head.encode(), &stored, &hard_state);
        (chain == next).then(|| assemble(&batch, head, &stored))?
    })
}

/// Rebuilds a trailer's rows, using the entries themselves where they are intact.
fn rows(batch: &Bytes, stored: &[Row]) -> Vec<Row> {
    let end = batch.len() - trailer_len(stored.len());
    let mut at = HEAD_LEN;
    let mut rows = Vec::with_capacity(stored.len());
    for row in stored {
        match decode_entry(batch, at, end) {
            Ok((entry, next, crc)) => {
                let id = EntryId { term: entry.term, index: entry.index };
                rows.push(Row { id, offset: at as u64, crc });
                at = next;
            }
            Err(_) => {
                rows.push(*row);
                // Only the trailer has the next entry's offset.
                at = stored.get(rows.len()).map_or(end, |next| next.offset as usize);
            }
        }
    }
    rows
}

fn previous_term(first: Option<EntryId>, extent: &Extent) -> Option<Term> {
    let entry = first.map(|id| LogEntry { term: id.term, index: id.index, ..LogEntry::default() });
    extent.previous_term(&Append { entries: entry.into_iter().collect(), ..Append::default() })
}

/// Builds the batch from trailer rows that are known to be correct.
fn assemble(bytes: &Bytes, head: BatchHead, rows: &[Row]) -> Option<RepairedBatch> {
    let end = bytes.len() - trailer_len(rows.len());
    // A matching checksum does not show that the rows describe a valid batch.
    let contiguous = rows.windows(2).all(|pair| pair[0].id.index.checked_add(1) == Some(pair[1].id.index));
    if !contiguous || head.is_end() || rows.first().map_or(end as u64, |row| row.offset) != HEAD_LEN as u64 {
        return None;
    }
    let head_bytes = head.encode();
    let (trailer_bytes, chain) = encode_trailer(&head_bytes, rows, &head.hard_state);
    let (mut entries, mut holes) = (Vec::with_capacity(rows.len()), Vec::new());
    for (position, row) in rows.iter().enumerate() {
        let at = usize::try_from(row.offset).ok()?;
        let next = rows.get(position + 1).map_or(end as u64, |next| next.offset);
        let data_len = next.checked_sub(row.offset)?.checked_sub(ENTRY_HEAD_LEN as u64)?;
        let EntryId { term, index } = row.id;
        match decode_entry(bytes, at, end) {
            Ok((entry, _, crc)) if (entry.term, entry.index, crc) == (term, index, row.crc) => {
                entries.push(entry);
            }
            _ => {
                holes.push(Hole { id: row.id, offset: row.offset, data_len, crc: row.crc });
                entries.push(LogEntry { term, index, ..LogEntry::default() });
            }
        }
    }
    let hard_state: HardState = head.hard_state;
    let append =
        Append { log_start: head.new_log_start(), entries, hard_state: Some(hard_state), promised: None };
    Some(RepairedBatch { head, batch: Batch { append, chain }, holes, head_bytes, trailer_bytes })
}
