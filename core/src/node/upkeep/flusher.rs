//! Schedules the storage thread's tasks: flushes, physical compactions and defragmentations.
//!
//! Tasks run one at a time, except that flushes may run between the batches of a compaction, because new writes would
//! otherwise accumulate in memory.
//!
//! Invariant: the log is released only up to an index that both heads of the database cover.

use std::time::Duration;

use crate::node::appends::Appends;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::Index;

/// Unflushed changes are flushed after this long without a new write.
const IDLE_FLUSH_DELAY: Duration = Duration::from_millis(500);
/// During a defragmentation, this many flushes' worth of changes may accumulate in memory.
const FLUSHES_MAX: usize = 8;
/// On a full disk the log cannot grow, so it is released this many times as often.
const FULL_DISK_FLUSHES: usize = 16;

/// A task for the storage thread.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Flush,
    Compact { from: i64, to: i64 },
    Defragment,
}

/// The state of the storage thread's work.
#[derive(Debug, Default)]
pub(crate) struct Flusher {
    in_flight: bool,
    compacting: bool,
    defragmenting: bool,
    wanted: bool,
    defragment_wanted: bool,
    /// The applied index that the flush in flight covers.
    covers: Index,
    flushed: Index,
    /// The applied index of the second-to-last flush. The engine has two heads, and each commit replaces the
    /// older head. If the newer head is lost, the other still covers this index.
    flushed_before: Index,
    /// The index up to which the log may drop its entries.
    released: Index,
    /// The index that must be flushed without delay, because the process is stopping.
    final_index: Index,
    oldest: Option<Time>,
    newest: Time,
    entries_seen: usize,
    /// The size of the entries that were applied since the last flush started.
    log_bytes: usize,
    /// The number of the last append before that flush.
    append: u64,
    /// Whether a flush is due even without new entries, so that the log can be released.
    release_wanted: bool,
}

impl Flusher {
    pub(crate) fn flushed(&self) -> Index {
        self.flushed
    }

    pub(crate) fn released(&self) -> Index {
        self.released
    }

    /// Returns whether a defragmentation is scheduled or running.
    pub(crate) fn is_defragmenting(&self) -> bool {
        self.defragment_wanted || self.defragmenting
    }

    /// Schedules a flush and then a defragmentation.
    pub(crate) fn request_defragment(&mut self) {
        (self.defragment_wanted, self.wanted) = (true, true);
    }

    /// Starts again on the backend of a snapshot.
    pub(crate) fn reset(&mut self, flushed: Index) {
        *self = Self {
            flushed,
            flushed_before: flushed,
            defragment_wanted: self.defragment_wanted,
            final_index: self.final_index,
            ..Self::default()
        };
    }

    /// Schedules a flush of the applied entries.
    pub(crate) fn request_flush(&mut self) {
        self.wanted = true;
    }

    /// Schedules a flush if that brings the release of applied entries closer.
    pub(crate) fn request_release(&mut self, applied: Index) {
        self.release_wanted = !self.in_flight && self.flushed_before < applied;
    }

    /// Flushes the entries up to `index` as soon as they are applied.
    pub(crate) fn request_final_flush(&mut self, index: Index) {
        self.final_index = index;
    }

    pub(crate) fn is_final_flush_pending(&self) -> bool {
        self.flushed < self.final_index
    }

    /// Counts the data of an entry that is being applied.
    pub(crate) fn record_entry(&mut self, bytes: usize) {
        self.log_bytes += bytes;
    }

    /// Returns the time at which the unflushed changes are old enough for a flush.
    pub(crate) fn next_deadline(&self, replica: &Replica) -> Option<Time> {
        let oldest = self.oldest.filter(|_| self.can_start_flush(false))?;
        Some((oldest + replica.config.flush_age_max).min(self.newest + IDLE_FLUSH_DELAY).max(replica.now))
    }

    /// Returns the task that is due, if any. A flush comes first, because a compaction may remove rows only after its
    /// revision is durable, and a defragmentation copies only flushed rows.
    pub(crate) fn next_task(
        &mut self,
        replica: &Replica,
        appends: &Appends,
        has_full_disk: bool,
    ) -> Option<Task> {
        let (config, pending) = (&replica.config, replica.state.store().pending());
        let has_changes = replica.applied() > self.flushed;
        // Pinning a view writes the applied position, which alone does not justify a flush.
        if pending.entries == 0 || !has_changes {
            self.oldest = None;
            self.entries_seen = 0;
        } else if pending.entries != self.entries_seen {
            self.entries_seen = pending.entries;
            self.newest = replica.now;
            self.oldest.get_or_insert(replica.now);
        }
        let exceeds = |flushes: usize| {
            pending.entries >= flushes * config.flush_entries_max
                || pending.bytes >= flushes * config.flush_bytes_max
        };
        let is_urgent = self.is_final_flush_pending() || exceeds(FLUSHES_MAX) || !replica.may_apply();
        if !self.can_start_flush(is_urgent) {
            return None;
        }
        let is_aged = self.next_deadline(replica).is_some_and(|at| at <= replica.now);
        // Commands that change nothing fill the log, but not the overlay.
        let factor = if has_full_disk { FULL_DISK_FLUSHES } else { 1 };
        let is_log_long = self.log_bytes * factor >= config.flush_bytes_max
            || (appends.emitted() - self.append) * factor as u64 >= config.flush_appends_max;
        let is_due = has_changes && (is_urgent || exceeds(1) || is_log_long || is_aged || self.wanted);
        if is_due || self.release_wanted {
            self.release_wanted = false;
            return Some(Task::Flush);
        }
        if !self.is_idle() {
            return None;
        }
        self.wanted = false;
        if let Some(compaction) = replica.state.store().compaction_due() {
            self.compacting = true;
            return Some(Task::Compact { from: compaction.from, to: compaction.to });
        }
        self.defragmenting = std::mem::take(&mut self.defragment_wanted);
        self.defragmenting.then_some(Task::Defragment)
    }

    pub(crate) fn flush_started(&mut self, applied: Index, appends: &Appends) {
        assert!(!self.in_flight, "one flush is in flight at a time");
        (self.in_flight, self.wanted, self.covers, self.oldest) = (true, false, applied, None);
        (self.log_bytes, self.append) = (0, appends.emitted());
    }

    /// Records that the flush is durable, and returns the index up to which the log may drop its entries.
    pub(crate) fn flush_finished(&mut self) -> Index {
        assert!(
            std::mem::take(&mut self.in_flight),
            "a flush finishes after its start, and on the same backend"
        );
        self.flushed_before = std::mem::replace(&mut self.flushed, self.covers);
        self.released = self.flushed_before;
        self.released
    }

    pub(crate) fn compaction_finished(&mut self) {
        assert!(
            std::mem::take(&mut self.compacting),
            "a compaction finishes after its start, and on the same backend"
        );
    }

    pub(crate) fn defragmentation_finished(&mut self) {
        assert!(
            std::mem::take(&mut self.defragmenting),
            "a defragmentation reports before a snapshot replaces it"
        );
    }

    /// Returns whether a flush may start. During a defragmentation, only urgent flushes do.
    fn can_start_flush(&self, urgent: bool) -> bool {
        !self.in_flight && (urgent || !self.defragmenting)
    }

    fn is_idle(&self) -> bool {
        !self.in_flight && !self.defragmenting && !self.compacting
    }
}
