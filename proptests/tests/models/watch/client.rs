//! The client side of one watch stream, which checks every response against the history.
//!
//! For each watcher the client tracks the first revision that it has not seen. A response must contain exactly the
//! matching changes from that revision up to its last event, or to its header if it has no events.
//! This covers seven of the guarantees: filter,
//! ordered, unique, atomic, bookmarkable, resumable and reliable. Each event is also checked for prevKV and isCreate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_core::api::{WatchCreateRequest, WatchFilter, WatchResponse};
use cairn_core::mvcc::Change;
use cairn_core::types::{EventKind, KeyRange};
use cairn_proptests::Coverage;

/// Every change that was ever made, including the compacted ones.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) changes: Vec<Change>,
    pub(super) compact_revision: i64,
}

#[derive(Debug)]
pub(super) struct Watcher {
    request: WatchCreateRequest,
    /// The first revision that the client has not seen.
    next: i64,
}

impl Watcher {
    /// Returns the changes that this watcher must still receive, up to and including `revision`.
    pub(super) fn missing<'a>(&self, history: &'a History, revision: i64) -> Vec<&'a Change> {
        let range = KeyRange::new(self.request.key.clone(), self.request.range_end.clone());
        let filtered = |kind| match kind {
            EventKind::Put => self.request.filters.contains(&WatchFilter::NoPut),
            EventKind::Delete => self.request.filters.contains(&WatchFilter::NoDelete),
        };
        let unseen =
            history.changes.iter().filter(|change| (self.next..=revision).contains(&change.revision.main));
        unseen.filter(|change| range.contains(&change.kv.key) && !filtered(change.kind)).collect()
    }

    /// Checks a response that carries events or reports progress.
    fn advance(&mut self, response: &WatchResponse, history: &History, coverage: &Coverage) {
        assert!(self.next <= response.revision + 1, "{self:?} moves backwards: {response:?}");
        let last = response.events.last().map_or(response.revision, |event| event.kv.mod_revision);
        assert!(last <= response.revision, "the header is behind the events: {response:?}");
        let expected = self.missing(history, last);
        assert_eq!(response.events.len(), expected.len(), "{self:?} expects {expected:?}, got {response:?}");
        for (event, change) in response.events.iter().zip(&expected) {
            assert_eq!((event.kind, &event.kv), (change.kind, &change.kv));
            let is_create = event.kv.create_revision == event.kv.mod_revision;
            assert_eq!(is_create, event.kind == EventKind::Put && change.prev.is_none(), "{event:?}");
            let previous = change.prev.filter(|_| self.request.prev_kv);
            if let Some(prev_kv) = &event.prev_kv {
                let previous = history.changes.iter().find(|change| Some(change.revision) == previous);
                assert_eq!(Some(prev_kv), previous.map(|change| &change.kv));
                coverage.add("previous value", 1);
            } else {
                let revision = event.kv.mod_revision;
                let starts_compacted =
                    revision == self.request.start_revision && revision <= history.compact_revision;
                assert!(previous.is_none() || starts_compacted, "the previous value is missing: {event:?}");
            }
        }
        coverage.add("event", expected.len());
        self.next = last + 1;
    }
}

#[derive(Debug, Default)]
pub(super) struct Client {
    /// Create requests that have no response yet, oldest first.
    pub(super) creating: VecDeque<WatchCreateRequest>,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// The fragments of an incomplete response, joined.
    pub(super) partial: Option<WatchResponse>,
    /// Responses whose credit has not been returned to the hub.
    pub(super) unread: u32,
    /// IDs for which a cancel was sent. A cancel can also reach a later watcher that reuses the ID.
    pub(super) canceled: BTreeSet<i64>,
}

impl Client {
    pub(super) fn receive(&mut self, mut response: WatchResponse, history: &History, coverage: &Coverage) {
        self.unread += 1;
        if let Some(partial) = self.partial.take() {
            assert_eq!(partial.watch_id, response.watch_id, "another response came between two fragments");
            let events = [&partial.events[..], &response.events].concat().into();
            response = WatchResponse { events, fragment: response.fragment, ..partial };
            coverage.add("fragment", 1);
        }
        let id = response.watch_id;
        if response.fragment {
            self.partial = Some(response);
        } else if response.created {
            self.created(&response);
        } else if response.canceled {
            let watcher = self.watchers.remove(&id).expect("only an existing watcher is canceled");
            if response.compact_revision == 0 {
                assert!(self.canceled.contains(&id), "{response:?}");
                coverage.add("canceled by the client", 1);
            } else {
                let needs_earlier = watcher.request.prev_kv && watcher.next != watcher.request.start_revision;
                let oldest_needed = watcher.next - i64::from(needs_earlier);
                assert!(oldest_needed < response.compact_revision && response.revision == 0, "{response:?}");
                coverage.add("canceled by a compaction", 1);
            }
        } else if id == -1 {
            self.watchers.values_mut().for_each(|watcher| watcher.advance(&response, history, coverage));
            coverage.add("requested progress", 1);
        } else {
            let watcher = self.watchers.get_mut(&id).expect("events come between creation and cancellation");
            watcher.advance(&response, history, coverage);
            coverage.add("periodic progress", usize::from(response.events.is_empty()));
        }
    }

    fn created(&mut self, response: &WatchResponse) {
        let request = self.creating.pop_front().expect("a watcher is only created on request");
        if response.canceled {
            let duplicate = self.watchers.contains_key(&request.watch_id);
            let empty_range = KeyRange::new(request.key.clone(), request.range_end.clone()).is_empty();
            assert!(request.start_revision < 0 || duplicate || empty_range, "{request:?}: {response:?}");
            return;
        }
        assert!(request.watch_id == 0 || request.watch_id == response.watch_id, "{request:?}: {response:?}");
        let next = if request.start_revision == 0 { response.revision + 1 } else { request.start_revision };
        let replaced = self.watchers.insert(response.watch_id, Watcher { request, next });
        assert!(replaced.is_none(), "the id is in use: {response:?}");
    }
}
