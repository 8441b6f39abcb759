//! The payload of a Raft log entry: one replicated command, encoded as a format byte followed by bincode.
//!
//! | Format | Contents | Used for |
//! |---|---|---|
//! | 1 | [`CommandId`], [`Op`] | every command that release 0.1.0 can apply |
//! | 2 | [`CommandId`], [`Caller`], [`Op`] | commands of a [`Feature`], and callers that the ID does not imply |
//! | 3 | as format 2, then etcd's entry, which may begin with its origin, and their length as a big-endian `u32` | the entries of a transition from etcd |
//! | 4 | as format 2, then the plain lengths of the values | puts with [compressed](crate::compression) values |
//!
//! Format 2 appears only once every member supports it: a feature needs that support, and only authentication
//! introduces such callers.
//!
//! Invariant: applying a command is a pure function of the command and the replicated state. Nothing here
//! depends on a member's clock, configuration or identity.

mod compressed;
pub(crate) mod lineage;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::{
    AlarmAction, AlarmKind, AuthOp, DeleteRangeRequest, Member, MigrationOp, Permission, PermissionKind,
    PrefixOp, PutRequest, TxnRequest, V2Op,
};
use crate::caller::Caller;
use crate::etcd_release::EtcdOrigin;
use crate::feature::Feature;
use crate::types::{LeaseId, MemberId};

/// The format without a caller.
const FORMAT_BASE: u8 = 1;
/// The format with a caller.
const FORMAT_CALLER: u8 = 2;
/// The format with etcd's entry.
const FORMAT_ETCD: u8 = 3;
/// The format with compressed values.
const FORMAT_COMPRESSED: u8 = 4;
/// The tag of the protobuf field in which etcd's entry may begin with its [`EtcdOrigin`]: field 15, with four bytes. Release
/// 0.2.0 skips the field, but would not recognize an ID with an origin.
const ORIGIN_TAG: u8 = 15 << 3 | 5;
/// The bits of a translated command's sequence number that do not hold its origin.
const SEQ_KIND: u64 = u32::MAX as u64;
const DOWNGRADE_PREFIX: &str = "downgrade to ";
/// The encoded variant number of [`Op::LeaseRevoke`].
const LEASE_REVOKE: u8 = 5;
/// The typical encoded size of a command, excluding keys and values.
const ENCODED_BYTES: usize = 96;
/// The typical encoded size of a compare or a transaction operation, excluding keys and values.
const STEP_BYTES: usize = 20;

/// Identifies a proposal uniquely across members and restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommandId {
    /// The member that received the client's request.
    pub origin: MemberId,
    /// The origin's boot number, which differs for every start.
    pub boot: u64,
    /// Increases within one boot.
    pub seq: u64,
}

impl CommandId {
    /// Sequence numbers from this value on belong to the member's own commands, not to clients.
    pub const INTERNAL: u64 = 1 << 63;

    /// The ID of every command that a takeover translated from etcd's log.
    pub const ETCD: Self = Self { origin: MemberId::NONE, boot: 0, seq: 1 };

    /// Returns the ID of the command that stands for an entry in etcd's format, during a transition.
    pub fn of_etcd(request_id: u64) -> Self {
        Self { origin: MemberId::NONE, boot: request_id, seq: 2 }
    }

    /// Returns the argument of [`CommandId::of_etcd`].
    pub fn etcd_request(self) -> Option<u64> {
        (self.origin.is_none() && self.seq & SEQ_KIND == Self::of_etcd(0).seq).then_some(self.boot)
    }

    /// Adds the origin of the entry to a result of [`CommandId::of_etcd`].
    #[must_use]
    pub fn with_etcd_origin(self, origin: EtcdOrigin) -> Self {
        Self { seq: self.seq & SEQ_KIND | u64::from(origin.bits()) << u32::BITS, ..self }
    }

    /// Returns the origin of the entry, if the command stands for an entry in etcd's format.
    pub fn etcd_origin(self) -> Option<EtcdOrigin> {
        self.etcd_request().and(u32::try_from(self.seq >> u32::BITS).ok()).map(EtcdOrigin::from_bits)
    }

    /// Returns the caller implied by this ID, for format 1 entries.
    pub(crate) fn caller(self) -> Caller {
        if self.seq >= Self::INTERNAL || self.origin.is_none() { Caller::Internal } else { Caller::Anonymous }
    }
}

/// A membership change. Except for `Update`, it is stored in a Raft configuration change entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a voter or a learner.
    Add(Member),
    /// Removes a member permanently. Its ID cannot be reused.
    Remove(MemberId),
    /// Replaces a member's peer URLs and nothing else.
    Update(MemberId, Vec<String>),
    /// Makes a learner a voter.
    Promote(MemberId),
}

/// The operation of a command. Logs store the variant numbers, so a new variant goes at the end and needs a
/// [`Feature`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Op {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact {
        revision: i64,
    },
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
    },
    LeaseRevoke {
        id: LeaseId,
    },
    /// Records the remaining seconds of leases, so that a new leader does not restart their full TTLs.
    LeaseCheckpoint(Vec<(LeaseId, i64)>),
    Alarm {
        action: AlarmAction,
        member_id: MemberId,
        alarm: AlarmKind,
    },
    Member(MemberChange),
    /// Publishes a member's name and client URLs, at every start.
    Publish {
        member: MemberId,
        name: String,
        client_urls: Vec<String>,
    },
    Cluster(ClusterChange),
    /// Enables a feature. The first command that belongs to a feature also enables it.
    EnableFeature(Feature),
    Auth(AuthOp),
    V2(V2Op),
    Migrate(MigrationOp),
    Prefix(PrefixOp),
}

/// A change of a fact about the whole cluster. All variants are stored as the text of a cluster version, which was the first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ClusterChange {
    /// Sets the cluster version, which the first leader does once.
    Version(String),
    /// Begins a downgrade to this version.
    Downgrade(String),
    /// Ends the downgrade.
    CancelDowngrade,
    /// Changes the lineage.
    Identity(lineage::Change),
}

impl From<String> for ClusterChange {
    fn from(text: String) -> Self {
        match (lineage::Change::decode(&text), text.strip_prefix(DOWNGRADE_PREFIX)) {
            (Some(change), _) => Self::Identity(change),
            (_, Some("")) => Self::CancelDowngrade,
            (_, Some(target)) => Self::Downgrade(target.to_owned()),
            (None, None) => Self::Version(text),
        }
    }
}

impl From<ClusterChange> for String {
    fn from(change: ClusterChange) -> Self {
        match change {
            ClusterChange::Version(version) => version,
            ClusterChange::Downgrade(target) => format!("{DOWNGRADE_PREFIX}{target}"),
            ClusterChange::CancelDowngrade => DOWNGRADE_PREFIX.to_owned(),
            ClusterChange::Identity(change) => change.encode(),
        }
    }
}

impl From<lineage::Change> for Op {
    fn from(change: lineage::Change) -> Self {
        Self::Cluster(ClusterChange::Identity(change))
    }
}

impl Op {
    /// Returns the feature that the operation belongs to, or `None` if release 0.1.0 can apply it.
    pub fn feature(&self) -> Option<Feature> {
        match self {
            Self::EnableFeature(feature) => Some(*feature),
            Self::Auth(_) => Some(Feature::Auth),
            Self::V2(_) => Some(Feature::V2),
            Self::Migrate(MigrationOp::Copy { changes, .. })
                if changes.iter().any(|change| change.kv.is_bump_marker()) =>
            {
                Some(Feature::RevisionBump)
            }
            Self::Migrate(MigrationOp::Switch(_)) => Some(Feature::MigrationSwitch),
            Self::Migrate(_) => Some(Feature::Migration),
            Self::Prefix(_) => Some(Feature::Prefixes),
            // A member that was restored by an older tool than its peers learns of the feature in this way.
            Self::Put(put) if put.compressed.0.is_some() => Some(Feature::Compression),
            Self::Txn(txn) if compressed::has_any(txn) => Some(Feature::Compression),
            _ => None,
        }
    }

    /// Returns the transaction of a client or of a revert.
    pub fn txn(&self) -> Option<&TxnRequest> {
        match self {
            Self::Txn(txn) => Some(txn),
            Self::Prefix(op) => op.txn(),
            _ => None,
        }
    }

    /// Like [`Op::txn`], for a change.
    pub fn txn_mut(&mut self) -> Option<&mut TxnRequest> {
        match self {
            Self::Txn(txn) | Self::Prefix(PrefixOp::Write { txn, .. }) => Some(txn),
            _ => None,
        }
    }

    fn puts_mut(&mut self) -> Vec<&mut PutRequest> {
        match self {
            Self::Put(put) => vec![put],
            other => other.txn_mut().map(compressed::puts_of).unwrap_or_default(),
        }
    }

    /// Estimates the encoded size of the keys and values.
    fn bytes(&self) -> usize {
        match self {
            Self::Put(put) => put.key.len() + put.value.len(),
            Self::Txn(txn) | Self::Prefix(PrefixOp::Write { txn, .. }) => {
                txn.bytes() + STEP_BYTES * (txn.compare.len() + txn.success.len() + txn.failure.len())
            }
            Self::Migrate(op) => op.bytes(),
            Self::V2(op) => op.command.bytes(),
            _ => 0,
        }
    }
}

/// An operation with its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Identifies the request that waits for the result.
    pub id: CommandId,
    /// The caller that the command is authorized for.
    pub caller: Caller,
    /// The operation.
    pub op: Op,
}

impl Command {
    /// Returns the features that the command requires. There are none if release 0.1.0 can apply it.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let by_caller = matches!(self.caller, Caller::User(_)).then_some(Feature::Auth);
        let is_unnamed = matches!(
            self.op,
            Op::Alarm { alarm: AlarmKind::Unnamed(_), action: AlarmAction::Activate, .. }
                | Op::Auth(AuthOp::RoleGrantPermission {
                    permission: Permission { kind: PermissionKind::Unnamed(_), .. },
                    ..
                })
        );
        by_caller.into_iter().chain(self.op.feature()).chain(is_unnamed.then_some(Feature::UnnamedTypes))
    }

    /// Encodes the command in the oldest format that can represent it.
    pub fn encode(&self) -> Vec<u8> {
        let values = self.op.bytes();
        if self.features().next().is_none() && self.caller == self.id.caller() {
            encode(FORMAT_BASE, &(&self.id, &self.op), values)
        } else {
            encode(FORMAT_CALLER, self, values)
        }
    }

    /// Encodes the command with compressed values, if any of them shrinks. The cluster must use [`Feature::Compression`].
    pub fn encode_compressed(mut self) -> Option<Bytes> {
        let lens = compressed::compress(self.op.puts_mut())?;
        Some(encode(FORMAT_COMPRESSED, &(&self, &lens), self.op.bytes()).into())
    }

    /// Encodes the command together with the entry of etcd that it was translated from. A leader passes that entry on
    /// unchanged, because the command omits what only etcd needs.
    pub fn encode_with_etcd_entry(&self, entry: &[u8]) -> Bytes {
        let id = self.id.etcd_request().map_or(self.id, CommandId::of_etcd);
        let mut out = encode(FORMAT_ETCD, &(id, &self.caller, &self.op), 2 * entry.len());
        let start = out.len();
        if let Some(origin) = self.id.etcd_origin().filter(|_| id != self.id) {
            out.push(ORIGIN_TAG);
            out.extend_from_slice(&origin.bits().to_le_bytes());
        }
        out.extend_from_slice(entry);
        let len = u32::try_from(out.len() - start).expect("an entry fits in a message");
        out.extend_from_slice(&len.to_be_bytes());
        out.into()
    }

    /// Returns the entry of etcd in an encoded command, if it has one.
    pub fn etcd_entry(bytes: &[u8]) -> Option<&[u8]> {
        split_etcd_entry(bytes.strip_prefix(&[FORMAT_ETCD])?).map(|(.., entry)| entry)
    }

    /// Decodes a command of any format.
    ///
    /// # Errors
    /// The format is unknown, or the bytes are not exactly one command.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (&format, body) = bytes.split_first().ok_or("the command is empty")?;
        match format {
            FORMAT_BASE => {
                let (id, op): (CommandId, Op) = decode(body)?;
                Ok(Self { id, caller: id.caller(), op })
            }
            FORMAT_CALLER => decode(body),
            FORMAT_ETCD => {
                let (command, origin, _) =
                    split_etcd_entry(body).ok_or("the command's entry of etcd is truncated")?;
                let command: Self = decode(command)?;
                Ok(Self {
                    id: origin.map_or(command.id, |origin| command.id.with_etcd_origin(origin)),
                    ..command
                })
            }
            FORMAT_COMPRESSED => {
                let (mut command, lens): (Self, Vec<usize>) = decode(body)?;
                compressed::decompress(command.op.puts_mut(), &lens).map_err(|error| error.to_string())?;
                Ok(command)
            }
            _ => Err(format!("command format {format}, this version reads up to {FORMAT_COMPRESSED}")),
        }
    }

    /// Returns the lease that an encoded command revokes, if it is a revocation. For other commands, only the
    /// first bytes are decoded.
    pub fn revoked_lease(bytes: &[u8]) -> Option<LeaseId> {
        let (&format, body) = bytes.split_first()?;
        let head = if format == FORMAT_BASE {
            crate::decode::from_slice::<CommandId>(body).ok()?.1
        } else {
            crate::decode::from_slice::<(CommandId, Caller)>(body).ok()?.1
        };
        if body.get(head) != Some(&LEASE_REVOKE) {
            return None;
        }
        match Self::decode(bytes).ok()?.op {
            Op::LeaseRevoke { id } => Some(id),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;

/// `values` estimates the size of the keys and values. Preallocating matters, because growing the buffer
/// costs as much as filling it.
fn encode(format: u8, body: &impl Serialize, values: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(values + ENCODED_BYTES);
    out.push(format);
    bincode::serde::encode_into_std_write(body, &mut out, bincode::config::standard())
        .expect("a command always encodes into memory");
    out
}

/// Returns the command, the origin and the entry.
fn split_etcd_entry(body: &[u8]) -> Option<(&[u8], Option<EtcdOrigin>, &[u8])> {
    let (both, length) = body.split_last_chunk()?;
    let (command, entry) = both.split_at(both.len().checked_sub(u32::from_be_bytes(*length) as usize)?);
    Some(match entry.strip_prefix(&[ORIGIN_TAG]).and_then(<[u8]>::split_first_chunk) {
        Some((bits, entry)) => (command, Some(EtcdOrigin::from_bits(u32::from_le_bytes(*bits))), entry),
        None => (command, None, entry),
    })
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let (command, used) = crate::decode::from_slice(body).map_err(|error| error.to_string())?;
    if used == body.len() { Ok(command) } else { Err("unexpected bytes after the command".to_owned()) }
}
