//! A window of history that unsynced watchers share.
//!
//! The changes are read once and indexed by key, so a watcher finds its events in O(log n + hits). The events
//! for one group and position are built once and shared by the group's watchers. The hub keeps the window
//! between slices, so that a stream without credit does not cause the same rows to be read again.
//!
//! Invariant: a window, and every batch taken from it, contains whole main revisions.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::stream::Part;
use super::watcher::Interest;
use super::{Change, HistoryLimits, HistoryReader, JOINED_BYTES_MAX, WatchOptions, event_size};
use crate::error::Fatal;
use crate::types::{Event, KeyRange, KeyValue, Revision};
use crate::work;

/// Converts changes to events, caching the `prev_kv`s that it fetched.
#[derive(Debug, Default)]
pub(super) struct Events {
    prev: BTreeMap<u32, Option<KeyValue>>,
    prev_bytes: usize,
}

impl Events {
    pub(super) fn event(
        &mut self,
        changes: &[Change],
        at: u32,
        prev_kv: bool,
        store: &dyn HistoryReader,
    ) -> Result<Event, Fatal> {
        let change = &changes[at as usize];
        work::add(2);
        let prev_kv = match (prev_kv, change.prev) {
            (true, Some(_)) => match self.prev.get(&at) {
                Some(kv) => kv.clone(),
                None => {
                    let kv = store.prev_kv(change)?;
                    self.prev_bytes += kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
                    self.prev.insert(at, kv.clone());
                    kv
                }
            },
            _ => None,
        };
        Ok(Event { kind: change.kind, kv: change.kv.clone(), prev_kv })
    }
}

/// The events for the watchers of one group, starting at one position.
#[derive(Debug)]
pub(super) struct Batch {
    /// All events in one part.
    pub(super) whole: [Part; 1],
    /// The same events split into fragments, built on first use.
    fragments: Option<Vec<Part>>,
    /// The watchers' position after this batch.
    pub(super) next: i64,
}

impl Batch {
    pub(super) fn parts(&mut self, fragment: bool, bytes_max: usize) -> &[Part] {
        if fragment {
            self.fragments.get_or_insert_with(|| self.whole[0].split(bytes_max))
        } else {
            &self.whole
        }
    }
}

/// A range of revisions read from the history, indexed by key.
#[derive(Debug)]
pub struct Window {
    changes: Vec<Change>,
    /// The first and last main revision that the window covers.
    from: i64,
    to: i64,
    /// The compact revision when the window was read.
    compact_revision: i64,
    by_key: BTreeMap<Bytes, Vec<u32>>,
    events: Events,
    /// The built batches, by group and position.
    batches: BTreeMap<(u64, i64), Batch>,
    /// The number of events in the batches.
    batched: usize,
}

impl Window {
    /// Reads a window starting at main revision `from`. Returns `None` if that revision has too many changes.
    pub(super) fn read(
        from: i64,
        options: &WatchOptions,
        store: &dyn HistoryReader,
    ) -> Result<Option<Self>, Fatal> {
        let limits = HistoryLimits {
            rows: options.catch_up_rows_max,
            bytes: options.fragment_bytes_max,
            revision_rows: options.revision_rows_max,
        };
        Self::read_within(from, limits, store)
    }

    fn read_within(
        from: i64,
        limits: HistoryLimits,
        store: &dyn HistoryReader,
    ) -> Result<Option<Self>, Fatal> {
        let Some((changes, more)) = store.changes(Revision::new(from, 0), limits)? else { return Ok(None) };
        let to = more.map_or(store.revision(), |more| more.main - 1);
        assert!(to >= from, "a window has at least one revision");
        let mut by_key: BTreeMap<Bytes, Vec<u32>> = BTreeMap::new();
        for (i, change) in (0..).zip(&changes) {
            by_key.entry(change.kv.key.clone()).or_default().push(i);
        }
        Ok(Some(Self {
            changes,
            from,
            to,
            compact_revision: store.compact_revision(),
            by_key,
            events: Events::default(),
            batches: BTreeMap::new(),
            batched: 0,
        }))
    }

    /// Returns whether the window contains a revision that is too large to process on the event loop.
    pub(super) fn is_large(&self, options: &WatchOptions) -> bool {
        self.changes.len() > options.catch_up_rows_max + options.revision_rows_max
    }

    /// Returns whether the batch for a group at position `next` is already built.
    pub(super) fn has_batch(&self, group: u64, next: i64, fragment: bool) -> bool {
        self.batches.get(&(group, next)).is_some_and(|batch| !fragment || batch.fragments.is_some())
    }

    /// Returns whether the window is still valid and contains revision `from`.
    pub(super) fn covers(&self, from: i64, store: &dyn HistoryReader) -> bool {
        (self.from..=self.to).contains(&from) && self.compact_revision == store.compact_revision()
    }

    /// Returns the first main revision that the window covers.
    pub(super) fn from(&self) -> i64 {
        self.from
    }

    /// Returns the last main revision that the window covers.
    pub(super) fn to(&self) -> i64 {
        self.to
    }

    /// Drops the cached batches and `prev_kv`s when they grow to several times the window's own limits.
    pub(super) fn trim(&mut self, options: &WatchOptions) {
        if self.is_large(options) {
            return;
        }
        if self.batched > 8 * options.catch_up_rows_max {
            self.batches.clear();
            self.batched = 0;
        }
        if self.events.prev_bytes > 4 * options.fragment_bytes_max {
            self.events = Events::default();
        }
    }

    /// Returns a group's events starting at `next`, and the cost of this call. Only a single revision exceeds
    /// `bytes_max`. The cost is one per event built plus one per KiB.
    pub(super) fn batch(
        &mut self,
        group: u64,
        interest: &Interest,
        next: i64,
        bytes_max: usize,
        store: &dyn HistoryReader,
    ) -> Result<(&mut Batch, usize), Fatal> {
        let mut built = 0;
        if !self.batches.contains_key(&(group, next)) {
            let (events, next_after) = self.build(interest, next, bytes_max, store)?;
            self.batched += events.len();
            built = events.len();
            let whole = Part::from(events);
            built += whole.bytes / 1024;
            let batch = Batch { whole: [whole], fragments: None, next: next_after };
            self.batches.insert((group, next), batch);
        }
        let batch = self.batches.get_mut(&(group, next)).expect("the window exists or was just inserted");
        Ok((batch, built))
    }

    fn build(
        &mut self,
        interest: &Interest,
        next: i64,
        bytes_max: usize,
        store: &dyn HistoryReader,
    ) -> Result<(Vec<Event>, i64), Fatal> {
        let first = self.changes.partition_point(|change| change.revision.main < next);
        let mut hits: Vec<u32> = Vec::new();
        let mut take = |list: &Vec<u32>| {
            let from = list.partition_point(|&i| (i as usize) < first);
            let wanted = |i: &&u32| interest.wants(self.changes[**i as usize].kind);
            hits.extend(list[from..].iter().filter(wanted));
        };
        match &interest.range {
            KeyRange::Single(key) => self.by_key.get(key).into_iter().for_each(&mut take),
            KeyRange::HalfOpen(start, end) => {
                let bounds = (Bound::Included(start), Bound::Excluded(end));
                self.by_key.range::<Bytes, _>(bounds).map(|(_, list)| list).for_each(&mut take);
            }
            KeyRange::From(start) => {
                self.by_key.range::<Bytes, _>(start..).map(|(_, list)| list).for_each(&mut take);
            }
        }
        hits.sort_unstable();
        let (mut events, mut bytes, mut main, mut earlier) = (Vec::new(), 0, 0, 0);
        for i in hits {
            let change_main = self.changes[i as usize].revision.main;
            if change_main != main {
                earlier = events.len();
            }
            main = change_main;
            let event = self.events.event(&self.changes, i, interest.prev_kv, store)?;
            bytes += event_size(&event);
            if earlier > 0 && bytes > bytes_max.min(JOINED_BYTES_MAX) {
                events.truncate(earlier);
                return Ok((events, main));
            }
            events.push(event);
        }
        Ok((events, self.to + 1))
    }
}

/// A window or a large revision to read on another thread, with the groups whose watchers wait for it.
#[derive(Debug)]
pub struct WindowTask {
    from: i64,
    options: WatchOptions,
    /// The window that was already read, if only some groups' batches are missing.
    window: Option<Window>,
    /// By group and position: the group's interest, and whether any watcher wants fragments.
    groups: BTreeMap<(u64, i64), (Interest, bool)>,
}

impl WindowTask {
    pub(super) fn new(from: i64, window: Option<Window>, options: &WatchOptions) -> Self {
        Self { from, options: options.clone(), window, groups: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, group: u64, next: i64, interest: &Interest, fragment: bool) {
        let wanted = self.groups.entry((group, next)).or_insert_with(|| (interest.clone(), false));
        wanted.1 |= fragment;
    }

    pub(super) fn groups(&self) -> usize {
        self.groups.len()
    }

    /// Reads the history and builds the events of all groups.
    ///
    /// # Errors
    /// The store could not be read.
    pub fn run(self, store: &dyn HistoryReader) -> Result<Window, Fatal> {
        let Self { from, options, window, groups } = self;
        let bytes_max = options.fragment_bytes_max;
        let window = match window.filter(|window| window.covers(from, store)) {
            None => Window::read(from, &options, store)?,
            window => window,
        };
        let mut window = match window {
            Some(window) => window,
            None => {
                let limits = HistoryLimits { rows: 1, bytes: 1, revision_rows: usize::MAX };
                Window::read_within(from, limits, store)?.expect("a read without a row limit always succeeds")
            }
        };
        for ((group, next), (interest, fragment)) in groups {
            let (batch, _) = window.batch(group, &interest, next, bytes_max, store)?;
            batch.parts(fragment, bytes_max);
        }
        Ok(window)
    }
}
