//! Stops the watchers of held prefixes, so that they get a revert's events only when it is complete.
//!
//! A held watcher keeps its position, and then catches up like any other.
//!
//! Invariant: a watcher is held exactly if its range meets a held prefix. It gets no event and no progress, and its stream gets no
//! response to a progress request.

use bytes::Bytes;

use super::WatchHub;
use crate::work;

impl WatchHub {
    /// Sets the held prefixes. Visits every watcher if they have changed.
    pub fn set_held(&mut self, prefixes: Vec<Bytes>) {
        if self.held_prefixes == prefixes {
            return;
        }
        self.deliver();
        self.held_prefixes = prefixes;
        for stream in self.stream_ids() {
            let ids: Vec<i64> = self.streams[&stream].watchers.keys().copied().collect();
            work::add(ids.len());
            ids.into_iter().for_each(|id| self.follow_holds(stream, id));
            self.refresh(stream);
        }
    }

    /// Holds or releases a watcher. The caller must refresh the stream.
    pub(super) fn follow_holds(&mut self, stream: u64, watch_id: i64) {
        let state = self.streams.get_mut(&stream).expect("a watcher has a stream");
        let watcher = state.watchers.get_mut(&watch_id).expect("a watcher is on its stream");
        let range = &self.groups.interest(watcher.group).range;
        if self.held_prefixes.iter().any(|prefix| range.meets_prefix(prefix)) {
            if watcher.synced {
                (watcher.synced, watcher.next) = (false, watcher.next.max(self.revision + 1));
                self.groups.unlist(watcher.group, watcher.subgroup(stream), watch_id);
            } else if state.unsynced.remove(&(watcher.next, watch_id)) {
                self.slow_watchers -= 1;
            }
            state.held.insert((watcher.next, watch_id));
            self.held.insert(stream);
        } else if state.held.remove(&(watcher.next, watch_id)) {
            watcher.synced = watcher.next > self.revision;
            if watcher.synced {
                self.groups.list(watcher.group, watcher.subgroup(stream), watch_id, watcher.next);
            } else {
                state.unsynced.insert((watcher.next, watch_id));
                self.unsynced.insert(stream);
                self.slow_watchers += 1;
            }
        }
    }
}
