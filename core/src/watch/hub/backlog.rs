//! The missing previous values that wait for a task.
//!
//! A group has one task at a time, and the groups take turns. One watcher therefore cannot fill the disk's queue, and a
//! hung disk does not collect views. The credit of the streams bounds the backlog.
//!
//! Invariant: the values are read from a view with the compact revision that their events had.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::previous::MissingValues;
use super::super::task::PreviousTask;
use super::super::{HistoryReader, WatchOptions};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// By the serial number of their group, each with its compact revision.
    queued: BTreeMap<u64, VecDeque<(i64, MissingValues)>>,
    /// The groups that have queued values and no task.
    turns: VecDeque<u64>,
    running: BTreeSet<u64>,
    /// The latest view for each compact revision of the queued values. It has all rows of the earlier views.
    views: BTreeMap<i64, Box<dyn HistoryReader + Send>>,
}

impl Backlog {
    pub(super) fn has_queued(&self, group: u64) -> bool {
        self.queued.contains_key(&group)
    }

    /// Queues the values that a group's events lack, if there are any.
    pub(super) fn push(&mut self, group: u64, missing: Option<MissingValues>, store: &dyn HistoryReader) {
        let Some(missing) = missing else { return };
        if !self.has_queued(group) && !self.running.contains(&group) {
            self.turns.push_back(group);
        }
        self.queued.entry(group).or_default().push_back((store.compact_revision(), missing));
        self.views.insert(store.compact_revision(), store.pin());
    }

    /// Returns the next task that may start. Values that no event needs any more are dropped.
    pub(super) fn start(&mut self, options: &WatchOptions) -> Option<PreviousTask> {
        while self.running.len() < options.tasks_max
            && let Some(group) = self.turns.pop_front()
        {
            let mut queue = self.queued.remove(&group).expect("a group with a turn has queued values");
            queue.retain(|(_, missing)| missing.is_awaited());
            let Some(&(compacted, _)) = queue.front() else { continue };
            let (mut missing, mut count) = (Vec::new(), 0);
            while count < options.catch_up_rows_max
                && let Some((_, next)) = queue.pop_front_if(|(other, _)| *other == compacted)
            {
                count += next.len();
                missing.push(next);
            }
            if !queue.is_empty() {
                self.queued.insert(group, queue);
            }
            self.running.insert(group);
            return Some(PreviousTask { group, missing, view: self.views[&compacted].pin() });
        }
        if self.queued.is_empty() || self.views.len() > 1 {
            let oldest = self.queued.values().map(|queue| queue[0].0).min();
            self.views.retain(|&compacted, _| oldest.is_some_and(|oldest| compacted >= oldest));
        }
        None
    }

    /// Records the end of a group's task.
    pub(super) fn finish(&mut self, group: u64) {
        assert!(self.running.remove(&group), "each task ends once");
        if self.has_queued(group) {
            self.turns.push_back(group);
        }
    }
}
