//! What the injected faults have done to the log's end record, and the batches that a record describes.

use std::ops::Range;

/// The place of these fields in the record; see `core/src/wal/end.rs`.
const TERM_AND_VOTE: Range<usize> = 48..64;

/// The worst thing that has happened to the end record since the log was last opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Record {
    #[default]
    Exact,
    /// A power loss has left an earlier record, with the same term and vote.
    Outdated,
    /// A power loss has garbled the record or taken its latest vote, or the file is missing or empty.
    Lost,
}

impl Record {
    /// Compares the record that has survived a power loss with the one that was written last.
    pub(super) fn after_power_loss(written: Option<Vec<u8>>, survived: Option<Vec<u8>>) -> Self {
        match written.zip(survived) {
            Some((written, survived)) if written == survived => Self::Exact,
            Some((written, survived)) if written.get(TERM_AND_VOTE) == survived.get(TERM_AND_VOTE) => {
                Self::Outdated
            }
            _ => Self::Lost,
        }
    }
}

/// The bytes that one sync has added to a segment.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    pub(super) segment: String,
    pub(super) bytes: Range<u64>,
}
