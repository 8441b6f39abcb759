//! The basic types that all modules share: identifiers, members, revisions, key ranges, key-value pairs and events.
//!
//! Invariant: these types are plain data and do not depend on storage, consensus or the wire format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

mod ids;

pub use ids::{Index, MemberId, Term};

/// A cluster's identifier.
pub type ClusterId = u64;
/// A lease's identifier; zero means "no lease".
pub type LeaseId = i64;

/// A cluster member. A member that has never started has no name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Member {
    pub id: MemberId,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// A point in the store's history: the main revision of a transaction and the position of one
/// change inside it. An empty store is at main revision 1; the first write is 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revision {
    /// The transaction's revision, which clients see.
    pub main: i64,
    /// The change's position inside the transaction, from 0.
    pub sub: i64,
}

impl Revision {
    /// The length of [`Revision::to_bytes`].
    pub const ENCODED_LEN: usize = 16;

    /// Creates a revision from its parts.
    pub const fn new(main: i64, sub: i64) -> Self {
        Self { main, sub }
    }

    /// Encodes the revision as big-endian bytes, which sort in revision order because revisions are never
    /// negative.
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::ENCODED_LEN] {
        let mut out = [0; Self::ENCODED_LEN];
        out[..8].copy_from_slice(&self.main.to_be_bytes());
        out[8..].copy_from_slice(&self.sub.to_be_bytes());
        out
    }

    /// Decodes the output of [`Revision::to_bytes`]. Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let main = i64::from_be_bytes(bytes.get(..8)?.try_into().ok()?);
        let sub = i64::from_be_bytes(bytes.get(8..16)?.try_into().ok()?);
        (bytes.len() == Self::ENCODED_LEN).then_some(Self { main, sub })
    }
}

/// A set of keys, which etcd's API describes with `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyRange {
    /// Exactly one key (`range_end` empty).
    Single(Bytes),
    /// Keys in `start..end`; empty when `end <= start`.
    HalfOpen(Bytes, Bytes),
    /// Every key at or after `start` (`range_end` is one zero byte).
    From(Bytes),
}

impl KeyRange {
    /// Interprets `key` and `range_end` by etcd's conventions (`api/etcdserverpb/rpc.proto`, `RangeRequest`).
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        if range_end.is_empty() {
            Self::Single(key)
        } else if range_end.as_ref() == [0] {
            Self::From(key)
        } else {
            Self::HalfOpen(key, range_end)
        }
    }

    /// Returns the range's start key.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Single(key) | Self::HalfOpen(key, _) | Self::From(key) => key,
        }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Single(only) => only.as_ref() == key,
            Self::HalfOpen(start, end) => start.as_ref() <= key && key < end.as_ref(),
            Self::From(start) => start.as_ref() <= key,
        }
    }

    /// Returns whether the range can contain no key.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::HalfOpen(start, end) if end <= start)
    }

    /// Returns the range of all keys with a prefix.
    pub fn of_prefix(prefix: &Bytes) -> Self {
        // No key is empty, and a permission for all keys starts at the first one.
        let start = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
        Self::new(start, prefix_end(prefix).into())
    }

    /// Returns whether the range can contain a key with a prefix.
    pub fn meets_prefix(&self, prefix: &[u8]) -> bool {
        self.contains(prefix) || self.start().starts_with(prefix) && !self.is_empty()
    }
}

/// Returns the `range_end` that selects every key with `prefix`. If no key sorts after all of those keys, the result
/// is a single zero byte, which etcd reads as "to the end of the key space".
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// A key with its value and metadata, as a client sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The main revision at which the key was last created.
    pub create_revision: i64,
    /// The main revision of the latest change.
    pub mod_revision: i64,
    /// The number of puts since the key was created, from 1; 0 in a delete event.
    pub version: i64,
    /// The opaque value.
    pub value: Bytes,
    /// The attached lease, or 0.
    pub lease: LeaseId,
}

impl KeyValue {
    /// Returns whether this is the row with which `etcdutl snapshot restore --bump-revision` marks the new
    /// revision. As in etcd, the marker is stored as a version of the empty key. No request can address that
    /// key, but HashKV covers it.
    pub fn is_bump_marker(&self) -> bool {
        *self == Self { mod_revision: self.mod_revision, ..Self::default() }
    }
}

/// A [`KeyValue`] that borrows its key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct KeyValueRef<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: LeaseId,
}

impl<'a> From<&'a KeyValue> for KeyValueRef<'a> {
    fn from(kv: &'a KeyValue) -> Self {
        let KeyValue { ref key, create_revision, mod_revision, version, ref value, lease } = *kv;
        Self { key, create_revision, mod_revision, version, value, lease }
    }
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The key was written.
    Put,
    /// The key was deleted, by a request or because its lease was revoked.
    Delete,
}

/// One change as a watcher sees it. For a deletion `kv` has only the key and `mod_revision`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The key after the change.
    pub kv: KeyValue,
    /// The key before the change, if the watcher requested it and it is not compacted.
    pub prev_kv: Option<KeyValue>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_carries_over_0xff_bytes() {
        assert_eq!(prefix_end(b"a"), b"b");
        assert_eq!(prefix_end(b"a\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), b"\0");
    }
}
