//! Lets streams share the events that each has received from the serving peer, as they would share local events.

use std::collections::VecDeque;
use std::sync::Mutex;

use cairn_core::api::WatchEvents;
use cairn_core::types::{Event, KeyValue};

use crate::panics;

/// Smaller responses are not worth the comparison.
const BYTES_MIN: usize = 4 << 10;
/// The peer serves its streams in turn, so equal responses arrive close together.
const KEPT_MAX: usize = 8;

/// The last large responses, newest first.
#[derive(Default)]
pub(crate) struct RecentEvents(Mutex<VecDeque<WatchEvents>>);

impl RecentEvents {
    /// Returns an earlier copy of `events` if there is one.
    pub(super) fn share(&self, events: WatchEvents) -> WatchEvents {
        let pair_bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
        let event_bytes =
            |event: &Event| pair_bytes(&event.kv) + event.prev_kv.as_ref().map_or(0, pair_bytes);
        if events.iter().map(event_bytes).sum::<usize>() < BYTES_MIN {
            return events;
        }
        let mut recent = panics::lock(&self.0);
        if let Some(known) = recent.iter().find(|known| **known == events) {
            return known.clone();
        }
        recent.push_front(events.clone());
        recent.truncate(KEPT_MAX);
        events
    }

    pub(crate) fn clear(&self) {
        panics::lock(&self.0).clear();
    }
}
