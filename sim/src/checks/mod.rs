//! The checks of a run.
//!
//! [`Checks`] runs after every iteration of an event loop and on every reply. It maintains the committed log
//! and applies it to the reference [`Model`]. At the end of a run, [`convergence`] compares the members with
//! each other, and [`history`] passes the whole history to `cairn-checkers`.

mod agreement;
pub mod auth;
pub mod convergence;
mod credentials;
mod descriptions;
pub mod durability;
pub mod history;
mod lease;
mod linearizability;
pub mod raft;
pub(crate) mod repair;
pub(crate) mod retention;
mod snapshot;
mod space;
pub(crate) mod stall;
pub(crate) mod state;
pub(crate) mod stopped;
pub(crate) mod turns;
mod v2;

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_checkers::lease::Leases;
use cairn_checkers::page::Kind;
use cairn_core::api::{AlarmAction, AlarmKind, AlarmMember, Request};
use cairn_core::command::{Command, Op as CommandOp};
use cairn_core::error::Error;
use cairn_core::node::{AuthUpdate, Input, Node, NodeEvent, Output, Progress, Role};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{Append, EntryKind, LogEntry, LogStart};

use self::agreement::Agreement;
use self::descriptions::Counters;
use self::linearizability::Linearizability;
use self::raft::{LogMirror, RaftChecks};
use self::retention::Retention;
use self::space::{Contacts, Space};
use crate::history::{Op, Reply};
use crate::judge::Excuse;
use crate::kinds;
use crate::model::{Applied, Model};
use crate::options::Options;
use crate::rule::Rule;
use crate::time::SECOND;
use crate::world::{Tag, World};

/// Command IDs from this number on belong to commands that a node proposes on its own.
const INTERNAL_ID: u64 = 1 << 63;

/// The checks' view of one process, built from its inputs and outputs.
#[derive(Debug, Default)]
pub(crate) struct ObservedProcess {
    pub(crate) log: LogMirror,
    /// The highest commit index that the process has reported.
    pub(crate) committed: Index,
    /// The applied index before and after the latest iteration of the event loop.
    pub(crate) applied_range: (Index, Index),
    /// A snapshot is being installed, and `log` does not reflect it yet.
    pub(crate) installing: bool,
    pub(crate) snapshots: snapshot::PendingSnapshots,
    /// The position that a rebuilt log must regain, until an append reaches it.
    pub(crate) promised: Option<LogStart>,
    pub(crate) snapshots_installed: u64,
    /// The process has applied every entry after this index itself.
    witnessed_after: Index,
    /// The index of the last membership change that the process has appended.
    pub(crate) change_index: Index,
    pub(crate) auth_enabled: bool,
    auth_revision: u64,
    /// The applied index at which the state was last compared with the model.
    compared_at: Option<Index>,
    /// The lease of each pending renewal that reached the node in time, by request ID.
    pub(crate) timely_renewals: BTreeMap<u64, i64>,
    contacts: Contacts,
    counters: Counters,
}

impl ObservedProcess {
    pub(crate) fn new(log: LogMirror, promised: Option<LogStart>, applied: Index) -> Self {
        Self {
            log,
            promised,
            applied_range: (applied, applied),
            witnessed_after: applied,
            auth_revision: 1,
            ..Self::default()
        }
    }

    /// Returns the part of a node's commit index that `log` reflects. While its apply queue is full, a follower accepts
    /// and commits entries without appending them, so `log` may still have the entries that they replace.
    fn visible_commit(&self, node: &Node) -> Index {
        let Progress { role, committed, applied, .. } = node.progress();
        let is_current = || {
            let summary = node.summary();
            self.log.get(summary.last).is_some_and(|entry| entry.term == summary.last_term)
        };
        if role == Role::Leader || committed <= applied || is_current() { committed } else { applied }
    }
}

/// Returns whether a node stops in this iteration. Its state may then be half updated, so it is not checked.
pub(crate) fn is_fatal(outputs: &[Output]) -> bool {
    outputs.iter().any(|output| matches!(output, Output::Fatal(_)))
}

/// The state of the checks that run while a simulation is in progress.
pub struct Checks {
    pub(crate) model: Model,
    pub(crate) raft: RaftChecks,
    pub(crate) leases: Leases,
    linearizability: Linearizability,
    agreement: Agreement,
    retention: Retention,
    pub(crate) space: Space,
    /// The log index of the last membership change, or 0.
    pub(crate) membership_index: Index,
}

impl Checks {
    /// Returns the checks for a cluster whose log starts after index `base`.
    pub(crate) fn new(options: &Options, base: Index) -> Self {
        // As in etcd, the minimum lease TTL is 1.5 election timeouts, rounded up to seconds.
        let min_ttl = (options.election_timeout() * 3).div_ceil(2 * SECOND);
        let mut model = Model::new(base, min_ttl as i64);
        model.auth.set_transition(Index::ZERO, options.transition);
        Self {
            model,
            raft: RaftChecks::new(base),
            leases: Leases::new(options.drift),
            linearizability: Linearizability::default(),
            agreement: Agreement::default(),
            retention: Retention::default(),
            space: Space::default(),
            membership_index: Index::ZERO,
        }
    }

    /// Returns the number of responses that were compared with the model.
    pub(crate) fn responses_checked(&self) -> u64 {
        self.linearizability.checked
    }

    /// Observes an input just before the node handles it.
    pub(crate) fn note_input(&self, now: u64, observed: &mut ObservedProcess, input: &Input) {
        observed.snapshots.count += usize::from(matches!(input, Input::SnapshotReceived { .. }));
        if let Input::Peer { from, message } = input
            && kinds::is_raft(message)
        {
            observed.contacts.note_message(*from);
        }
        if let Input::Request { id, request: Request::LeaseKeepAlive { id: lease }, .. } = *input
            && self.leases.is_guaranteed(now, lease)
        {
            observed.timely_renewals.insert(id, lease);
        }
    }

    /// Checks a node's state and outputs after an iteration of its event loop, before the outputs are
    /// performed.
    pub(crate) fn check_iteration(
        &mut self,
        world: &mut World,
        id: MemberId,
        node: &Node,
        observed: &mut ObservedProcess,
        outputs: &[Output],
    ) -> Result<(), Violation> {
        if !is_fatal(outputs) {
            let progress = node.progress();
            // The node counts ticks of a clock that may drift, so half of its timeout must suffice. After a step of
            // that clock, any voter may seem silent.
            let may_step = self.leases.stepped > 0 && world.faults_enabled;
            let silence = if may_step { 0 } else { world.options.election_timeout() / 2 };
            self.space.observe(world.now, silence, node, &mut observed.contacts);
            for output in outputs {
                self.check_output(world.now, id, &progress, observed, output)?;
            }
            observed.snapshots.check(id, progress.applied, outputs)?;
            self.raft.check_leader(id, &progress, &observed.log)?;
            repair::check_campaign(id, node, observed.promised, observed.log.last())?;
            if !observed.installing {
                let progress = Progress { committed: observed.visible_commit(node), ..progress };
                for entry in self.raft.check_commit(id, &progress, observed.committed, &observed.log)? {
                    self.apply(world, &entry)?;
                }
                if progress.committed > observed.committed {
                    observed.committed = progress.committed;
                    world.trace.record(|recorded| {
                        recorded.mark(world.now, id.0, Kind::Commit, progress.committed.0, "")
                    });
                }
            }
            if observed.compared_at.replace(progress.applied) != Some(progress.applied) {
                let auth = (observed.auth_enabled, observed.auth_revision);
                let status = node.status();
                if let Some(state) =
                    state::check_applied(&self.model, &status, auth, world.options.learners_max)?
                {
                    observed.counters.check(&status, state.totals)?;
                    self.agreement.check_status(status)?;
                }
            }
        }
        stall::check_applied_entries(&world.options, id, observed.applied_range, outputs)
    }

    fn check_output(
        &mut self,
        now: u64,
        id: MemberId,
        progress: &Progress,
        observed: &mut ObservedProcess,
        output: &Output,
    ) -> Result<(), Violation> {
        match output {
            Output::Append { append, .. } => {
                // An installation begins with the promise of the snapshot's position.
                observed.installing |= append.promised.is_some();
                if let Some(last) = append.entries.last().map(LogEntry::position).or(append.log_start) {
                    observed.promised = last.unmet([observed.promised]);
                }
                self.raft.check_append(id, progress, observed.committed, &observed.log, append)?;
                if progress.role == Role::Leader {
                    self.note_revocations(now, progress.term, observed, append)?;
                }
                observed.log.append(append);
                let change = append.entries.iter().rfind(|entry| entry.kind == EntryKind::ConfChange);
                observed.change_index = change.map_or(observed.change_index, |entry| entry.index);
            }
            Output::Repair { entries, .. } => observed.log.repair(entries.iter().map(|(_, entry)| entry)),
            Output::Event(NodeEvent::SnapshotInstalled { index }) => {
                // An append has already reset the log, unless the snapshot only replaces the log's damaged
                // entries.
                observed.log.retain_range(*index + 1, observed.log.last());
                observed.installing = false;
                observed.snapshots_installed += 1;
                observed.counters.reset();
                observed.witnessed_after = *index;
            }
            // The promise of a return begins no installation.
            Output::Event(NodeEvent::Returned) => observed.installing = false,
            Output::Auth(AuthUpdate::State { enabled, revision }) => {
                (observed.auth_enabled, observed.auth_revision) = (*enabled, *revision);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records when the leader of `term` decided to revoke a lease, which is when it appended the revocation.
    fn note_revocations(
        &mut self,
        now: u64,
        term: Term,
        observed: &ObservedProcess,
        append: &Append,
    ) -> Result<(), Violation> {
        for entry in append.entries.iter().filter(|entry| entry.term == term && !entry.data.is_empty()) {
            let command = Command::decode(&entry.data).map_err(|error| Rule::Assertion.violated(error))?;
            if let CommandOp::LeaseRevoke { id } = command.op {
                self.leases.decided(now, (entry.index.0, term.0));
                if observed.timely_renewals.values().any(|renewed| *renewed == id) {
                    self.leases.overtook_renewal((entry.index.0, term.0));
                }
            }
        }
        Ok(())
    }

    /// Applies a newly committed entry to the model, and checks that the entry was allowed to commit.
    fn apply(&mut self, world: &mut World, entry: &LogEntry) -> Result<(), Violation> {
        let Some(Command { id, op, .. }) = self.model.apply(entry)? else { return Ok(()) };
        let is_internal = id.seq >= INTERNAL_ID;
        self.linearizability.check_committed(id)?;
        self.retention.note_revision(world.now, self.model.revision);
        // A command that a permission or the CORRUPT alarm refuses leaves its lease alone.
        let is_refused = |applied: &Applied| applied.is_denied || applied.result == Some(Err(Error::Corrupt));
        if !self.model.results.get(&id).is_some_and(is_refused) {
            lease::check_committed(
                &mut self.leases,
                world.now,
                (entry.index.0, entry.term.0),
                &op,
                is_internal,
            )?;
        }
        match op {
            CommandOp::Alarm { action: AlarmAction::Activate, alarm: AlarmKind::NoSpace, member_id }
                if is_internal =>
            {
                if member_id == AlarmMember::FULL_DISKS.member_id {
                    self.space.check_alarm(id.origin, &mut world.coverage)?;
                } else if world.options.has_small_quota() {
                    world.coverage.excuse(Excuse::AlarmOfQuota);
                } else {
                    return Rule::FullDisk.fail(format!("{member_id:x} raises NOSPACE far below its quota"));
                }
            }
            CommandOp::Alarm { action: AlarmAction::Deactivate, member_id, alarm }
                if is_internal
                    && AlarmMember { member_id, alarm } != AlarmMember::FULL_DISKS
                    && world.options.limits.auto_defrag.is_none() =>
            {
                return Rule::Upkeep.fail(format!("the alarm of {member_id:x} ends without an operator"));
            }
            CommandOp::Compact { revision } if is_internal => {
                self.retention.check(world, self.leases.stepped, id, (revision, self.model.revision))?;
            }
            CommandOp::Member(_) => {
                world.stats.membership_changes += 1;
                self.membership_index = entry.index;
            }
            _ => {}
        }
        world.trace.step(Tag::Commit, &[entry.index.0, entry.term.0]);
        world.log(|| format!("{:16} committed {}.{} {id:?} {op:?}", "", entry.term, entry.index));
        Ok(())
    }

    /// Checks a reply from the process that `observed` describes.
    pub(crate) fn check_reply(
        &mut self,
        world: &World,
        observed: &ObservedProcess,
        op: &Op,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let (first, last) = op.authorized_at.unwrap_or(observed.applied_range);
        v2::check_reply(op, reply, &self.model.v2)?;
        credentials::check_reply(observed.witnessed_after, op, reply, &self.model)?;
        auth::check_reply(first..=last, op, reply, &self.model)?;
        self.linearizability.check_reply(op, reply, &self.model)?;
        descriptions::check_reply(&world.options, observed.applied_range, op, reply, &self.model)?;
        self.agreement.check_reply(reply)?;
        lease::check_reply(&mut self.leases, world.now, op, reply)
    }
}
