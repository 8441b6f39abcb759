//! One cluster of a simulated migration: the production replicated state, a log, and a leader's lease expiry.
//!
//! The cluster simulation covers Raft, so here a command is committed when it arrives. A crash discards the
//! memory, reopens the last flush and replays the log.

use std::sync::Arc;

use cairn_core::api::{MigrationOp, MigrationStatus, RangeRequest, ResponseBody, SourceChange, TxnRequest};
use cairn_core::backend::Backend as _;
use cairn_core::backend::mem::MemBackend;
use cairn_core::caller::Caller;
use cairn_core::cluster::Cluster;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::error::Error;
use cairn_core::feature::Feature;
use cairn_core::lease::LessorOptions;
use cairn_core::mvcc::{HistoryLimits, RangeOutcome};
use cairn_core::state::{Replicated, StateOptions, Step, bootstrap_batch};
use cairn_core::switch::Unwatched;
use cairn_core::time::Time;
use cairn_core::types::{EventKind, LeaseId, Revision, Term};
use cairn_core::v2::{self, CopiedNode};
use cairn_core::wal::LogStart;

const IN_MEMORY: &str = "an in-memory backend does not fail";

/// A source or target cluster.
pub(super) struct Site {
    pub(super) state: Replicated,
    pub(super) down_until: Time,
    backend: Arc<MemBackend>,
    unflushed: Vec<Op>,
    now: Time,
}

impl Site {
    pub(super) fn new() -> Self {
        let members = [("m".to_owned(), vec!["http://10.1.0.1:2380".to_owned()])];
        let cluster = Cluster::from_initial("sim", &members).expect("the list is well formed");
        let backend = Arc::new(MemBackend::new());
        backend.commit(&bootstrap_batch(&cluster).0).expect(IN_MEMORY);
        Self { state: open(&backend), down_until: Time(0), backend, unflushed: Vec::new(), now: Time(0) }
    }

    pub(super) fn is_up(&self) -> bool {
        self.down_until <= self.now
    }

    pub(super) fn serves_clients(&self) -> bool {
        self.is_up() && self.state.lessor().is_primary()
    }

    /// Advances the clock, and expires and checkpoints leases as a leader does.
    pub(super) fn tick(&mut self, now: Time) {
        self.now = now;
        if !self.is_up() || self.state.is_migrating() {
            return;
        }
        if !self.state.lessor().is_primary() {
            self.state.promote_leases(now, &[cairn_core::lease::Grace::starting(Term::MAX, now)]);
        }
        for id in self.state.expired_leases(now) {
            // A fenced source rejects the revocation.
            let _ = self.apply(Op::LeaseRevoke { id });
        }
        let checkpoints = self.state.lease_checkpoints(now, self.state.applied().index + 1);
        if !checkpoints.is_empty() {
            self.apply(Op::LeaseCheckpoint(checkpoints)).expect("no alarm refuses a checkpoint");
        }
    }

    pub(super) fn apply(&mut self, op: Op) -> Result<ResponseBody, Error> {
        self.unflushed.push(op.clone());
        let entry = Command { id: CommandId::default(), caller: Caller::Internal, op }.encode();
        let command = Command::decode(&entry).expect("an entry decodes");
        let at = LogStart { index: self.state.applied().index + 1, ..self.state.applied() };
        match self.state.apply(at, command, self.now).expect(IN_MEMORY) {
            Step::Done(applied) => applied.result,
            Step::Large(command) => self.state.adopt(command.run().expect(IN_MEMORY)).result,
        }
    }

    pub(super) fn migrate(&mut self, op: MigrationOp) -> Result<MigrationStatus, Error> {
        self.apply(Op::Migrate(op)).map(|_| self.status())
    }

    pub(super) fn status(&self) -> MigrationStatus {
        self.state.migration_status().expect(IN_MEMORY)
    }

    pub(super) fn renew(&mut self, id: LeaseId) -> bool {
        let Some(renewal) = self.state.renew_lease(id, self.now, self.now) else { return false };
        !renewal.reset_checkpoint || self.apply(Op::LeaseCheckpoint(vec![(id, 0)])).is_ok()
    }

    pub(super) fn flush(&mut self) {
        if let Some(flush) = self.state.take_flush() {
            self.backend.commit(&flush.into_batch()).expect(IN_MEMORY);
            self.state.finish_flush().expect(IN_MEMORY);
            self.unflushed.clear();
        }
    }

    pub(super) fn crash(&mut self, until: Time) {
        self.down_until = self.down_until.max(until);
        self.state = open(&self.backend);
        for op in std::mem::take(&mut self.unflushed) {
            let _ = self.apply(op);
        }
    }

    /// Probes with a transaction that changes nothing.
    pub(super) fn is_writable(&mut self) -> bool {
        self.apply(Op::Txn(TxnRequest::default())).is_ok()
    }

    pub(super) fn has_key(&self, key: &'static str) -> bool {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let found = self.state.store().view().range(&request, None).expect(IN_MEMORY);
        matches!(found, Ok(RangeOutcome::Done(response)) if !response.kvs.is_empty())
    }

    pub(super) fn hash(&self, revision: i64) -> Option<u32> {
        self.state.store().view().hash_kv(revision).expect(IN_MEMORY).ok().map(|found| found.hash)
    }

    pub(super) fn changes_after(&self, revision: i64) -> Vec<SourceChange> {
        let limits = HistoryLimits { rows: usize::MAX, bytes: usize::MAX, revision_rows: usize::MAX };
        let found =
            self.state.store().view().changes(Revision::new(revision + 1, 0), limits).expect(IN_MEMORY);
        let changes = found.expect("there is no limit").0.into_iter();
        changes
            .map(|change| SourceChange {
                sub: change.revision.sub,
                deleted: change.kind == EventKind::Delete,
                kv: change.kv,
            })
            .collect()
    }

    pub(super) fn unwatched(&self) -> Unwatched {
        let lessor = self.state.lessor();
        let mut leases: Vec<_> =
            lessor.leases().into_iter().filter_map(|id| Some((id, lessor.lease(id)?.ttl))).collect();
        leases.sort_unstable();
        let root = v2::get(self.state.store(), &v2::Path::ROOT, true, 0).expect(IN_MEMORY);
        let (mut left, mut nodes) = (root.expect("the root exists").node.nodes, Vec::new());
        while let Some(node) = left.pop() {
            let (created, modified) = (node.created_index, node.modified_index);
            nodes.push(CopiedNode { path: node.key, value: node.value, ttl: None, created, modified });
            left.extend(node.nodes);
        }
        Unwatched { leases, v2: Some((self.state.v2().index(), nodes)), auth: None }
    }
}

fn open(backend: &Arc<MemBackend>) -> Replicated {
    let options = StateOptions {
        cluster_id: 1,
        features: Feature::ALL.into(),
        lease_ttl_min: 2,
        lessor: LessorOptions::default(),
        apply_rows_max: 100,
        leases_checked_max: 100,
        keeps_lineage: true,
    };
    Replicated::open(backend.clone(), options).expect(IN_MEMORY)
}
