//! An upstream watcher and the client watchers that share it.

use cairn_client::proto::etcdserverpb::WatchCreateRequest;
use cairn_client::proto::mvccpb::Event;

/// A client's watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watcher {
    pub(crate) client: u64,
    pub(crate) id: i64,
    /// The start revision of the request.
    pub(crate) start: i64,
    /// The first revision that has not been sent to the client; 0 until the start revision is known.
    pub(crate) next: i64,
    /// Whether the client has been sent the `created` response.
    pub(crate) announced: bool,
    /// Whether the client requested progress notifications.
    pub(crate) progress_notify: bool,
    /// Whether the client has been sent a fragment of a response, and must receive the remaining fragments.
    pub(crate) in_fragments: bool,
}

impl Watcher {
    /// Returns the events that this watcher has not received yet.
    pub(crate) fn new_events(&self, events: &[Event]) -> Vec<Event> {
        events[events.partition_point(|event| revision(event) < self.next)..].to_vec()
    }
}

/// One watcher on a member, shared by client watchers with identical requests.
#[derive(Debug)]
pub(crate) struct Feed {
    /// The request that all the watchers share, without a start revision or watch ID.
    pub(crate) watch_spec: WatchCreateRequest,
    /// All events up to this revision have been delivered. `None` until the member reports the start
    /// revision.
    pub(crate) done: Option<i64>,
    /// The start revision in the request of the watcher that created the feed.
    pub(crate) origin: i64,
    pub(crate) created: bool,
    /// Whether the upstream watcher has caught up, so that the stream's progress notifications apply to this
    /// feed.
    pub(crate) live: bool,
    pub(crate) watchers: Vec<Watcher>,
}

impl Feed {
    /// Returns the start revision for the upstream watcher; 0 means the current revision.
    pub(crate) fn start(&self) -> i64 {
        self.done.map_or(0, |done| start_for(&self.watch_spec, done + 1, self.origin))
    }

    /// Returns whether a watcher can join without missing events or their previous values.
    pub(crate) fn can_serve(&self, watcher: &Watcher) -> bool {
        self.done.is_some_and(|done| done < watcher.next)
            && self.start() <= start_for(&self.watch_spec, watcher.next, watcher.start)
    }

    pub(crate) fn advance(&mut self, revision: i64) {
        self.done = self.done.max(Some(revision));
    }
}

/// Returns the revision at which to watch for the events from `next` on. A watch that starts at the compact revision lacks
/// previous values there. Unless the client has asked for that start, the watch starts earlier, and is cancelled instead.
pub(crate) fn start_for(watch_spec: &WatchCreateRequest, next: i64, requested: i64) -> i64 {
    next - i64::from(watch_spec.prev_kv && next != requested)
}

/// Returns the revision of an event.
pub(crate) fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
