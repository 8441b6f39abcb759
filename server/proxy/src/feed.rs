//! One watcher of a member, and the clients' watchers that it serves.

use cairn_client::proto::etcdserverpb::WatchCreateRequest;
use cairn_client::proto::mvccpb::Event;

/// A client's watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watcher {
    pub(crate) client: u64,
    pub(crate) id: i64,
    /// The first revision that it has not been sent; 0 until it is known what is new to it.
    pub(crate) next: i64,
    /// Whether the client knows that it exists.
    pub(crate) announced: bool,
    /// Whether it wants to hear that there is nothing new.
    pub(crate) progress_notify: bool,
    /// Whether it has been sent a part of a response, and must get the rest.
    pub(crate) in_fragments: bool,
}

impl Watcher {
    /// What of these events is new to it.
    pub(crate) fn news(&self, events: &[Event]) -> Vec<Event> {
        events[events.partition_point(|event| revision(event) < self.next)..].to_vec()
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Feed {
    /// What is watched, the same for all its watchers. It has no start revision and no id.
    pub(crate) question: WatchCreateRequest,
    /// All events up to here have been passed on. Unknown while the member has not answered.
    pub(crate) done: Option<i64>,
    pub(crate) created: bool,
    /// Whether the member has no older events for it, so that what it says of its progress holds for this feed.
    pub(crate) live: bool,
    pub(crate) watchers: Vec<Watcher>,
}

impl Feed {
    /// Where the member is to start: 0 for what is new.
    pub(crate) fn start(&self) -> i64 {
        self.done.map_or(0, |done| done + 1)
    }

    /// Whether a watcher that needs events from `next` on would miss none here.
    pub(crate) fn reaches(&self, next: i64) -> bool {
        self.done.is_some_and(|done| done < next)
    }

    pub(crate) fn advance(&mut self, revision: i64) {
        self.done = self.done.max(Some(revision));
    }
}

/// The revision of an event.
pub(crate) fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
