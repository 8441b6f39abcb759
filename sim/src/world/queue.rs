//! The event queue. Events are ordered by time, and events of the same time by insertion.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Event;

/// A heap entry. Events are large, so they are stored outside the heap, in `slot`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct HeapEntry {
    at: u64,
    seq: u64,
    slot: usize,
}

#[derive(Default)]
pub(crate) struct Queue {
    heap: BinaryHeap<Reverse<HeapEntry>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    seq: u64,
}

impl Queue {
    pub(crate) fn push(&mut self, at: u64, event: Event) {
        self.seq += 1;
        let slot = self.free.pop().unwrap_or(self.events.len());
        if slot == self.events.len() {
            self.events.push(None);
        }
        self.events[slot] = Some(event);
        self.heap.push(Reverse(HeapEntry { at, seq: self.seq, slot }));
    }

    /// Returns the queued events in no particular order.
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().flatten()
    }

    /// Moves the matching events that are due after `at` to that time.
    pub(crate) fn expedite(&mut self, at: u64, matches: impl Fn(&Event) -> bool) {
        self.reschedule(|due| due.min(at), matches);
    }

    /// Delays the matching events.
    pub(crate) fn postpone(&mut self, delay: u64, matches: impl Fn(&Event) -> bool) {
        self.reschedule(|due| due + delay, matches);
    }

    fn reschedule(&mut self, new_time: impl Fn(u64) -> u64, matches: impl Fn(&Event) -> bool) {
        let mut all = std::mem::take(&mut self.heap).into_vec();
        for Reverse(scheduled) in &mut all {
            if self.events[scheduled.slot].as_ref().is_some_and(&matches) {
                scheduled.at = new_time(scheduled.at);
            }
        }
        self.heap = all.into();
    }

    /// Removes the next event and returns it with its time, if it is due by `end`.
    pub(crate) fn pop_until(&mut self, end: u64) -> Option<(u64, Event)> {
        self.heap.peek().filter(|next| next.0.at <= end)?;
        let Reverse(next) = self.heap.pop()?;
        self.free.push(next.slot);
        Some((next.at, self.events[next.slot].take()?))
    }
}
