//! The v2 store's requests, responses and replicated commands.

use serde::{Deserialize, Serialize};

use crate::types::Index;
use crate::v2::{Command, Event, Path, Stats, UnixNanos, V2Error, Watch};

/// A request to the v2 store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum V2Request {
    /// Changes the tree.
    Change(V2Op),
    /// Reads a key or a directory.
    Get {
        /// The key or directory to read.
        path: Path,
        /// Whether to list a directory recursively.
        recursive: bool,
        /// Whether the read must be linearizable.
        quorum: bool,
        /// The current time, for computing TTLs.
        now: UnixNanos,
    },
    /// Searches the history for the first event that matches a watch. An index of 0 means the next change.
    Find(Watch),
    /// Like `Find`, but waits for the event. After a timeout the result is [`V2Result::Nothing`].
    Wait(Watch),
    /// Reads the operation counters.
    Stats,
}

/// The response to a [`V2Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Response {
    /// The result of the request.
    pub result: V2Result,
    /// The index of the v2 store's last change.
    pub index: u64,
    /// This member's commit index.
    pub raft_index: Index,
}

/// The result of a [`V2Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum V2Result {
    Event(Box<Event>),
    /// No event matched the watch, or no key had expired.
    Nothing,
    Error(V2Error),
    Stats {
        changes: Stats,
        /// The number of long polls waiting at this member.
        watchers: u64,
    },
}

/// A change to the v2 store, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct V2Op {
    /// The change.
    pub command: Command,
    /// The time at which every member considers the change to happen.
    pub now: UnixNanos,
}
