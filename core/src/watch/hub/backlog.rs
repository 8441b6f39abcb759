//! Starts the tasks that read the previous values for which streams wait.
//!
//! A stream has one task at a time, which reads only what that stream lacks, and waits for the disk once. The streams take
//! turns and share one budget of overlapping reads. No stream therefore waits for another stream's backlog, the watchers
//! cannot fill the disk's queue, and a hung disk does not collect views.
//!
//! The views wait among the member's readers. If the member has dropped a view from before a compaction, the streams that need it
//! are closed, and their clients resume or learn of that compaction.
//!
//! Invariant: the values are read from a view with the compact revision that their events had.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use super::super::HistoryReader;
use super::super::previous::ColdValue;
use super::super::task::PreviousTask;
use super::WatchHub;
use crate::backend::no_wait::OVERLAP_MAX;
use crate::mvcc::Parked;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The streams that have a task or a place in `turns`.
    streams: BTreeSet<u64>,
    turns: VecDeque<u64>,
    /// The value of each group's latest gap.
    latest: BTreeMap<u32, Weak<ColdValue>>,
    /// The latest view for each compact revision of the missing values. It has all rows of the earlier views.
    views: BTreeMap<i64, Parked<Box<dyn HistoryReader + Send>>>,
}

impl Backlog {
    /// Returns whether a group's latest gap is still open.
    pub(super) fn is_behind(&self, group: u32) -> bool {
        self.latest.get(&group).and_then(Weak::upgrade).is_some_and(|value| value.get().is_none())
    }

    /// Keeps a view for a group's events, whose last gap lacks `latest`.
    pub(super) fn record(&mut self, group: u32, latest: &Arc<ColdValue>, store: &dyn HistoryReader) {
        assert_eq!(latest.compact_revision, store.compact_revision(), "a gap is not older than its view");
        self.latest.insert(group, Arc::downgrade(latest));
        self.views.insert(store.compact_revision(), store.readers().park(store.revision(), store.pin()));
    }

    /// Gives a turn to a stream that has queued a response with gaps.
    pub(super) fn join(&mut self, stream: u64) {
        if self.streams.insert(stream) {
            self.turns.push_back(stream);
        }
    }

    /// Removes the turn of a closed stream. A running task ends by itself.
    pub(super) fn leave(&mut self, stream: u64) {
        if self.streams.contains(&stream)
            && let Some(position) = self.turns.iter().position(|&other| other == stream)
        {
            self.turns.remove(position);
            self.streams.remove(&stream);
        }
    }

    pub(super) fn streams(&self) -> &BTreeSet<u64> {
        &self.streams
    }

    pub(super) fn contains(&self, stream: u64) -> bool {
        self.streams.contains(&stream)
    }

    pub(super) fn running(&self) -> usize {
        self.streams.len() - self.turns.len()
    }
}

impl WatchHub {
    /// Returns the next task that may start. A stream that lacks no value leaves the backlog.
    pub(super) fn start_previous_task(&mut self, store: &dyn HistoryReader) -> Option<PreviousTask> {
        while self.backlog.running() < self.options.tasks_max
            && let Some(stream) = self.backlog.turns.pop_front()
        {
            // The tasks of other streams may have read this stream's first values.
            self.mark_ready(stream);
            let gaps = self.streams.get(&stream).into_iter().flat_map(|state| state.gaps());
            let mut missing = gaps.filter(|value| value.get().is_none()).peekable();
            let Some(&first) = missing.peek() else {
                self.backlog.streams.remove(&stream);
                continue;
            };
            let compacted = first.compact_revision;
            let missing = missing.take_while(|value| value.compact_revision == compacted);
            let values = missing.take(self.options.catch_up_rows_max).cloned().collect();
            let readers = self.backlog.streams.len().min(self.options.tasks_max);
            let view =
                self.backlog.views.get_mut(&compacted).expect("a gap has a view").with(|view| view.pin());
            let Some(view) = view.or_else(|| (compacted == store.compact_revision()).then(|| store.pin()))
            else {
                self.backlog.streams.remove(&stream);
                self.abort(stream);
                continue;
            };
            let overlap = OVERLAP_MAX.div_ceil(readers);
            return Some(PreviousTask { stream, values, overlap, view });
        }
        self.drop_unused_views();
        None
    }

    /// Fills the gaps that a stream's task has read, and gives the stream its next turn.
    pub(super) fn finish_previous_task(&mut self, stream: u64, values: &[Arc<ColdValue>]) {
        assert!(self.backlog.contains(stream), "each task ends once");
        values.iter().for_each(|value| value.publish());
        self.mark_ready(stream);
        self.backlog.turns.push_back(stream);
    }

    fn drop_unused_views(&mut self) {
        let Backlog { streams, views, .. } = &mut self.backlog;
        if streams.is_empty() || views.len() > 1 {
            let first_gaps = streams.iter().filter_map(|stream| self.streams.get(stream)?.gaps().next());
            let oldest = first_gaps.map(|value| value.compact_revision).min();
            views.retain(|&compacted, _| oldest.is_some_and(|oldest| compacted >= oldest));
        }
    }
}
