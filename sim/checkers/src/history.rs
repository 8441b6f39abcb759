//! The types of a history: operations with their requests, outcomes and times, and the cluster's list of
//! changes.
//!
//! All types serialize to JSON. Keys and values are strings, so that people can read a history.
//!
//! **Invariant:** an outcome is known only from a response. Every other operation is [`Outcome::Unknown`],
//! and may take effect at any time after its call, or never.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The return time of an operation that never returned.
pub const NEVER: u64 = u64::MAX;

/// A key with its metadata, as a reply shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub struct Kv {
    pub key: String,
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    #[serde(default)]
    pub lease: i64,
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Keys {
    /// A single key.
    One(String),
    /// The keys from the first, inclusive, to the second, exclusive.
    Span(String, String),
    /// All keys greater than or equal to this key.
    From(String),
}

impl Keys {
    /// Returns whether the set contains a key.
    pub fn contains(&self, key: &str) -> bool {
        match self {
            Keys::One(only) => only == key,
            Keys::Span(start, end) => start.as_str() <= key && key < end.as_str(),
            Keys::From(start) => start.as_str() <= key,
        }
    }
}

/// The field that a transaction compares, with the value to compare it to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The version.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    /// The value.
    Value(String),
    /// The lease.
    Lease(i64),
}

/// A condition of a transaction: the key's field must have this relation to the target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Compare {
    pub key: String,
    /// If set, each existing key of this range must meet the condition instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<Keys>,
    pub relation: Relation,
    pub target: Target,
}

/// The field by which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SortField {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// The filters and the order of a range. A bound of 0 has no effect. Rows with equal fields stay in the order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)]
pub struct Arrangement {
    pub field: SortField,
    pub descending: bool,
    pub min_mod: i64,
    pub max_mod: i64,
    pub min_create: i64,
    pub max_create: i64,
}

impl Arrangement {
    /// Returns whether a range has all its keys, in their own order.
    pub fn is_plain(&self) -> bool {
        *self == Self::default()
    }

    /// Filters and sorts rows that are in the order of their keys.
    pub(crate) fn apply(&self, kvs: &mut Vec<Kv>) {
        let is_within = |value, min, max| value >= min && (max == 0 || value <= max);
        kvs.retain(|kv| is_within(kv.mod_revision, self.min_mod, self.max_mod));
        kvs.retain(|kv| is_within(kv.create_revision, self.min_create, self.max_create));
        kvs.sort_by(|one, other| {
            let order = match self.field {
                SortField::Key => one.key.cmp(&other.key),
                SortField::Version => one.version.cmp(&other.version),
                SortField::Create => one.create_revision.cmp(&other.create_revision),
                SortField::Mod => one.mod_revision.cmp(&other.mod_revision),
                SortField::Value => one.value.cmp(&other.value),
            };
            if self.descending { order.reverse() } else { order }
        });
    }
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub enum Action {
    Put {
        key: String,
        value: String,
        #[serde(default)]
        lease: i64,
        #[serde(default)]
        prev_kv: bool,
    },
    /// A put of an existing key. The key keeps its value or its lease where that field is `None`.
    Amend {
        key: String,
        value: Option<String>,
        lease: Option<i64>,
        #[serde(default)]
        prev_kv: bool,
    },
    Delete {
        keys: Keys,
        #[serde(default)]
        prev_kv: bool,
    },
    Range {
        keys: Keys,
        #[serde(default)]
        revision: i64,
        #[serde(default)]
        limit: i64,
        #[serde(default)]
        serializable: bool,
        #[serde(default)]
        count_only: bool,
        #[serde(default)]
        keys_only: bool,
        #[serde(default, skip_serializing_if = "Arrangement::is_plain")]
        arrangement: Arrangement,
    },
    Txn {
        compare: Vec<Compare>,
        success: Vec<Action>,
        failure: Vec<Action>,
    },
    Compact {
        revision: i64,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke {
        id: i64,
    },
    KeepAlive {
        id: i64,
    },
    HashKv,
    Other {
        what: String,
    },
}

impl Action {
    /// Returns the values that the request may write.
    pub fn values(&self) -> Vec<&str> {
        match self {
            Action::Put { value, .. } | Action::Amend { value: Some(value), .. } => vec![value],
            Action::Txn { success, failure, .. } => {
                success.iter().chain(failure).flat_map(Action::values).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether the request may write a key's own value again.
    pub(crate) fn keeps_value_of(&self, key: &str) -> bool {
        match self {
            Action::Amend { key: amended, value: None, .. } => amended == key,
            Action::Txn { success, failure, .. } => {
                success.iter().chain(failure).any(|action| action.keeps_value_of(key))
            }
            _ => false,
        }
    }

    /// Returns whether the request has a delete for a key.
    pub(crate) fn may_delete(&self, key: &str) -> bool {
        match self {
            Action::Delete { keys, .. } => keys.contains(key),
            Action::Txn { success, failure, .. } => {
                success.iter().chain(failure).any(|action| action.may_delete(key))
            }
            _ => false,
        }
    }

    /// Returns whether the request can change keys.
    pub fn writes(&self) -> bool {
        match self {
            Action::Put { .. } | Action::Amend { .. } | Action::Delete { .. } | Action::Revoke { .. } => true,
            Action::Txn { success, failure, .. } => success.iter().chain(failure).any(Action::writes),
            _ => false,
        }
    }

    /// Returns whether a member may serve the request from its local state, however stale.
    pub fn serializable(&self) -> bool {
        match self {
            Action::Range { serializable, .. } => *serializable,
            Action::Txn { success, failure, .. } => {
                let mut actions = success.iter().chain(failure).peekable();
                // A nested transaction goes through the log, like a write.
                let is_serializable =
                    |action: &Action| matches!(action, Action::Range { serializable: true, .. });
                actions.peek().is_some() && actions.all(is_serializable)
            }
            _ => false,
        }
    }
}

/// The body of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub enum Body {
    Put { prev: Option<Kv> },
    Delete { deleted: i64, prev: Vec<Kv> },
    Range { kvs: Vec<Kv>, count: i64, more: bool },
    Txn { succeeded: bool, bodies: Vec<Body> },
    Compact,
    Lease { id: i64, ttl: i64 },
    Hash { hash: u32, revision: i64, compact_revision: i64 },
    Other,
}

impl Body {
    /// Returns whether the body is of the kind that `action` has as its response.
    pub(crate) fn is_response_to(&self, action: &Action) -> bool {
        match action {
            Action::Put { .. } | Action::Amend { .. } => matches!(self, Body::Put { .. }),
            Action::Delete { .. } => matches!(self, Body::Delete { .. }),
            Action::Range { .. } => matches!(self, Body::Range { .. }),
            Action::Txn { .. } => matches!(self, Body::Txn { .. }),
            Action::Grant { .. } | Action::KeepAlive { .. } => matches!(self, Body::Lease { .. }),
            Action::HashKv => matches!(self, Body::Hash { .. }),
            Action::Compact { .. } | Action::Revoke { .. } | Action::Other { .. } => true,
        }
    }
}

/// The outcome of an operation, as far as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Outcome {
    /// The operation succeeded, and the response header has this revision.
    Ok { revision: i64, body: Body },
    /// The operation was rejected and has no effect.
    Refused { error: String },
    /// The operation may or may not take effect.
    Unknown { why: String },
}

/// A request with its outcome. `call` and `ret` are its start and end times in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub struct Operation {
    /// Identifies the operation in violations.
    pub number: u64,
    pub client: u64,
    /// The member that received the request. `boot` distinguishes that member's processes.
    pub member: u64,
    #[serde(default)]
    pub boot: u64,
    pub call: u64,
    /// [`NEVER`] if there was no response.
    #[serde(default = "never")]
    pub ret: u64,
    pub action: Action,
    pub outcome: Outcome,
}

fn never() -> u64 {
    NEVER
}

impl Operation {
    /// Returns the revision of a successful response.
    pub fn revision(&self) -> Option<i64> {
        match self.outcome {
            Outcome::Ok { revision, .. } => Some(revision),
            _ => None,
        }
    }

    /// Returns the revision of a response that proves that this revision existed.
    pub(crate) fn position(&self) -> Option<i64> {
        match self.action {
            Action::Compact { .. } | Action::KeepAlive { .. } | Action::HashKv | Action::Other { .. } => None,
            _ => self.revision(),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (call, ret) = (self.call as f64 / 1e6, self.ret as f64 / 1e6);
        write!(f, "#{} {call:.3}..", self.number)?;
        if self.ret == NEVER {
            write!(f, "never")?;
        } else {
            write!(f, "{ret:.3} ms")?;
        }
        let text =
            format!(" client {} of {:x}: {:?} -> {:?}", self.client, self.member, self.action, self.outcome);
        // Some workloads pad their values with dots, which would only lengthen the line.
        f.write_str(&text.replace("....", ""))
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub struct Change {
    /// The revision of the transaction that made the change.
    pub revision: i64,
    pub key: String,
    /// `None` if the key was deleted.
    pub value: Option<String>,
    #[serde(default)]
    pub lease: i64,
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the property.
    pub rule: String,
    /// A description of the violation.
    pub what: String,
    /// The numbers of the operations that prove the violation, the most relevant first.
    pub operations: Vec<u64>,
}

impl Violation {
    /// Returns a violation of `rule` that `operations` prove.
    pub fn new(rule: &str, what: impl Into<String>, operations: &[u64]) -> Self {
        Self { rule: rule.to_owned(), what: what.into(), operations: operations.to_vec() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.what)
    }
}
