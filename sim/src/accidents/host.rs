//! A member's machine, and the volume that outlives its processes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::cluster::{Cluster, VERSION_KEY};
use cairn_core::command::{Command, Op};
use cairn_core::error::Fatal;
use cairn_core::identity::Identity;
use cairn_core::mvcc::{RangeOutcome, Store};
use cairn_core::node::{Recovered, bootstrap_batch, cluster_batch};
use cairn_core::start::{Files, Health, Record};
use cairn_core::testing::{Log, MemLog, bootstrap};
use cairn_core::time::Time;
use cairn_core::types::MemberId;
use cairn_core::wal::{Append, Damaged, HardState, LogEntry};

use crate::checks::state::all_keys;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) id: MemberId,
    pub(super) volume: Option<Volume>,
    /// The stored refusal.
    pub(super) record: Option<Record>,
    /// An earlier copy of the volume.
    pub(super) image: Option<Volume>,
    /// The volume is not the one with which the member has run so far.
    pub(super) is_harmed: bool,
    /// The next start has `--force-new-cluster`.
    pub(super) is_forced: bool,
    /// An earlier start had that flag. A member that was alone by then has removed nobody.
    pub(super) was_forced: bool,
    /// The flags name all members, with `--initial-cluster-state=existing`.
    pub(super) is_existing: bool,
    /// The time of the last start, or of the next one if no process runs.
    pub(super) start_at: Time,
    /// The longest sequence of keys that the volume's database has had.
    pub(super) applied: Vec<Bytes>,
    /// The acknowledged keys that the volume's log has had.
    pub(super) logged: BTreeSet<Bytes>,
    /// The database is younger than `applied`.
    pub(super) has_lost_database: bool,
}

/// The files of a member that has a log.
#[derive(Debug)]
pub(super) struct Volume {
    pub(super) log: SharedLog,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) identity: Identity,
    pub(super) is_founder: bool,
    /// The database was deleted, and no peer's state has replaced it yet.
    pub(super) is_lost: bool,
}

/// A log that remains when its process ends.
#[derive(Clone, Debug)]
pub(super) struct SharedLog(pub(super) Rc<RefCell<MemLog>>);

impl Log for SharedLog {
    fn append(&mut self, append: &Append) -> Result<(), Fatal> {
        self.0.borrow_mut().append(append)
    }

    fn repair(&mut self, entries: &[(Damaged, LogEntry)]) -> Result<(), Fatal> {
        self.0.borrow_mut().repair(entries)
    }
}

impl Host {
    pub(super) fn new(id: MemberId) -> Self {
        Self {
            id,
            volume: None,
            record: None,
            image: None,
            is_harmed: false,
            is_forced: false,
            was_forced: false,
            is_existing: false,
            start_at: Time(0),
            applied: Vec::new(),
            logged: BTreeSet::new(),
            has_lost_database: false,
        }
    }

    pub(super) fn files(&self) -> Files {
        let Some(volume) = &self.volume else { return Files::Empty };
        let health = if volume.is_lost { Health::LostDatabase } else { Health::Intact };
        Files::Log { directory: volume.identity.directory, health }
    }

    /// Mounts another volume, which also hides a stored refusal.
    pub(super) fn replace_volume(&mut self, volume: Option<Volume>) {
        *self = Self {
            volume,
            image: self.image.take(),
            is_harmed: true,
            is_existing: self.is_existing,
            start_at: self.start_at,
            ..Self::new(self.id)
        };
    }

    pub(super) fn lose_database(&mut self) {
        if let Some(volume) = &mut self.volume {
            volume.backend = Arc::new(MemBackend::new());
            volume.is_lost = true;
            self.has_lost_database = true;
            self.logged.clear();
        }
    }
}

impl Volume {
    pub(super) fn create(membership: &Cluster) -> Self {
        let backend = Arc::new(MemBackend::new());
        let log = bootstrap(membership, &*backend);
        Self { is_founder: membership.members().len() == 1, ..Self::new(log.into(), backend) }
    }

    pub(super) fn join() -> Self {
        Self::new(MemLog::default(), Arc::new(MemBackend::new()))
    }

    pub(super) fn copy(&self) -> Self {
        let copy = Self::new(self.log.0.borrow().clone(), backend_of(self.rows()));
        Self { log: copy.log, backend: copy.backend, ..*self }
    }

    /// Returns what `snapshot restore` makes of this volume's keys.
    pub(super) fn restore(&self, membership: &Cluster) -> Self {
        let mut rows = self.rows();
        rows.retain(|(table, key), _| match table {
            Table::Members | Table::Removed => false,
            Table::Meta => key != VERSION_KEY && key != "lineage" && key != "annals",
            _ => true,
        });
        let (_, mut start) = bootstrap_batch(membership);
        start.index = start.index.next();
        let initial = cluster_batch(membership, start).changes;
        rows.extend(initial.into_iter().map(|(table, key, value)| ((table, key), value)));
        let hard_state = HardState { term: start.term, vote: MemberId::NONE, commit: start.index };
        Self::new(Recovered { log_start: start, hard_state, ..Recovered::default() }.into(), backend_of(rows))
    }

    /// Returns the keys in the database, in the order of their revisions.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        let view = Store::open(self.backend.clone()).expect("memory does not fail").view();
        let Ok(Ok(RangeOutcome::Done(mut range))) = view.range(&all_keys(), None) else {
            panic!("the current revision is readable")
        };
        range.kvs.sort_by_key(|kv| kv.mod_revision);
        range.kvs.into_iter().map(|kv| kv.key).collect()
    }

    /// Returns the puts in the log, by their keys.
    pub(super) fn puts(&self) -> BTreeMap<Bytes, LogEntry> {
        let key = |entry: &LogEntry| match Command::decode(&entry.data).ok()?.op {
            Op::Put(put) => Some((put.key, entry.clone())),
            _ => None,
        };
        self.log.0.borrow().entries.iter().filter_map(key).collect()
    }

    fn new(log: MemLog, backend: Arc<dyn Backend>) -> Self {
        let log = SharedLog(Rc::new(RefCell::new(log)));
        Self { log, backend, identity: Identity::default(), is_founder: false, is_lost: false }
    }

    fn rows(&self) -> BTreeMap<(Table, Bytes), Option<Bytes>> {
        let view = Store::open(self.backend.clone()).expect("memory does not fail").view();
        let rows = view.rows(None).map(|row| row.expect("memory does not fail"));
        rows.map(|(table, key, value)| ((table, key), Some(value))).collect()
    }
}

fn backend_of(rows: BTreeMap<(Table, Bytes), Option<Bytes>>) -> Arc<dyn Backend> {
    let changes = rows.into_iter().map(|((table, key), value)| (table, key, value)).collect();
    let backend = Arc::new(MemBackend::new());
    backend.commit(&Batch { changes }).expect("memory does not fail");
    backend
}
