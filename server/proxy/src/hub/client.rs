//! A hub's state for one client stream: its watchers and its unsent responses.

use std::collections::{BTreeMap, VecDeque};

use cairn_client::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};

use super::super::feed::Watcher;
use super::super::outbox::Outbox;

/// A client's watch stream.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) out: Outbox,
    pub(super) needs_leader: bool,
    /// The feed ID of each watcher; 0 while a watcher has no feed.
    pub(super) watchers: BTreeMap<i64, i64>,
    next_id: i64,
    /// Responses that did not fit into `out`. Empty unless the client has stopped reading.
    pub(super) backlog: VecDeque<WatchResponse>,
    pub(super) parked: Vec<(WatchCreateRequest, Watcher)>,
}

impl Client {
    pub(super) fn new(out: Outbox, needs_leader: bool) -> Self {
        let (watchers, backlog, parked) = (BTreeMap::new(), VecDeque::new(), Vec::new());
        Self { out, needs_leader, watchers, next_id: 0, backlog, parked }
    }

    /// Sends a response, or queues it if the client is not reading. Returns true if this call started the
    /// backlog.
    pub(super) fn send(&mut self, response: WatchResponse) -> bool {
        if !self.backlog.is_empty() {
            self.backlog.push_back(response);
            return false;
        }
        let Some(response) = self.out.offer(response) else { return false };
        self.backlog.push_back(response);
        true
    }

    /// Sends the backlog. Returns false if the client has stopped reading again.
    pub(super) fn catch_up(&mut self) -> bool {
        while let Some(response) = self.backlog.pop_front() {
            if let Some(response) = self.out.offer(response) {
                self.backlog.push_front(response);
                return false;
            }
        }
        true
    }

    /// Removes the newest unsent responses, for as long as `withdraws` returns true.
    pub(super) fn withdraw(&mut self, mut withdraws: impl FnMut(&WatchResponse) -> bool) {
        while self.backlog.back().is_some_and(&mut withdraws) {
            self.backlog.pop_back();
        }
        if self.backlog.is_empty() {
            self.out.withdraw(withdraws);
        }
    }

    /// Returns a watch ID that is unused on this stream.
    pub(super) fn allocate_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}
