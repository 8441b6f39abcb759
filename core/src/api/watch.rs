//! The messages sent on watch streams. One message represents identical responses to several watchers, and
//! shares its events with the messages of other streams.
//!
//! Invariant: behaviour never depends on whether an encoding is cached.

use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use crate::types::Event;

/// The events of a response. Clones share the events and their cached wire encoding.
#[derive(Clone, Default, Deserialize)]
#[serde(from = "Vec<Event>")]
pub struct WatchEvents(Option<Arc<Shared>>);

struct Shared {
    events: Vec<Event>,
    encoded: OnceLock<Bytes>,
}

impl WatchEvents {
    /// Returns the wire encoding of the events. `encode` runs at most once for all clones, so callers must
    /// always pass the same function.
    pub fn encoded(&self, encode: impl FnOnce(&[Event]) -> Bytes) -> Bytes {
        match &self.0 {
            Some(shared) => shared.encoded.get_or_init(|| encode(&shared.events)).clone(),
            None => Bytes::new(),
        }
    }

    /// Returns a reference that does not keep the events in memory.
    pub fn downgrade(&self) -> WeakEvents {
        WeakEvents(self.0.as_ref().map(Arc::downgrade).unwrap_or_default())
    }
}

/// A reference to [`WatchEvents`] that may have been dropped.
#[derive(Debug)]
pub struct WeakEvents(Weak<Shared>);

impl WeakEvents {
    /// Returns the events if they still exist.
    pub fn upgrade(&self) -> Option<WatchEvents> {
        self.0.upgrade().map(|shared| WatchEvents(Some(shared)))
    }
}

impl From<Vec<Event>> for WatchEvents {
    fn from(events: Vec<Event>) -> Self {
        if events.is_empty() {
            return Self::default();
        }
        Self(Some(Arc::new(Shared { events, encoded: OnceLock::new() })))
    }
}

impl Serialize for WatchEvents {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(output)
    }
}

impl Deref for WatchEvents {
    type Target = [Event];
    fn deref(&self) -> &[Event] {
        self.0.as_ref().map_or(&[], |shared| &shared.events)
    }
}

impl<'a> IntoIterator for &'a WatchEvents {
    type Item = &'a Event;
    type IntoIter = std::slice::Iter<'a, Event>;
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for WatchEvents {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for WatchEvents {}

impl std::fmt::Debug for WatchEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

/// One message of a watch stream. `revision` goes into its header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct WatchResponse {
    pub revision: i64,
    pub watch_id: i64,
    pub created: bool,
    pub canceled: bool,
    pub compact_revision: i64,
    pub cancel_reason: String,
    pub fragment: bool,
    pub events: WatchEvents,
}

/// The same response for several watchers of a stream, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchBatch {
    /// The watchers' IDs; never empty.
    pub watch_ids: Arc<[i64]>,
    /// The response for the first watcher.
    pub response: WatchResponse,
}

impl WatchBatch {
    /// Expands the batch into one response per watcher.
    pub fn responses(&self) -> impl Iterator<Item = WatchResponse> {
        self.watch_ids.iter().map(|&watch_id| WatchResponse { watch_id, ..self.response.clone() })
    }
}

impl From<WatchResponse> for WatchBatch {
    fn from(response: WatchResponse) -> Self {
        Self { watch_ids: Arc::new([response.watch_id]), response }
    }
}
