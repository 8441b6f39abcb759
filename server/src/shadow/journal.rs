//! Records which parts of the state the log changes while a comparison is in progress.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_core::command::Op;
use cairn_core::types::{Index, Term};
use cairn_datadir::shadow::compare::Part;

#[derive(Debug, Default)]
pub(super) struct Journal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The latest leader's term, and the last entry that this leader has sent.
    received: (Term, Index),
    /// `None` while nothing is recorded, and after a snapshot has skipped entries.
    changed: Option<BTreeSet<Part>>,
}

/// A recording in progress, which ends when it is dropped.
pub(super) struct Recording<'a> {
    journal: &'a Journal,
    /// The recording has the changes of all entries after this one, except for those that an earlier run received.
    pub(super) after: Index,
}

impl Journal {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_entry(&self, term: Term, index: Index, op: &Op) {
        let mut state = self.state();
        state.received = state.received.max((term, index));
        if let Some(changed) = &mut state.changed {
            changed.extend(Part::changed_by(op));
        }
    }

    pub(super) fn add_snapshot(&self, index: Index) {
        let mut state = self.state();
        (state.received.1, state.changed) = (state.received.1.max(index), None);
    }

    /// Starts a recording. There is one at a time.
    pub(super) fn record(&self) -> Recording<'_> {
        let mut state = self.state();
        state.changed = Some(BTreeSet::new());
        Recording { journal: self, after: state.received.1 }
    }
}

impl Recording<'_> {
    /// Returns the changed parts, or `None` if a snapshot has arrived meanwhile.
    pub(super) fn finish(self) -> Option<BTreeSet<Part>> {
        self.journal.state().changed.take()
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        self.journal.state().changed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_covers_the_entries_after_its_start() {
        let (journal, revoke) = (Journal::default(), |id| Op::LeaseRevoke { id });
        journal.add_entry(Term(2), Index(9), &revoke(1));
        // The next leader has a shorter log, and an old message arrives late.
        journal.add_entry(Term(3), Index(7), &revoke(3));
        journal.add_entry(Term(2), Index(8), &revoke(3));
        let recording = journal.record();
        journal.add_entry(Term(3), Index(8), &revoke(2));
        assert_eq!((recording.after, recording.finish()), (Index(7), Some([Part::Revoked(2)].into())));

        let recording = journal.record();
        journal.add_snapshot(Index(20));
        assert_eq!((recording.finish(), journal.record().after), (None, Index(20)));
    }
}
