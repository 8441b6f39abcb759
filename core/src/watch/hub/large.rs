//! Delivers the revision of a large command to the synced watchers.
//!
//! Other threads index the changes and build the events from memory, before the revision becomes visible. The watchers
//! therefore stay synced, and a compaction that follows at once does not cancel them. Only a group whose previous values
//! are on the disk has to catch up, because no writer waits for those.
//!
//! Invariant: the event loop visits neither the changes of such a revision nor the watchers of other keys.

use super::super::catch_up::Window;
use super::super::previous::{Gaps, RecentLengths};
use super::super::watcher::Interest;
use super::super::{Change, HistoryReader};
use super::WatchHub;
use crate::error::Fatal;

/// The changes of a command that was applied on another thread.
#[derive(Debug)]
pub struct LargeRevision {
    window: Window,
    /// The groups whose events are to be built: the serial number, the interest, and whether to build fragments.
    groups: Vec<(u64, Interest, bool)>,
    fragment_bytes_max: usize,
}

impl LargeRevision {
    /// Indexes the changes of the last revision of `store`. Returns `None` if there are none.
    pub fn new(changes: Vec<Change>, store: &dyn HistoryReader) -> Option<Self> {
        let main = changes.first()?.revision.main;
        Some(Self {
            window: Window::new(changes, main, main, store),
            groups: Vec::new(),
            fragment_bytes_max: 0,
        })
    }

    /// Builds the events that [`WatchHub::plan_large`] has asked for, without waiting for the disk.
    ///
    /// # Errors
    /// The store could not be read.
    pub fn build(&mut self, store: &dyn HistoryReader) -> Result<(), Fatal> {
        // Without lengths, the events have no gaps.
        let (main, bytes_max, lengths) =
            (self.window.to(), self.fragment_bytes_max, RecentLengths::default());
        for (group, interest, fragment) in std::mem::take(&mut self.groups) {
            let gaps = Gaps::new(&lengths, false);
            if let Some((batch, _)) = self.window.try_batch(group, &interest, main, bytes_max, gaps, store)? {
                batch.parts(fragment, bytes_max);
            }
        }
        Ok(())
    }
}

impl WatchHub {
    /// Returns whether another thread should call [`LargeRevision::build`] before the revision becomes visible.
    pub fn plan_large(&mut self, large: &mut LargeRevision) -> bool {
        if self.fits_event_loop(&large.window) {
            return false;
        }
        large.fragment_bytes_max = self.options.fragment_bytes_max;
        for group in self.groups.matching_any(&|start| large.window.first_key_from(start)) {
            let fragment = self.groups.subgroups(group).any(|(&(_, fragment), _)| fragment);
            large.groups.push((self.groups.serial(group), self.groups.interest(group).clone(), fragment));
        }
        !large.groups.is_empty()
    }

    /// Like [`WatchHub::notify`]. The watchers whose events are not built become unsynced.
    ///
    /// # Errors
    /// As [`WatchHub::notify`].
    pub fn notify_large(&mut self, large: LargeRevision, store: &dyn HistoryReader) -> Result<(), Fatal> {
        let mut window = large.window;
        if self.fits_event_loop(&window) {
            return self.notify(window.changes(), store);
        }
        // The header of the earlier events must not have this revision yet.
        self.deliver();
        let (main, mut is_needed) = (window.to(), false);
        self.revision = self.revision.max(main);
        for group in self.groups.matching_any(&|start| window.first_key_from(start)) {
            match window.built(self.groups.serial(group), main) {
                Some(batch) => self.deliver_to(group, batch),
                None => {
                    self.leave_behind(group, main);
                    is_needed = true;
                }
            }
        }
        if is_needed {
            self.discard_window();
            self.window = Some(window);
        } else {
            self.tasks.retired.0.push(window);
        }
        self.resume_started();
        Ok(())
    }

    fn fits_event_loop(&self, window: &Window) -> bool {
        window.changes().len() <= self.options.revision_rows_max
    }

    /// Makes a group's synced watchers catch up from `revision`, unless they start later.
    fn leave_behind(&mut self, group: u32, revision: i64) {
        let subgroups = self.groups.subgroups(group).map(|(&(stream, _), subgroup)| (stream, subgroup.ids()));
        for (stream, ids) in subgroups.collect::<Vec<_>>() {
            for &id in ids.iter() {
                if self.streams[&stream].watchers[&id].next <= revision {
                    self.mark_unsynced(stream, id, revision);
                }
            }
            self.refresh(stream);
        }
    }
}
