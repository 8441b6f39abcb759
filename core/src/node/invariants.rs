//! The invariants that hold after every drain. A violation is a bug and stops the process.

use super::Node;
use crate::state::Voters;

impl Node {
    /// Checks the order of the log and store positions, and that Raft and the state have the same members.
    /// This is cheap enough to run in production.
    ///
    /// # Panics
    /// An invariant is violated.
    pub fn invariants(&self) {
        if self.failed {
            return;
        }
        let (committed, last) = (self.consensus.committed(), self.consensus.last());
        let (applied, store) = (self.state.applied().index, self.state.store());
        assert!(
            self.flush.flushed() <= applied,
            "flushed {} is beyond applied {}",
            self.flush.flushed(),
            applied
        );
        let released = self.flush.released();
        assert!(
            released <= self.flush.flushed(),
            "released {released} is beyond flushed {}",
            self.flush.flushed()
        );
        // Raft takes a snapshot's position and voters before the state does.
        if self.snapshots.installing.is_none() && !self.consensus.has_snapshot() {
            assert!(applied <= committed, "applied {} is beyond committed {}", applied, committed);
            let (voters, cluster) = (self.state.voters(), self.state.cluster());
            assert!(
                self.consensus.has_voters(voters) && voters.describe(cluster),
                "Raft has {:?}, but the state has {:?}",
                self.consensus.log().voters(),
                Voters::of(cluster)
            );
        }
        if !self.snapshots.is_replacing_state() {
            let persisted = self.consensus.last_persisted();
            assert!(applied <= persisted, "applied {applied} is beyond persisted {persisted}");
        }
        assert!(committed <= last, "committed {} is beyond the last entry {}", committed, last);
        assert!(self.append.durable <= self.append.emitted, "an append was durable before it was emitted");
        assert!(
            store.compact_revision() <= store.revision(),
            "compacted {} is beyond revision {}",
            store.compact_revision(),
            store.revision()
        );
    }
}
