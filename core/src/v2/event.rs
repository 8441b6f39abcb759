//! What the v2 API shows of the tree: nodes and events.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Path;

/// Nanoseconds since 1970, as the clock of the member that took a request in tells them.
pub type UnixNanos = i64;

/// Nanoseconds in a second.
pub(super) const SECOND: i64 = 1_000_000_000;

/// What was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Action {
    Get,
    Create,
    Set,
    Update,
    Delete,
    CompareAndSwap,
    CompareAndDelete,
    Expire,
}

impl Action {
    /// The word that answers use.
    pub fn name(self) -> &'static str {
        match self {
            Action::Get => "get",
            Action::Create => "create",
            Action::Set => "set",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::CompareAndSwap => "compareAndSwap",
            Action::CompareAndDelete => "compareAndDelete",
            Action::Expire => "expire",
        }
    }
}

/// A key or a directory as an answer shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyNode {
    /// Its path; empty for the root.
    pub key: Path,
    /// The value; `None` for a directory, and where an event does not tell it.
    pub value: Option<Bytes>,
    /// Whether this is a directory.
    pub dir: bool,
    /// When it expires.
    pub expires: Option<UnixNanos>,
    /// Whole seconds until then at the moment of the answer.
    pub ttl: i64,
    /// Children, in order of their names, if the answer includes them.
    pub nodes: Vec<KeyNode>,
    /// The index of the last change.
    pub modified_index: u64,
    /// The index at which it was created.
    pub created_index: u64,
}

/// One change, or the answer to a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// What was done.
    pub action: Action,
    /// The node after it.
    pub node: KeyNode,
    /// The node before it.
    pub prev_node: Option<KeyNode>,
    /// Whether only a TTL was refreshed, of which watchers hear nothing.
    pub refresh: bool,
}

impl Event {
    /// The index of the change.
    pub fn index(&self) -> u64 {
        self.node.modified_index
    }

    /// The bytes of its keys and values, without those of children.
    pub fn bytes(&self) -> usize {
        let bytes = |node: &KeyNode| node.key.as_bytes().len() + node.value.as_ref().map_or(0, Bytes::len);
        bytes(&self.node) + self.prev_node.as_ref().map_or(0, bytes)
    }

    /// Whether the change created its key.
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev_node.is_none())
    }

    /// Whether it may have changed what expires next.
    pub(super) fn affects_expiry(&self) -> bool {
        let expires = |node: &KeyNode| node.expires.is_some();
        expires(&self.node) || self.prev_node.as_ref().is_some_and(expires) || self.removes_directory()
    }

    /// Whether a directory went, with all that was in it.
    pub(super) fn removes_directory(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire)
            && self.prev_node.as_ref().is_some_and(|prev| prev.dir)
    }
}

/// Seconds until `expires`, rounded up.
pub(super) fn ttl(expires: UnixNanos, now: UnixNanos) -> i64 {
    let left = expires.saturating_sub(now);
    left / SECOND + i64::from(left % SECOND > 0)
}

/// When something expires that lives for `ttl` seconds; `None`, for ever, if that is beyond the calendar.
pub(super) fn expiry(ttl: u64, now: UnixNanos) -> Option<UnixNanos> {
    i64::try_from(ttl).ok()?.checked_mul(SECOND)?.checked_add(now)
}
