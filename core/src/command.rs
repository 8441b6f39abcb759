//! What a Raft log entry carries: one replicated command, encoded with bincode behind a format byte.
//!
//! | Format | Carries | Written |
//! |---|---|---|
//! | 1 | [`CommandId`], [`Op`] | for all that commit `2c6059b` can apply |
//! | 2 | [`CommandId`], [`Caller`], [`Op`] | for commands of a [`Feature`], which needs every member's support, and for callers that the id does not tell, which only authentication brings |
//!
//! Invariant: applying a command is a pure function of the command and the replicated state, so
//! nothing here depends on a member's clock, configuration or identity.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::{
    AlarmAction, AlarmKind, AuthOp, DeleteRangeRequest, Member, MigrationOp, PutRequest, TxnRequest, V2Op,
};
use crate::caller::Caller;
use crate::feature::Feature;
use crate::types::{LeaseId, MemberId};

/// Entries without a caller.
const FORMAT_BASE: u8 = 1;
/// Entries with their caller.
const FORMAT_CALLER: u8 = 2;
/// The number of [`Op::LeaseRevoke`] in its encoding.
const LEASE_REVOKE: u8 = 5;
/// What a command without long texts usually takes.
const ENCODED_BYTES: usize = 96;
/// The same for a compare or an operation of a transaction.
const STEP_BYTES: usize = 20;

/// Names a proposal for the member that made it: unique over members and over restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommandId {
    /// The member that the client spoke to.
    pub origin: MemberId,
    /// That member's start: a number that no earlier start used.
    pub boot: u64,
    /// Counts up within a start.
    pub seq: u64,
}

impl CommandId {
    /// Sequence numbers at or above this are a member's own and belong to no client.
    pub const INTERNAL: u64 = 1 << 63;

    /// Of a command that was an entry of etcd's log before a takeover.
    pub const ETCD: Self = Self { origin: 0, boot: 0, seq: 1 };

    /// Who the caller of an entry of format 1 is, which does not name any.
    pub(crate) fn caller(self) -> Caller {
        if self.seq >= Self::INTERNAL || self.origin == 0 { Caller::Internal } else { Caller::Anonymous }
    }
}

/// A change of membership; it travels in a Raft configuration-change entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a voter or a learner.
    Add(Member),
    /// Removes a member for good: its id never returns.
    Remove(MemberId),
    /// Replaces a member's peer URLs and nothing else.
    Update(MemberId, Vec<String>),
    /// Makes a learner a voter.
    Promote(MemberId),
}

/// The kinds of command. Logs hold their numbers: new ones go to the end, and need a [`Feature`].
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
    /// Remaining seconds of leases, so that a new leader does not start them over.
    LeaseCheckpoint(Vec<(LeaseId, i64)>),
    Alarm {
        action: AlarmAction,
        member_id: MemberId,
        alarm: AlarmKind,
    },
    Member(MemberChange),
    /// A member's name and client URLs, published at each of its starts.
    Publish {
        member: MemberId,
        name: String,
        client_urls: Vec<String>,
    },
    /// The cluster's version, set once by the first leader.
    ClusterVersion(String),
    /// Puts a feature into use; the first command of a feature does so too.
    EnableFeature(Feature),
    Auth(AuthOp),
    V2(V2Op),
    Migrate(MigrationOp),
}

impl Op {
    /// The feature that the command belongs to; `None` for those that commit `2c6059b` can apply.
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
            _ => None,
        }
    }
}

/// A command with its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Who waits for it.
    pub id: CommandId,
    /// On whose behalf it was proposed.
    pub caller: Caller,
    /// What to do.
    pub op: Op,
}

impl Command {
    /// The features that the command needs; none if commit `2c6059b` can apply it.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let by_caller = matches!(self.caller, Caller::User(_)).then_some(Feature::Auth);
        by_caller.into_iter().chain(self.op.feature())
    }

    /// The bytes of a log entry, in the oldest format that can carry it.
    pub fn encode(&self) -> Vec<u8> {
        let values = match &self.op {
            Op::Put(put) => put.key.len() + put.value.len(),
            Op::Txn(txn) => {
                txn.bytes() + STEP_BYTES * (txn.compare.len() + txn.success.len() + txn.failure.len())
            }
            Op::Migrate(op) => op.bytes(),
            Op::V2(op) => op.command.bytes(),
            _ => 0,
        };
        if self.features().next().is_none() && self.caller == self.id.caller() {
            encode(FORMAT_BASE, &(&self.id, &self.op), values)
        } else {
            encode(FORMAT_CALLER, self, values)
        }
    }

    /// The inverse of [`Command::encode`].
    ///
    /// # Errors
    /// An unknown format, or bytes that are not a whole command.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (&format, body) = bytes.split_first().ok_or("an empty command")?;
        match format {
            FORMAT_BASE => {
                let (id, op): (CommandId, Op) = decode(body)?;
                Ok(Self { id, caller: id.caller(), op })
            }
            FORMAT_CALLER => decode(body),
            _ => Err(format!("command format {format}, this version reads up to {FORMAT_CALLER}")),
        }
    }

    /// The lease that an encoded command revokes, if it is of that kind. Other kinds cost a look at their
    /// first bytes.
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

/// `values` is the length of the command's texts, as far as that is known: growing the buffer costs as much as filling it.
fn encode(format: u8, body: &impl Serialize, values: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(values + ENCODED_BYTES);
    out.push(format);
    bincode::serde::encode_into_std_write(body, &mut out, bincode::config::standard())
        .expect("a command always encodes into memory");
    out
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let (command, used) = crate::decode::from_slice(body).map_err(|error| error.to_string())?;
    if used == body.len() { Ok(command) } else { Err("bytes after the command".to_owned()) }
}
