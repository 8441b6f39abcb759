//! What a hub knows of one client: its watchers, and what it has not read.

use std::collections::{HashMap, VecDeque};

use cairn_client::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::Status;

use super::super::feed::Watcher;

/// A stream of a client.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) out: mpsc::Sender<Result<WatchResponse, Status>>,
    pub(super) needs_leader: bool,
    /// Its watchers with their feeds; 0 while one has none.
    pub(super) watchers: HashMap<i64, i64>,
    next_id: i64,
    /// What it has not read; empty unless it has stopped reading.
    pub(super) backlog: VecDeque<WatchResponse>,
    pub(super) parked: Vec<(WatchCreateRequest, Watcher)>,
}

impl Client {
    pub(super) fn new(out: mpsc::Sender<Result<WatchResponse, Status>>, needs_leader: bool) -> Self {
        let (watchers, backlog, parked) = (HashMap::new(), VecDeque::new(), Vec::new());
        Self { out, needs_leader, watchers, next_id: 0, backlog, parked }
    }

    /// Sends a response, or keeps it if the client does not read; true if it has stopped reading just now.
    pub(super) fn send(&mut self, response: WatchResponse) -> bool {
        if !self.backlog.is_empty() {
            self.backlog.push_back(response);
            return false;
        }
        // A client that is gone is closed by its own task.
        let Err(TrySendError::Full(Ok(response))) = self.out.try_send(Ok(response)) else { return false };
        self.backlog.push_back(response);
        true
    }

    /// Sends what was kept; false if the client has stopped reading again.
    pub(super) fn catch_up(&mut self) -> bool {
        while let Some(response) = self.backlog.pop_front() {
            if let Err(TrySendError::Full(Ok(response))) = self.out.try_send(Ok(response)) {
                self.backlog.push_front(response);
                return false;
            }
        }
        true
    }

    /// An id that no watcher of this stream has.
    pub(super) fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}
