//! An applied log entry with its time and its result, as the continuous archive stores it.
//!
//! **Invariant:** the encoding of these types is part of the archive's format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Command, CommandId};
use crate::types::{Index, Term};

/// Microseconds since 1970 on a member's clock.
pub type UnixMicros = i64;

/// The numbers that grow with the changes of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The revision of the keys.
    pub revision: i64,
    /// The revision of the users and roles.
    pub auth_revision: u64,
    /// The index of the v2 store.
    pub v2_index: u64,
}

impl Counters {
    /// Returns whether this state has changes that `other` cannot have.
    pub fn is_ahead_of(self, other: Self) -> bool {
        self.revision > other.revision
            || self.auth_revision > other.auth_revision
            || self.v2_index > other.v2_index
    }
}

/// Describes the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The entry's index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
    /// When the member applied the entry.
    pub time: UnixMicros,
    /// No client saw the entry's effect before this time. The two times are far apart on a member that catches up.
    pub earliest: UnixMicros,
    /// The counters after the entry.
    pub counters: Counters,
}

/// An applied entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The entry's position, time and result.
    pub mark: Mark,
    /// The only setting of a member that affects the result of a command.
    pub lease_ttl_min: i64,
    /// The encoded command; empty for a leader's first entry.
    pub data: Bytes,
}

/// Identifies a history by its last command. The cluster ID, the index and the term do not, because a restored or cloned
/// cluster repeats them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Anchor {
    /// The state after the command.
    pub mark: Mark,
    /// The command's ID, which is unique among all starts of all members.
    pub id: CommandId,
    /// The CRC-32 of the command.
    pub checksum: u32,
}

impl Anchor {
    /// Returns whether both anchors name the same history. Their times may differ.
    pub fn matches(&self, other: &Self) -> bool {
        let identity =
            |Self { mark, id, checksum }: Self| (mark.index, mark.term, mark.counters, id, checksum);
        identity(*self) == identity(*other)
    }
}

impl Record {
    /// Returns the record's anchor, unless the entry is empty or comes from an offline tool.
    pub fn anchor(&self) -> Option<Anchor> {
        let id = Command::decode(&self.data).ok()?.id;
        (!id.origin.is_none()).then(|| Anchor { mark: self.mark, id, checksum: crc32fast::hash(&self.data) })
    }

    /// Returns the record's size in memory.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.data.len()
    }
}
