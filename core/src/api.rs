//! etcd's v3 API as plain Rust types: the requests and responses that the core handles.
//!
//! `cairn-net` converts between these types and protobuf, so nothing here depends on the wire format. Fields
//! mean the same as in etcd unless a comment says otherwise.

mod attempt;
mod auth;
mod migration;
mod prefix;
mod v2;
mod watch;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::feature::Feature;
pub use crate::types::Member;
use crate::types::{ClusterId, Index, KeyRange, KeyValue, LeaseId, MemberId, Term};
pub use attempt::Attempt;
pub use auth::{AuthOp, AuthRequest, AuthResponse, Permission, PermissionKind, Role, Secret, User};
pub use migration::{MigrationOp, MigrationRequest, MigrationStatus, SourceAuth, SourceChange, SwitchOp};
pub use prefix::{Count, Hold, Limits, LimitsChange, PrefixOp, PrefixRequest, PrefixUse, Prefixes, Tenant};
pub use v2::{V2Op, V2Request, V2Response, V2Result};
pub use watch::{WatchBatch, WatchEvents, WatchResponse, WeakEvents};

/// The metadata with which a client accepts a snapshot that may lack acknowledged writes.
pub const ALLOW_OUTDATED: &str = "cairn-allow-outdated";

/// The header of every response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The ID of the responding cluster.
    pub cluster_id: ClusterId,
    /// The ID of the responding member.
    pub member_id: MemberId,
    /// The store's revision at the time of the response; 0 where etcd omits it.
    pub revision: i64,
    /// The responding member's Raft term.
    pub raft_term: Term,
}

/// The sort order of a range response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    /// No explicit order, which means ascending.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The field that a range response is sorted by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    /// The key's bytes.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value's bytes.
    Value,
}

/// Reads keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RangeRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub limit: i64,
    pub revision: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

impl RangeRequest {
    /// Returns the requested key range.
    pub fn range(&self) -> KeyRange {
        KeyRange::new(self.key.clone(), self.range_end.clone())
    }
}

/// The response to a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RangeResponse {
    pub kvs: Vec<KeyValue>,
    pub more: bool,
    pub count: i64,
}

/// Writes a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct PutRequest {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: LeaseId,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
    #[serde(skip)]
    pub compressed: Compressed,
}

/// The stored form of a put's value, if the put comes from a log entry that has it. It does not count in a comparison.
#[derive(Clone, Debug, Default, Eq)]
pub struct Compressed(pub(crate) Option<Bytes>);

impl PartialEq for Compressed {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The response to a put.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct PutResponse {
    pub prev_kv: Option<KeyValue>,
}

/// Deletes keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct DeleteRangeRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub prev_kv: bool,
}

impl DeleteRangeRequest {
    /// Returns the requested key range.
    pub fn range(&self) -> KeyRange {
        KeyRange::new(self.key.clone(), self.range_end.clone())
    }
}

/// The response to a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct DeleteRangeResponse {
    pub deleted: i64,
    pub prev_kvs: Vec<KeyValue>,
}

/// The comparison operator of a [`Compare`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum CompareResult {
    #[default]
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field that a [`Compare`] tests, with the value to compare it to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum CompareTarget {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(Bytes),
    Lease(i64),
}

/// One condition of a transaction; with a `range_end`, every key of the range must satisfy it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Compare {
    pub result: CompareResult,
    pub target: CompareTarget,
    pub key: Bytes,
    pub range_end: Bytes,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum RequestOp {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(#[serde(deserialize_with = "crate::decode::nested")] TxnRequest),
}

/// The response to one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum ResponseOp {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(#[serde(deserialize_with = "crate::decode::nested")] TxnResponse),
}

/// Atomically runs `success` if all compares hold, and `failure` otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<RequestOp>,
    pub failure: Vec<RequestOp>,
}

/// The response to a transaction. `revision` is the store's revision after the transaction, which etcd puts
/// into the headers of nested responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TxnResponse {
    pub revision: i64,
    pub succeeded: bool,
    pub responses: Vec<ResponseOp>,
}

/// A kind of event that a watcher does not want.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum WatchFilter {
    NoPut,
    NoDelete,
}

/// Starts a watcher on a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct WatchCreateRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub start_revision: i64,
    pub progress_notify: bool,
    pub filters: Vec<WatchFilter>,
    pub prev_kv: bool,
    pub watch_id: i64,
    pub fragment: bool,
}

/// The kinds of alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum AlarmKind {
    NoSpace,
    Corrupt,
    /// etcd stores any other number too. It refuses no command, and needs [`crate::feature::Feature::UnnamedTypes`].
    Unnamed(i64),
}

impl AlarmKind {
    /// Returns the kind for a number in etcd's messages.
    pub fn of_number(number: i64) -> Self {
        [Self::NoSpace, Self::Corrupt]
            .into_iter()
            .find(|kind| kind.number() == number)
            .unwrap_or(Self::Unnamed(number))
    }

    /// Returns the kind's number in etcd's messages.
    pub fn number(self) -> i64 {
        match self {
            Self::NoSpace => 1,
            Self::Corrupt => 2,
            Self::Unnamed(number) => number,
        }
    }

    /// Returns the alarm's name in etcd's messages.
    pub fn name(self) -> String {
        match self {
            Self::NoSpace => "NOSPACE".to_owned(),
            Self::Corrupt => "CORRUPT".to_owned(),
            Self::Unnamed(0) => "NONE".to_owned(),
            Self::Unnamed(number) => number.to_string(),
        }
    }
}

/// The action of an [`AlarmRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum AlarmAction {
    Get,
    Activate,
    Deactivate,
}

/// Lists, raises or clears alarms. `alarm` of `None` means all kinds; `member_id` 0 all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AlarmRequest {
    pub action: AlarmAction,
    pub member_id: MemberId,
    pub alarm: Option<AlarmKind>,
}

/// An active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AlarmMember {
    pub member_id: MemberId,
    pub alarm: AlarmKind,
}

impl AlarmMember {
    /// The alarm of a cluster in which no quorum has disk space. It ends with its cause. Its ID names no member, which
    /// tells it from the alarms of a quota or an operator, in a form that etcd and all releases can store.
    pub const FULL_DISKS: Self = Self { member_id: MemberId(0xd15c), alarm: AlarmKind::NoSpace };
}

/// The action of a downgrade request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum DowngradeAction {
    Validate,
    Enable,
    Cancel,
}

/// A client request to a [`crate::node::Node`].
///
/// Members forward some requests to each other, so the variant order is part of the peer protocol. Add new
/// variants at the end, and give a whole new API area a single variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Request {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact { revision: i64, physical: bool },
    LeaseGrant { id: LeaseId, ttl: i64 },
    LeaseRevoke { id: LeaseId },
    LeaseKeepAlive { id: LeaseId },
    LeaseTimeToLive { id: LeaseId, keys: bool },
    LeaseLeases,
    MemberAdd { peer_urls: Vec<String>, is_learner: bool, unix_seconds: u64 },
    MemberRemove { id: MemberId },
    MemberUpdate { id: MemberId, peer_urls: Vec<String> },
    MemberPromote { id: MemberId },
    MemberList { linearizable: bool },
    Alarm(AlarmRequest),
    Status,
    Defragment,
    HashKv { revision: i64 },
    Hash,
    MoveLeader { target: MemberId },
    Snapshot,
    EnableFeature(Feature),
    Downgrade { action: DowngradeAction, version: String },
    Auth(AuthRequest),
    V2(V2Request),
    Migrate(MigrationRequest),
    Prefix(PrefixRequest),
}

impl Request {
    /// Returns the first key that the request names.
    pub fn first_key(&self) -> Option<&Bytes> {
        match self {
            Self::Range(RangeRequest { key, .. })
            | Self::Put(PutRequest { key, .. })
            | Self::DeleteRange(DeleteRangeRequest { key, .. }) => Some(key),
            Self::Txn(txn) => txn.first_key(),
            _ => None,
        }
    }

    /// Returns the total size of the request's keys and values.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Range(range) => range.key.len() + range.range_end.len(),
            Self::Put(put) => put.key.len() + put.value.len(),
            Self::DeleteRange(delete) => delete.key.len() + delete.range_end.len(),
            Self::Txn(txn) => txn.bytes(),
            Self::V2(V2Request::Change(op)) => op.command.bytes(),
            Self::Migrate(MigrationRequest::Change(op)) => op.bytes(),
            Self::Prefix(PrefixRequest::Change(op)) => op.txn().map_or(0, TxnRequest::bytes),
            _ => 0,
        }
    }
}

impl TxnRequest {
    fn first_key(&self) -> Option<&Bytes> {
        self.compare.first().map(|compare| &compare.key).or_else(|| {
            match self.success.iter().chain(&self.failure).next()? {
                RequestOp::Range(RangeRequest { key, .. })
                | RequestOp::Put(PutRequest { key, .. })
                | RequestOp::DeleteRange(DeleteRangeRequest { key, .. }) => Some(key),
                RequestOp::Txn(txn) => txn.first_key(),
            }
        })
    }

    /// Returns the total size of the transaction's keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let compare = |compare: &Compare| {
            let value = if let CompareTarget::Value(value) = &compare.target { value.len() } else { 0 };
            compare.key.len() + compare.range_end.len() + value
        };
        let op = |op: &RequestOp| match op {
            RequestOp::Range(range) => range.key.len() + range.range_end.len(),
            RequestOp::Put(put) => put.key.len() + put.value.len(),
            RequestOp::DeleteRange(delete) => delete.key.len() + delete.range_end.len(),
            RequestOp::Txn(txn) => txn.bytes(),
        };
        let ops = self.success.iter().chain(&self.failure);
        self.compare.iter().map(compare).sum::<usize>() + ops.map(op).sum::<usize>()
    }
}

/// The body of a response. Each variant belongs to the [`Request`] of the same name. As in [`Request`], new
/// variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum ResponseBody {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact,
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
    },
    LeaseRevoke,
    /// A `ttl` of 0 means that the lease does not exist or has expired.
    LeaseKeepAlive {
        id: LeaseId,
        ttl: i64,
    },
    /// A `ttl` of -1 means that the lease does not exist.
    LeaseTimeToLive {
        id: LeaseId,
        ttl: i64,
        granted_ttl: i64,
        keys: Vec<Bytes>,
    },
    LeaseLeases {
        leases: Vec<LeaseId>,
    },
    MemberAdd {
        member: Member,
        members: Vec<Member>,
    },
    /// The response to MemberRemove, MemberUpdate, MemberPromote and MemberList.
    Members {
        members: Vec<Member>,
    },
    Alarm {
        alarms: Vec<AlarmMember>,
    },
    Status(StatusResponse),
    Defragment,
    HashKv {
        hash: u32,
        compact_revision: i64,
        hash_revision: i64,
    },
    Hash {
        hash: u32,
    },
    MoveLeader,
    /// A pinned view is ready: the driver takes it with [`crate::node::Node::take_view`].
    Snapshot {
        view: u64,
    },
    Auth(AuthResponse),
    V2(V2Response),
    /// The cluster's version, as `major.minor`.
    Downgrade {
        version: String,
    },
    /// The request succeeded and returns no data.
    Done,
    Migration(MigrationStatus),
    Prefixes(Prefixes),
}

/// A response with its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Response {
    pub header: Header,
    pub body: ResponseBody,
}

/// A member's own status (etcd's StatusResponse).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct StatusResponse {
    pub db_size: i64,
    pub db_size_in_use: i64,
    pub db_size_quota: i64,
    pub leader: MemberId,
    pub raft_index: Index,
    pub raft_term: Term,
    pub raft_applied_index: Index,
    pub errors: Vec<String>,
    pub is_learner: bool,
    /// The target version of the downgrade in progress.
    pub downgrade: Option<String>,
    /// The bytes that would be in use without compression, if the cluster compresses.
    #[serde(skip)]
    pub db_size_plain: Option<u64>,
}
