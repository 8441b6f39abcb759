//! The events of one response, which many streams may share.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::previous::{ColdValue, Draft, Gap};
use crate::api::WatchEvents;
use crate::types::Event;

/// The events of one response, with their estimated encoded size.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) events: WatchEvents,
    /// Set if some events lack their previous values.
    pub(super) incomplete: Option<Arc<Incomplete>>,
    pub(super) bytes: usize,
    pub(super) holders: Holders,
}

impl From<Vec<Draft>> for Part {
    fn from(drafts: Vec<Draft>) -> Self {
        let bytes = drafts.iter().map(Draft::size).sum();
        let incomplete = drafts.iter().any(|draft| draft.gap.is_some()).then(|| {
            let gaps = drafts.iter().map(|draft| draft.gap.clone()).collect();
            Arc::new(Incomplete { gaps, completed: OnceLock::new() })
        });
        let events = drafts.into_iter().map(|draft| draft.event).collect::<Vec<_>>().into();
        Self { events, incomplete, bytes, holders: Holders(Some(Arc::default())) }
    }
}

impl Part {
    /// Returns the events at or after a revision.
    pub(super) fn since(&self, revision: i64) -> Self {
        self.drafts().filter(|draft| draft.event.kv.mod_revision >= revision).collect::<Vec<_>>().into()
    }

    /// Splits the events into at least one part of at most `bytes_max`. A single larger event gets its own
    /// part.
    pub(super) fn split(&self, bytes_max: usize) -> Vec<Self> {
        if self.bytes <= bytes_max {
            return vec![self.clone()];
        }
        let mut parts = vec![Vec::new()];
        let mut bytes = 0;
        for draft in self.drafts() {
            let size = draft.size();
            if bytes + size > bytes_max && bytes > 0 {
                parts.push(Vec::new());
                bytes = 0;
            }
            bytes += size;
            parts.last_mut().expect("there is at least one part").push(draft);
        }
        parts.into_iter().map(Self::from).collect()
    }

    fn drafts(&self) -> impl Iterator<Item = Draft> {
        self.events.iter().enumerate().map(|(position, event)| {
            let gap = self.incomplete.as_ref().and_then(|incomplete| incomplete.gaps[position].clone());
            Draft { event: event.clone(), gap }
        })
    }
}

/// What the events of a part still lack.
#[derive(Debug)]
pub(super) struct Incomplete {
    /// One entry for each event.
    gaps: Vec<Option<Gap>>,
    /// All streams share the complete events, and therefore their encoding.
    completed: OnceLock<WatchEvents>,
}

impl Incomplete {
    /// Returns the values of all gaps, in the order of their events.
    pub(super) fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<ColdValue>> {
        self.gaps.iter().flatten().map(|gap| &gap.value)
    }

    /// Returns the part's `events` with their previous values, or `None` while a gap is open.
    pub(super) fn complete(&self, events: &WatchEvents) -> Option<WatchEvents> {
        if let Some(completed) = self.completed.get() {
            return Some(completed.clone());
        }
        // The last gap is usually filled last.
        if self.values().rev().any(|value| value.get().is_none()) {
            return None;
        }
        let complete =
            |(event, gap): (&Event, &Option<Gap>)| match gap.as_ref().and_then(|gap| gap.value.get()) {
                Some(prev_kv) => Event { prev_kv: prev_kv.clone(), ..event.clone() },
                None => event.clone(),
            };
        let completed: Vec<Event> = events.iter().zip(&self.gaps).map(complete).collect();
        Some(self.completed.get_or_init(|| completed.into()).clone())
    }
}

/// The number of in-flight messages that share the same events. Only the hub updates the count, so it is
/// deterministic.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders(Option<Arc<AtomicUsize>>);

impl Holders {
    /// Adds a holder and returns whether it is the first.
    pub(super) fn join(&self) -> bool {
        self.0.as_ref().is_some_and(|holders| holders.fetch_add(1, Relaxed) == 0)
    }

    /// Removes a holder and returns whether it was the last.
    pub(super) fn leave(&self) -> bool {
        self.0.as_ref().is_some_and(|holders| holders.fetch_sub(1, Relaxed) == 1)
    }
}
