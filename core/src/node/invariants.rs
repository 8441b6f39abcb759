//! The invariants that hold after every drain. A violation is a bug and stops the process.

use super::Node;

impl Node {
    /// Checks the order of the log and store positions. This is cheap enough to run in production.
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
        if self.snapshots.installing.is_none() {
            assert!(applied <= committed, "applied {} is beyond committed {}", applied, committed);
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
