//! The revisions from which etcd's Go client would resume the watchers of a stream.
//!
//! A quiet watcher resumes from its last event. If that revision is compacted, a referral would end the watch with an
//! error, so the stream stays at its member, as on etcd.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use cairn_core::api::WatchBatch;

use crate::panics;

/// The watch ID of a progress notification for the whole stream.
const ALL_WATCHERS: i64 = -1;

/// The resume points of one stream. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct ResumePoints(Option<Arc<Mutex<Points>>>);

#[derive(Debug, Default)]
struct Points {
    /// The start revisions of the creations that have no response yet. The reader's pauses bound their number.
    requested: VecDeque<i64>,
    by_watcher: HashMap<i64, i64>,
}

impl ResumePoints {
    /// Without `is_tracked`, nothing is recorded.
    pub(super) fn new(is_tracked: bool) -> Self {
        Self(is_tracked.then(Arc::default))
    }

    /// Records a request to create a watcher.
    pub(super) fn record_request(&self, start_revision: i64) {
        if let Some(points) = &self.0 {
            panics::lock(points).requested.push_back(start_revision);
        }
    }

    /// Records a response that the client will receive.
    pub(super) fn record_response(&self, batch: &WatchBatch) {
        let Some(points) = &self.0 else { return };
        let Points { requested, by_watcher } = &mut *panics::lock(points);
        let response = &batch.response;
        // Older clients do not add 1 to the revision of a header.
        let next = match response.events.last() {
            Some(event) => event.kv.mod_revision + 1,
            None if response.created => {
                requested.pop_front().filter(|it| *it > 0).unwrap_or(response.revision)
            }
            None => response.revision,
        };
        for &id in batch.watch_ids.iter() {
            if response.canceled {
                by_watcher.remove(&id);
            } else if id == ALL_WATCHERS {
                by_watcher.values_mut().for_each(|point| *point = next);
            } else {
                by_watcher.insert(id, next);
            }
        }
    }

    /// Returns whether every watcher can resume after this compaction.
    pub(super) fn survive(&self, compact_revision: i64) -> bool {
        let Some(points) = &self.0 else { return true };
        panics::lock(points).by_watcher.values().all(|point| *point >= compact_revision)
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::api::WatchResponse;

    use super::*;

    #[test]
    fn the_quietest_open_watcher_decides() {
        let points = ResumePoints::new(true);
        let oldest = || (0..100).rfind(|revision| points.survive(*revision));
        let response = |watch_id, revision| WatchResponse { watch_id, revision, ..WatchResponse::default() };
        for (id, start, expected) in [(0, 0, 10), (1, 4, 4)] {
            points.record_request(start);
            points.record_response(&WatchResponse { created: true, ..response(id, 10) }.into());
            assert_eq!(oldest(), Some(expected));
        }
        points.record_response(&WatchResponse { canceled: true, ..response(1, 12) }.into());
        assert_eq!(oldest(), Some(10));
        points.record_response(&response(ALL_WATCHERS, 20).into());
        assert_eq!(oldest(), Some(20));
    }
}
