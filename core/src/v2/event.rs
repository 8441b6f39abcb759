//! The nodes and events that the v2 API returns.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Path;

/// Nanoseconds since 1970, by the clock of the member that received the request.
pub type UnixNanos = i64;

/// Nanoseconds in a second.
pub(super) const SECOND: i64 = 1_000_000_000;

/// The kind of a v2 event.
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
    /// Returns the action's name in responses.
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

/// A key or a directory in a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyNode {
    /// The path; empty for the root.
    pub key: Path,
    /// The value; `None` for a directory, or if the event omits it.
    pub value: Option<Bytes>,
    /// Whether this is a directory.
    pub dir: bool,
    /// The expiry time.
    pub expires: Option<UnixNanos>,
    /// The whole seconds until the expiry, at the time of the response.
    pub ttl: i64,
    /// The children sorted by name, if the response includes them.
    pub nodes: Vec<KeyNode>,
    /// The index of the last change.
    pub modified_index: u64,
    /// The index at which the node was created.
    pub created_index: u64,
}

/// One change, or the result of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind of event.
    pub action: Action,
    /// The node after the change.
    pub node: KeyNode,
    /// The node before the change.
    pub prev_node: Option<KeyNode>,
    /// Whether the change only refreshed a TTL. Watchers are not notified of refreshes.
    pub refresh: bool,
}

impl Event {
    /// Returns the index of the change.
    pub fn index(&self) -> u64 {
        self.node.modified_index
    }

    /// Returns the size of the event's keys and values, excluding children.
    pub fn bytes(&self) -> usize {
        let bytes = |node: &KeyNode| node.key.as_bytes().len() + node.value.as_ref().map_or(0, Bytes::len);
        bytes(&self.node) + self.prev_node.as_ref().map_or(0, bytes)
    }

    /// Returns whether the change created its key.
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev_node.is_none())
    }

    /// Returns whether the change may affect which node expires next.
    pub(super) fn affects_expiry(&self) -> bool {
        let expires = |node: &KeyNode| node.expires.is_some();
        expires(&self.node) || self.prev_node.as_ref().is_some_and(expires) || self.removes_directory()
    }

    /// Returns whether the change removed a directory and its contents.
    pub(super) fn removes_directory(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire)
            && self.prev_node.as_ref().is_some_and(|prev| prev.dir)
    }
}

/// Returns the seconds until `expires`, rounded up.
pub(super) fn ttl(expires: UnixNanos, now: UnixNanos) -> i64 {
    let left = expires.saturating_sub(now);
    left / SECOND + i64::from(left % SECOND > 0)
}

/// Returns the expiry time for a TTL in seconds, or `None` (never) if the time overflows.
pub(super) fn expiry(ttl: u64, now: UnixNanos) -> Option<UnixNanos> {
    i64::try_from(ttl).ok()?.checked_mul(SECOND)?.checked_add(now)
}
