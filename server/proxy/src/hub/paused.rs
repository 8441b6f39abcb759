//! Frees the events that wait for paused clients. Their watchers later read these events from the history.
//!
//! Invariant: only the end of a queue is withdrawn, so no response overtakes a withdrawn event.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client::proto::etcdserverpb::WatchResponse;

use super::Hub;
use crate::feed::revision;

impl Hub {
    /// If memory is short, rewinds the clients that have read nothing since the previous call.
    pub(super) fn rewind_paused(&mut self) {
        let paused = self.clients.iter().filter(|(_, client)| client.out.check_paused());
        let paused: Vec<u64> = paused.map(|(id, _)| *id).collect();
        if paused.first().is_some_and(|client| self.clients[client].out.is_memory_short()) {
            paused.into_iter().for_each(|client| self.rewind(client));
        }
    }

    /// Withdraws a client's queued events, and parks their watchers at the first of them.
    pub(super) fn rewind(&mut self, client: u64) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        let awaits_capacity = !state.backlog.is_empty();
        // These watchers may have received the first fragments of a queued response.
        let parked = state.parked.iter().filter(|(watch_spec, _)| watch_spec.fragment);
        let mut fragmented: BTreeSet<i64> = parked.map(|(_, watcher)| watcher.id).collect();
        let has_fragments = |feed: &i64| self.feeds.get(feed).is_some_and(|feed| feed.watch_spec.fragment);
        fragmented.extend(state.watchers.iter().filter(|(_, feed)| has_fragments(feed)).map(|(id, _)| *id));

        let mut positions = BTreeMap::new();
        state.withdraw(|response: &WatchResponse| {
            if response.created || response.canceled || fragmented.contains(&response.watch_id) {
                return false;
            }
            positions.extend(response.events.first().map(|event| (response.watch_id, revision(event))));
            true
        });
        let feeds: BTreeSet<i64> = positions.keys().filter_map(|id| state.watchers.insert(*id, 0)).collect();
        for id in &feeds {
            let Some(feed) = self.feeds.get_mut(id) else { continue };
            let rewound = feed
                .watchers
                .extract_if(.., |watcher| watcher.client == client && positions.contains_key(&watcher.id));
            for watcher in rewound {
                state.parked.push((feed.watch_spec.clone(), watcher));
                self.attached_watchers -= 1;
            }
        }
        for (_, watcher) in &mut state.parked {
            watcher.next = positions.get(&watcher.id).copied().unwrap_or(watcher.next);
        }
        feeds.into_iter().for_each(|id| self.drop_if_empty(id));
        if !awaits_capacity && !positions.is_empty() {
            self.await_capacity(client);
        }
    }
}
