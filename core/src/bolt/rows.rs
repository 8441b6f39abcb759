//! The encodings of the keys and values in etcd 3.4's buckets.
//!
//! Members are stored as JSON. The other values are three small protobuf messages (mvccpb.KeyValue,
//! leasepb.Lease, etcdserverpb.AlarmMember), which [`super::message`] encodes by hand.
//!
//! Invariant: `decode(encode(x)) == x`, and decoding never panics.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::message::{Field, fields, put_bytes, put_int};
use crate::api::{AlarmKind, Member};
use crate::types::{KeyValue, KeyValueRef, LeaseId, MemberId, Revision};

/// The buckets of an etcd 3.4 database, in ascending order. All of them must exist, even if empty.
pub const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];

/// Key in bucket `cluster`: the version string, such as `3.4.0`.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// Key in bucket `meta`: the applied index, 8 bytes big-endian.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// Key in bucket `meta`: the term of the applied index, 8 bytes big-endian (3.5 and later).
pub const TERM: &[u8] = b"term";
/// Key in bucket `meta`: Raft's configuration as JSON (3.5 and later).
pub const CONFIGURATION: &[u8] = b"confState";
/// Key in bucket `meta`: the last scheduled compaction, a 17-byte revision.
pub const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
/// Key in bucket `meta`: the last finished compaction, a 17-byte revision.
pub const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
/// Key in bucket `meta`: the storage version string, such as `3.6.0` (3.6 and later).
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// Key in bucket `auth`: the auth revision, 8 bytes big-endian; 1 if auth was never used.
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// The value of every row of bucket `members_removed`.
pub const REMOVED: &[u8] = b"removed";

/// Encodes a key of the `key` bucket: the big-endian main and sub revisions separated by `_`, followed by `t`
/// for a tombstone.
pub fn revision_key(revision: Revision, tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(18);
    put_revision_key(&mut key, revision, tombstone);
    key
}

/// Appends the output of [`revision_key`].
pub fn put_revision_key(key: &mut Vec<u8>, revision: Revision, tombstone: bool) {
    key.extend_from_slice(&revision.main.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&revision.sub.to_be_bytes());
    if tombstone {
        key.push(b't');
    }
}

/// Decodes the output of [`revision_key`]. Returns `None` if the key is malformed.
pub fn parse_revision_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (revision, mark) = key.split_at_checked(17)?;
    let tombstone = match mark {
        [] => false,
        [b't'] => true,
        _ => return None,
    };
    let main = i64::from_be_bytes(revision[..8].try_into().ok()?);
    let sub = i64::from_be_bytes(revision[9..].try_into().ok()?);
    (revision[8] == b'_').then_some((Revision::new(main, sub), tombstone))
}

/// Encodes a value of the `key` bucket. In a tombstone, every field except the key is zero.
pub fn encode_key_value(kv: &KeyValue) -> Vec<u8> {
    let mut out = Vec::with_capacity(kv.key.len() + kv.value.len() + 40);
    put_key_value(&mut out, kv.into());
    out
}

/// Appends the output of [`encode_key_value`].
pub fn put_key_value(out: &mut Vec<u8>, kv: KeyValueRef<'_>) {
    put_bytes(out, 1, kv.key);
    put_int(out, 2, kv.create_revision);
    put_int(out, 3, kv.mod_revision);
    put_int(out, 4, kv.version);
    put_bytes(out, 5, kv.value);
    put_int(out, 6, kv.lease);
}

/// Returns the length of the output of [`encode_key_value`], if the value has `value_len` bytes.
pub fn key_value_len(kv: KeyValueRef<'_>, value_len: usize) -> usize {
    let number = |number: i64| if number == 0 { 0 } else { 1 + varint_len(number as u64) };
    let bytes = |len: usize| if len == 0 { 0 } else { 1 + varint_len(len as u64) + len };
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
    bytes(kv.key.len()) + bytes(value_len) + numbers.into_iter().map(number).sum::<usize>()
}

fn varint_len(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

/// Decodes the output of [`encode_key_value`]. The key and value share the input buffer.
///
/// # Errors
/// The bytes are not a valid protobuf message.
pub fn decode_key_value(bytes: &Bytes) -> Result<KeyValue, String> {
    let mut kv = KeyValue::default();
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Bytes(key)) => kv.key = bytes.slice_ref(key),
        (2, Field::Int(n)) => kv.create_revision = n,
        (3, Field::Int(n)) => kv.mod_revision = n,
        (4, Field::Int(n)) => kv.version = n,
        (5, Field::Bytes(value)) => kv.value = bytes.slice_ref(value),
        (6, Field::Int(n)) => kv.lease = n,
        _ => {}
    })?;
    Ok(kv)
}

/// A lease as etcd stores it, in seconds; `remaining` is 0 unless leases are checkpointed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct LeaseRow {
    pub id: LeaseId,
    pub ttl: i64,
    pub remaining: i64,
}

/// Encodes a key of the `lease` bucket.
pub fn lease_key(id: LeaseId) -> [u8; 8] {
    id.to_be_bytes()
}

/// Encodes a value of the `lease` bucket.
pub fn encode_lease(lease: LeaseRow) -> Vec<u8> {
    let mut out = Vec::new();
    put_int(&mut out, 1, lease.id);
    put_int(&mut out, 2, lease.ttl);
    put_int(&mut out, 3, lease.remaining);
    out
}

/// Decodes the output of [`encode_lease`].
///
/// # Errors
/// The bytes are not a valid protobuf message.
pub fn decode_lease(bytes: &[u8]) -> Result<LeaseRow, String> {
    let mut lease = LeaseRow::default();
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Int(n)) => lease.id = n,
        (2, Field::Int(n)) => lease.ttl = n,
        (3, Field::Int(n)) => lease.remaining = n,
        _ => {}
    })?;
    Ok(lease)
}

/// Encodes a key of the `alarm` bucket, whose values are empty.
pub fn alarm_key(member: MemberId, alarm: AlarmKind) -> Vec<u8> {
    let mut out = Vec::new();
    put_int(&mut out, 1, member.0.cast_signed());
    put_int(&mut out, 2, alarm.number());
    out
}

/// Decodes the output of [`alarm_key`].
///
/// # Errors
/// The bytes are not a valid protobuf message.
pub fn parse_alarm_key(key: &[u8]) -> Result<(MemberId, AlarmKind), String> {
    let (mut member, mut alarm) = (0, 0);
    fields(key, |field, value| match (field, value) {
        (1, Field::Int(n)) => member = n.cast_unsigned(),
        (2, Field::Int(n)) => alarm = n,
        _ => {}
    })?;
    Ok((MemberId(member), AlarmKind::of_number(alarm)))
}

/// Encodes a key of the `members` and `members_removed` buckets: lower-case hexadecimal without leading
/// zeros. Key order therefore differs from ID order.
pub fn member_key(id: MemberId) -> String {
    format!("{id:x}")
}

/// Decodes the output of [`member_key`].
pub fn parse_member_key(key: &[u8]) -> Option<MemberId> {
    u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok().map(MemberId)
}

/// A member as JSON, with etcd's field names and field order.
#[derive(Serialize, Deserialize)]
struct MemberJson {
    id: MemberId,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

/// Encodes a value of the `members` bucket.
pub fn encode_member(member: &Member) -> Vec<u8> {
    let json = MemberJson {
        id: member.id,
        peer_urls: Some(member.peer_urls.clone()),
        is_learner: member.is_learner,
        name: member.name.clone(),
        client_urls: member.client_urls.clone(),
    };
    serde_json::to_vec(&json).expect("strings and numbers always encode")
}

/// Decodes the output of [`encode_member`].
///
/// # Errors
/// The bytes are not a valid member JSON.
pub fn decode_member(bytes: &[u8]) -> Result<Member, String> {
    let json: MemberJson = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    Ok(Member {
        id: json.id,
        name: json.name,
        peer_urls: json.peer_urls.unwrap_or_default(),
        client_urls: json.client_urls,
        is_learner: json.is_learner,
    })
}
