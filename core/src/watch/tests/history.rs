//! The store that the hub's tests read.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::Fatal;
use crate::types::{EventKind, KeyValue, Revision};
use crate::watch::{Change, Changes, HistoryLimits, HistoryReader};

/// An in-memory history that compacts as the store does and counts the bytes that are read.
#[derive(Clone, Debug)]
pub(super) struct History {
    /// Every change, including the compacted ones.
    pub(super) all: Vec<Change>,
    /// The changes that compaction has kept.
    kept: BTreeMap<Revision, Change>,
    live: BTreeMap<Bytes, (Revision, KeyValue)>,
    revision: i64,
    compacted: i64,
    /// The value bytes that were read: the maximum in one call, and the total.
    pub(super) read: Cell<(usize, usize)>,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            all: Vec::new(),
            kept: BTreeMap::new(),
            live: BTreeMap::new(),
            revision: 1,
            compacted: 0,
            read: Cell::default(),
        }
    }

    /// Applies a transaction, in which `None` deletes a key, and returns its changes.
    pub(super) fn txn(&mut self, ops: &[(&str, Option<&str>)]) -> Vec<Change> {
        let main = self.revision + 1;
        let mut changes: Vec<Change> = Vec::new();
        for &(key, value) in ops {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let revision = Revision::new(main, changes.len() as i64);
            let before = self.live.get(&key).cloned();
            let prev = before.as_ref().map(|(revision, _)| *revision);
            let prev_len = before.as_ref().map(|(_, kv)| kv.value.len() as u32);
            let (kind, kv) = match value {
                Some(value) => {
                    let (create_revision, version) =
                        before.map_or((main, 1), |(_, kv)| (kv.create_revision, kv.version + 1));
                    let value = Bytes::copy_from_slice(value.as_bytes());
                    let kv = KeyValue {
                        key: key.clone(),
                        create_revision,
                        mod_revision: main,
                        version,
                        value,
                        lease: 0,
                    };
                    self.live.insert(key, (revision, kv.clone()));
                    (EventKind::Put, kv)
                }
                None if before.is_none() => continue,
                None => {
                    self.live.remove(&key);
                    (EventKind::Delete, KeyValue { key, mod_revision: main, ..KeyValue::default() })
                }
            };
            changes.push(Change { revision, kind, kv, prev, prev_len });
        }
        if !changes.is_empty() {
            self.revision = main;
        }
        self.kept.extend(changes.iter().map(|change| (change.revision, change.clone())));
        self.all.extend(changes.iter().cloned());
        changes
    }

    pub(super) fn compact(&mut self, revision: i64) {
        self.compacted = revision;
        let mut latest: BTreeMap<Bytes, Revision> = BTreeMap::new();
        for change in self.kept.values().filter(|change| change.revision.main <= revision) {
            latest.insert(change.kv.key.clone(), change.revision);
        }
        self.kept.retain(|at, change| {
            at.main > revision
                || latest[&change.kv.key] == *at && (change.kind == EventKind::Put || at.main == revision)
        });
    }
}

impl HistoryReader for History {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn compact_revision(&self) -> i64 {
        self.compacted
    }

    fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        assert!(from.main >= self.compacted, "history below the compaction is gone");
        let (mut rows, mut bytes): (Vec<Change>, _) = (Vec::new(), 0);
        for change in self.kept.range(from..).map(|(_, change)| change) {
            let main = change.revision.main;
            if (rows.len() >= limits.rows || bytes >= limits.bytes)
                && rows.last().unwrap().revision.main != main
            {
                return Ok(Some((rows, Some(change.revision))));
            }
            if rows.iter().filter(|row| row.revision.main == main).count() >= limits.revision_rows {
                rows.retain(|row| row.revision.main != main);
                return Ok((!rows.is_empty()).then_some((rows, Some(Revision::new(main, 0)))));
            }
            bytes += change.kv.value.len();
            let (most, all) = self.read.get();
            self.read.set((most.max(bytes), all + change.kv.value.len()));
            rows.push(change.clone());
        }
        Ok(Some((rows, None)))
    }

    fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        Ok(change.prev.and_then(|prev| self.kept.get(&prev)).map(|change| change.kv.clone()))
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(self.clone())
    }
}
