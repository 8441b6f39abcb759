//! The limits and the holds of prefixes. `docs/tenants.md` is the manual.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::TxnRequest;

/// The limits of a prefix. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The size of the current keys and of their history.
    pub bytes: u64,
    /// The number of current keys.
    pub keys: u64,
    /// The size of the puts in one second.
    pub write_bytes_per_second: u64,
}

/// A change of [`Limits`]. An absent field keeps its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct LimitsChange {
    pub bytes: Option<u64>,
    pub keys: Option<u64>,
    pub write_bytes_per_second: Option<u64>,
}

impl LimitsChange {
    /// Returns `limits` with this change.
    pub fn applied_to(self, limits: Limits) -> Limits {
        Limits {
            bytes: self.bytes.unwrap_or(limits.bytes),
            keys: self.keys.unwrap_or(limits.keys),
            write_bytes_per_second: self.write_bytes_per_second.unwrap_or(limits.write_bytes_per_second),
        }
    }
}

/// The number of a limited prefix. The requests of a tenant share their turns, whatever their connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenant(pub u64);

/// What a limited prefix uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixUse {
    /// The prefix.
    pub prefix: Bytes,
    /// The number that stands for the prefix where its name would be a leak.
    pub number: u64,
    /// The limits.
    pub limits: Limits,
    /// The number of current keys.
    pub keys: u64,
    /// The size of the current keys.
    pub live_bytes: u64,
    /// The size of the history that no compaction has discarded.
    pub history_bytes: u64,
    /// Whether the figures include the data from before the first limit.
    pub is_counted: bool,
}

/// What a prefix had when it got its first limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The prefix.
    pub prefix: Bytes,
    /// The revision at which it got that limit.
    pub revision: i64,
    /// The number of keys.
    pub keys: i64,
    /// Their size.
    pub live_bytes: i64,
    /// The history, as the bytes that a compaction at each revision frees.
    pub history: Vec<(i64, u64)>,
}

/// A revert's exclusive use of a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The prefix.
    pub prefix: Bytes,
    /// The number that one run of the revert has drawn.
    pub id: u64,
    /// The archive's revision to which the prefix returns.
    pub target: i64,
}

/// A command about a prefix. The variant numbers are part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum PrefixOp {
    /// Sets or changes the limits.
    Limit { prefix: Bytes, change: LimitsChange },
    /// Removes the limits.
    Unlimit { prefix: Bytes },
    /// Completes the figures of a prefix. Only the leader proposes this.
    Count(Count),
    /// Begins a hold, or takes it from an earlier run.
    Hold(Hold),
    /// Writes single keys of a held prefix, whatever the limits.
    Write { prefix: Bytes, id: u64, txn: TxnRequest },
    /// Ends the hold with this ID, or with any ID.
    Release { prefix: Bytes, id: Option<u64> },
}

impl PrefixOp {
    /// Returns the prefix.
    pub fn prefix(&self) -> &Bytes {
        match self {
            Self::Limit { prefix, .. }
            | Self::Unlimit { prefix }
            | Self::Count(Count { prefix, .. })
            | Self::Hold(Hold { prefix, .. })
            | Self::Write { prefix, .. }
            | Self::Release { prefix, .. } => prefix,
        }
    }

    /// Returns the transaction of a write.
    pub fn txn(&self) -> Option<&TxnRequest> {
        if let Self::Write { txn, .. } = self { Some(txn) } else { None }
    }
}

/// A request about prefixes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum PrefixRequest {
    /// Lists the prefixes that the caller may read.
    List,
    Change(PrefixOp),
}

/// The limited and the held prefixes, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Prefixes {
    pub limited: Vec<PrefixUse>,
    pub held: Vec<Hold>,
}
