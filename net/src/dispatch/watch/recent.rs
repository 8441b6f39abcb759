//! Lets streams share the events that each has received from the serving peer, as they would share local events.

use std::collections::VecDeque;
use std::sync::Mutex;

use cairn_core::api::{WatchEvents, WeakEvents};
use cairn_core::types::{Event, KeyValue};

use crate::panics;

/// Smaller responses are not worth the comparison.
const BYTES_MIN: usize = 4 << 10;
/// The peer serves its streams in turn, so equal responses arrive close together.
const KEPT_MAX: usize = 8;

/// The last large responses, newest first. Each lives only as long as a stream still has to send it.
#[derive(Default)]
pub(crate) struct RecentEvents(Mutex<VecDeque<WeakEvents>>);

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
        if let Some(known) = recent.iter().filter_map(WeakEvents::upgrade).find(|known| *known == events) {
            return known;
        }
        recent.push_front(events.downgrade());
        recent.truncate(KEPT_MAX);
        events
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::types::EventKind;

    use super::*;

    fn events() -> WatchEvents {
        let kv = KeyValue { value: vec![0; BYTES_MIN].into(), ..KeyValue::default() };
        vec![Event { kind: EventKind::Put, kv, prev_kv: None }].into()
    }

    #[test]
    fn events_are_shared_only_while_a_stream_has_them() {
        let recent = RecentEvents::default();
        let first = recent.share(events());
        assert_eq!(recent.share(events()).as_ptr(), first.as_ptr());
        let observer = first.downgrade();
        drop(first);
        assert!(observer.upgrade().is_none());
    }
}
