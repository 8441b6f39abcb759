//! Applies archived records to a database without a node.
//!
//! Time stands still in a replay, so leases and v2 keys end only through their recorded commands.
//!
//! **Invariant:** memory is bounded by the flush size, and a record whose result differs from its mark is an error.

use std::sync::Arc;

use bytes::Bytes;

use super::{Replicated, StateOptions, Step};
use crate::backend::{Backend, Table};
use crate::command::{Command, Op};
use crate::error::Fatal;
use crate::feature::Feature;
use crate::lease::{Lease, LessorOptions};
use crate::mvcc::{Readable, StoreView};
use crate::record::{Counters, Mark, Record};
use crate::time::Time;
use crate::types::ClusterId;
use crate::wal::LogStart;

/// The approximate memory overhead of an unflushed row.
const ROW_BYTES: usize = 200;
/// The number of changes in one commit of a physical compaction.
const COMPACTION_ROWS: usize = 16_384;
/// A member raises a TTL to 1.5 of its own election timeouts, which are at most 50 s each.
const LOCAL_TTL_MAX: i64 = 75;

impl Replicated {
    pub(crate) fn counters(&self) -> Counters {
        Counters {
            revision: self.store.revision(),
            auth_revision: self.auth.revision(),
            v2_index: self.v2.index(),
        }
    }

    /// Returns whether the next entries have the same effect on every member, and only raise the counters.
    pub(crate) fn is_replayable(&self) -> bool {
        !self.is_in_transition() && !self.is_migrating()
    }
}

/// A state that records are applied to.
#[derive(Debug)]
pub struct Replayer {
    state: Replicated,
    flush_bytes: usize,
    /// The size of the database at which compacted rows are next removed. One pass for many compactions rewrites each
    /// block once.
    compact_at_bytes: u64,
}

impl Replayer {
    /// Opens a backend that has the state after `mark`.
    ///
    /// # Errors
    /// The backend cannot be read, or has another state.
    pub fn open(
        backend: Arc<dyn Backend>,
        cluster_id: ClusterId,
        mark: Mark,
        flush_bytes: usize,
    ) -> Result<Self, Fatal> {
        let options = StateOptions {
            cluster_id,
            features: Feature::ALL.into(),
            lease_ttl_min: 1,
            lessor: LessorOptions::default(),
            apply_rows_max: 1000,
            leases_checked_max: 0,
            keeps_lineage: false,
        };
        let compact_at_bytes = 2 * backend.size().in_use;
        let mut state = Replicated::open(backend, options)?;
        state.applied = LogStart { index: mark.index, term: mark.term };
        let replayer = Self { state, flush_bytes, compact_at_bytes };
        replayer.check(mark).map(|()| replayer)
    }

    /// Applies the next record.
    ///
    /// # Errors
    /// The record is not the next one, cannot be applied, or has another result than it had in the cluster.
    pub fn apply(&mut self, record: &Record) -> Result<(), Fatal> {
        let (Mark { index, term, .. }, applied) = (record.mark, self.state.applied.index);
        if index != applied.next() {
            return Err(Fatal::corrupt(format!("entry {index} does not follow entry {applied}")));
        }
        let pending = self.state.store.pending();
        if pending.bytes + pending.entries * ROW_BYTES >= self.flush_bytes {
            self.flush()?;
        }
        if record.data.is_empty() {
            self.state.apply_empty(LogStart { index, term });
            return Ok(());
        }
        let mut command = Command::decode(&record.data)
            .map_err(|what| Fatal::corrupt(format!("entry {index} cannot be applied: {what}")))?;
        if let Op::LeaseGrant { ttl, .. } = &mut command.op {
            *ttl = record.lease_ttl_min.max(*ttl);
        }
        if let Step::Large(command) = self.state.apply(LogStart { index, term }, command, Time(0))? {
            self.state.adopt(command.run()?);
        }
        self.check(record.mark)
    }

    /// Returns the current keys and their history.
    pub fn view(&self) -> StoreView {
        self.state.store.view()
    }

    /// Removes the compacted rows, and returns the state for a snapshot.
    ///
    /// # Errors
    /// The backend has failed.
    pub fn finish(mut self) -> Result<StoreView, Fatal> {
        self.compact_at_bytes = 0;
        self.flush()?;
        Ok(self.state.pin())
    }

    /// Returns a checksum for each part of the state. The checksums do not depend on flushes or physical compactions,
    /// nor on the members' election timeouts.
    ///
    /// # Errors
    /// The backend has failed, or its rows contradict each other.
    pub fn checksums(&self) -> Result<Vec<(Table, u32)>, Fatal> {
        let view = self.view();
        let add = |sum: &mut crc32fast::Hasher, key: &[u8], value: &[u8], numbers: &[i64]| {
            numbers.iter().chain(&[key.len() as i64]).for_each(|number| sum.update(&number.to_be_bytes()));
            sum.update(key);
            sum.update(value);
        };
        let mut sums = Table::ALL.map(|_| crc32fast::Hasher::new());
        let keys = &mut sums[Table::History as usize];
        add(keys, &[], &[], &[view.revision(), view.compact_revision()]);
        let inconsistencies = Readable::new(&view).scan(&mut |at, is_deletion, kv| {
            let numbers = [at.main, at.sub, is_deletion.into(), kv.create_revision, kv.version, kv.lease];
            add(keys, kv.key, kv.value, &numbers);
            Ok(())
        })?;
        if let Some((key, what)) = inconsistencies.first() {
            return Err(Fatal::corrupt(format!("the key {} {what}", crate::go::quote(key))));
        }
        for row in view.rows(Some((Table::Leases, Bytes::new()))) {
            let (table, key, value) = row?;
            if table == Table::Leases && Lease::decode(&key, &value)?.ttl <= LOCAL_TTL_MAX {
                add(&mut sums[table as usize], &key, &[], &[]);
            } else if table != Table::Meta {
                add(&mut sums[table as usize], &key, &value, &[]);
            }
        }
        Ok(Table::ALL.into_iter().zip(sums.map(crc32fast::Hasher::finalize)).collect())
    }

    fn check(&self, mark: Mark) -> Result<(), Fatal> {
        let (Mark { index, counters: recorded, .. }, replayed) = (mark, self.state.counters());
        if replayed == recorded {
            return Ok(());
        }
        Err(Fatal::corrupt(format!(
            "after entry {index}, the replay has {replayed:?}, but the cluster had {recorded:?}"
        )))
    }

    fn flush(&mut self) -> Result<(), Fatal> {
        let backend = self.state.backend.clone();
        if let Some(flush) = self.state.take_flush() {
            backend.commit(&flush.into_batch())?;
            self.state.finish_flush()?;
        }
        if backend.size().in_use >= self.compact_at_bytes
            && let Some(compaction) = self.state.store.compaction_due()
        {
            self.state.compaction_started();
            let mut pass = compaction.start();
            while !pass.is_finished() {
                if let Some(batch) = pass.step(&*backend.view()?, COMPACTION_ROWS)? {
                    backend.commit(&batch)?;
                    // The old view would keep the freed blocks from being reused.
                    self.state.refresh()?;
                }
            }
            self.state.finish_compaction(compaction.to)?;
            self.compact_at_bytes = 2 * backend.size().in_use;
        }
        Ok(())
    }
}
