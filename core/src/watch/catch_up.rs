//! A window of history that unsynced watchers share.
//!
//! The changes are read once and indexed by key, so a watcher finds its events in O(log n + hits). The events
//! for one group and position are built once and shared by the group's watchers. The hub keeps the window
//! between slices, so that a stream without credit does not cause the same rows to be read again.
//!
//! Invariant: a window, and every batch taken from it, contains whole main revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::part::Part;
use super::previous::{ColdValue, Draft, Gaps};
use super::watcher::Interest;
use super::{Change, HistoryLimits, HistoryReader, JOINED_BYTES_MAX, WatchOptions};
use crate::backend::no_wait::{self, OVERLAP_MAX};
use crate::error::Fatal;
use crate::types::{Event, KeyRange, KeyValue, Revision};
use crate::work;

/// Converts changes to events, caching the `prev_kv`s that it fetched.
#[derive(Debug, Default)]
pub(super) struct Events {
    prev: BTreeMap<u32, Option<KeyValue>>,
    /// The values for which events have gaps.
    missing: BTreeMap<u32, Arc<ColdValue>>,
    prev_bytes: usize,
}

impl Events {
    pub(super) fn draft(
        &mut self,
        changes: &[Change],
        at: u32,
        prev_kv: bool,
        gaps: &mut Gaps<'_>,
        store: &dyn HistoryReader,
    ) -> Result<Draft, Fatal> {
        let change = &changes[at as usize];
        work::add(2);
        let (prev_kv, gap) = match (prev_kv, change.prev) {
            (true, Some(_)) => match self.prev.get(&at) {
                Some(kv) => (kv.clone(), None),
                None => match gaps.try_read(change, store)? {
                    Some(kv) => {
                        self.prev_bytes += kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
                        self.prev.insert(at, kv.clone());
                        (kv, None)
                    }
                    None => {
                        let value = self.missing.entry(at).or_insert_with(|| ColdValue::new(change, store));
                        let gap = gaps.leave(value.clone());
                        self.prev_bytes += gap.bytes;
                        (None, Some(gap))
                    }
                },
            },
            _ => (None, None),
        };
        Ok(Draft { event: Event { kind: change.kind, kv: change.kv.clone(), prev_kv }, gap })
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
    pub(super) fn new(events: Vec<Draft>, next: i64) -> Self {
        Self { whole: [events.into()], fragments: None, next }
    }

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
struct Rows {
    changes: Vec<Change>,
    /// The first and last main revision that the rows cover.
    from: i64,
    to: i64,
    /// The positions of the changes, sorted by key.
    by_key: Vec<u32>,
}

impl Rows {
    fn key(&self, position: u32) -> &[u8] {
        &self.changes[position as usize].kv.key
    }

    /// Returns the positions of the changes whose keys are not below `start`.
    fn starting_at(&self, start: &[u8]) -> &[u32] {
        &self.by_key[self.by_key.partition_point(|&position| self.key(position) < start)..]
    }

    fn within(&self, range: &KeyRange) -> &[u32] {
        let rest = self.starting_at(range.start());
        &rest[..rest.partition_point(|&position| range.contains(self.key(position)))]
    }
}

/// Rows of the history, and the events that were built from them.
#[derive(Debug)]
pub(super) struct Window {
    rows: Arc<Rows>,
    /// The compact revision of the view that can fill the gaps of the events.
    compact_revision: i64,
    events: Events,
    /// The built batches, by group and position.
    batches: BTreeMap<(u64, i64), Batch>,
    /// The number of events in the batches.
    batched: usize,
    /// The batches that need previous values from the disk.
    cold: BTreeSet<(u64, i64)>,
}

impl Window {
    /// Reads the rows of `slices` slices, starting at main revision `from`. Returns `None` if that revision has too many changes.
    pub(super) fn read(
        from: i64,
        slices: usize,
        options: &WatchOptions,
        store: &dyn HistoryReader,
    ) -> Result<Option<Self>, Fatal> {
        let limits = HistoryLimits {
            rows: slices * options.catch_up_rows_max,
            bytes: options.fragment_bytes_max,
            revision_rows: options.revision_rows_max,
        };
        Self::read_within(from, limits, store)
    }

    pub(super) fn read_within(
        from: i64,
        limits: HistoryLimits,
        store: &dyn HistoryReader,
    ) -> Result<Option<Self>, Fatal> {
        let Some((changes, more)) = store.changes(Revision::new(from, 0), limits)? else { return Ok(None) };
        let to = more.map_or(store.revision(), |more| more.main - 1);
        assert!(to >= from, "a window has at least one revision");
        Ok(Some(Self::new(changes, from, to, store)))
    }

    /// Indexes all changes of the main revisions from `from` to `to`.
    pub(super) fn new(changes: Vec<Change>, from: i64, to: i64, store: &dyn HistoryReader) -> Self {
        let mut by_key: Vec<u32> = (0..).take(changes.len()).collect();
        by_key.sort_by_key(|&position| &changes[position as usize].kv.key);
        Self::of(Arc::new(Rows { changes, from, to, by_key }), store.compact_revision())
    }

    fn of(rows: Arc<Rows>, compact_revision: i64) -> Self {
        let (events, batches, cold) = Default::default();
        Self { rows, compact_revision, events, batches, batched: 0, cold }
    }

    /// Returns a window with the same rows and without events, for another thread.
    pub(super) fn share(&self) -> Self {
        Self::of(self.rows.clone(), self.compact_revision)
    }

    /// Makes a task's window valid after the compactions during that task. Its events have no gaps.
    pub(super) fn renew(&mut self, store: &dyn HistoryReader) {
        assert!(self.events.missing.is_empty(), "a task leaves no gaps");
        self.compact_revision = store.compact_revision();
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.rows.changes
    }

    /// Returns the first changed key that is not below `start`.
    pub(super) fn first_key_from(&self, start: &[u8]) -> Option<&[u8]> {
        self.rows.starting_at(start).first().map(|&position| self.rows.key(position))
    }

    /// Returns the batch for a group at position `next`, if it is already built.
    pub(super) fn built(&mut self, group: u64, next: i64) -> Option<&mut Batch> {
        self.batches.get_mut(&(group, next))
    }

    /// Returns whether the window has too many rows to process on the event loop.
    pub(super) fn is_large(&self, options: &WatchOptions) -> bool {
        self.rows.changes.len() > options.catch_up_rows_max + options.revision_rows_max
    }

    /// Returns whether the batch for a group at position `next` is already built.
    pub(super) fn has_batch(&self, group: u64, next: i64, fragment: bool) -> bool {
        self.batches.get(&(group, next)).is_some_and(|batch| !fragment || batch.fragments.is_some())
    }

    /// Returns whether an attempt to build that batch has missed a previous value.
    pub(super) fn is_cold(&self, group: u64, next: i64) -> bool {
        self.cold.contains(&(group, next))
    }

    /// Returns whether the window is still valid and contains revision `from`.
    pub(super) fn covers(&self, from: i64, store: &dyn HistoryReader) -> bool {
        (self.rows.from..=self.rows.to).contains(&from) && self.compact_revision == store.compact_revision()
    }

    /// Returns the last main revision that the window covers.
    pub(super) fn to(&self) -> i64 {
        self.rows.to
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

    /// Like [`Window::batch`], but returns `None` instead of waiting for the disk.
    pub(super) fn try_batch(
        &mut self,
        group: u64,
        interest: &Interest,
        next: i64,
        bytes_max: usize,
        gaps: Gaps<'_>,
        store: &dyn HistoryReader,
    ) -> Result<Option<(&mut Batch, usize)>, Fatal> {
        let build = || self.batch(group, interest, next, bytes_max, gaps, store).map(|(_, built)| built);
        let Some(built) = no_wait::attempt(build)? else {
            self.cold.insert((group, next));
            return Ok(None);
        };
        Ok(self.batches.get_mut(&(group, next)).map(|batch| (batch, built)))
    }

    /// Returns a group's events starting at `next`, and the cost of this call. Only a single revision exceeds
    /// `bytes_max`. The cost is one per event built plus one per KiB.
    pub(super) fn batch(
        &mut self,
        group: u64,
        interest: &Interest,
        next: i64,
        bytes_max: usize,
        mut gaps: Gaps<'_>,
        store: &dyn HistoryReader,
    ) -> Result<(&mut Batch, usize), Fatal> {
        let mut built = 0;
        if !self.batches.contains_key(&(group, next)) {
            let (events, next_after) = self.build(interest, next, bytes_max, &mut gaps, store)?;
            self.batched += events.len();
            built = events.len();
            let batch = Batch::new(events, next_after);
            built += batch.whole[0].bytes / 1024;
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
        gaps: &mut Gaps<'_>,
        store: &dyn HistoryReader,
    ) -> Result<(Vec<Draft>, i64), Fatal> {
        let Rows { changes, to, .. } = &*self.rows;
        let is_wanted = |change: &Change| change.revision.main >= next && interest.wants(change.kind);
        let in_range = self.rows.within(&interest.range).iter().copied();
        let mut hits: Vec<u32> = in_range.filter(|&i| is_wanted(&changes[i as usize])).collect();
        hits.sort_unstable();
        let (mut events, mut bytes, mut main, mut earlier) = (Vec::new(), 0, 0, 0);
        let may_overlap = interest.prev_kv && no_wait::may_wait();
        for (position, &i) in hits.iter().enumerate() {
            if may_overlap && position % OVERLAP_MAX == 0 {
                // Each miss starts a read, so the disk loads these values together.
                for &ahead in hits[position..].iter().take(OVERLAP_MAX) {
                    no_wait::attempt(|| store.prev_kv(&changes[ahead as usize]))?;
                }
            }
            let change_main = changes[i as usize].revision.main;
            if change_main != main {
                earlier = events.len();
            }
            main = change_main;
            let event = self.events.draft(changes, i, interest.prev_kv, gaps, store)?;
            bytes += event.size();
            if earlier > 0 && bytes > bytes_max.min(JOINED_BYTES_MAX) {
                events.truncate(earlier);
                return Ok((events, main));
            }
            events.push(event);
        }
        Ok((events, to + 1))
    }
}
