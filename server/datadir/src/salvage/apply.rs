//! Applies the intact log entries to a state that may differ from the original one.
//!
//! The log records requests, not their outcomes. Each comparison is therefore replaced with its original result, as far as
//! `compare` can tell that, before the ordinary state machine applies the command. Until the first doubt, the entries are
//! applied as they are.
//!
//! Invariant: a key that differs from the original is named by a finding, or lies in a named range and is missing, or a lost
//! entry has written it. The exception is a request that the original refused because of an alarm or a permission from a lost
//! entry.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use cairn_core::api::{DeleteRangeRequest, RequestOp, TxnRequest};
use cairn_core::auth::ROOT;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::error::{Error, Fatal};
use cairn_core::mvcc::{KeyLoss, StoreView};
use cairn_core::node::OfflineState;
use cairn_core::types::{Index, LeaseId, Term};
use cairn_core::wal::{LogEntry, LogStart};

use super::compare::Evidence;
use super::keys::{Cause, Change, Keys};
use super::plan::{Leases, Plan, plan};
use super::shift::Shift;

/// The TTL of a lease whose row or grant is lost, in seconds.
pub(super) const LOST_LEASE_TTL: i64 = 300;

/// How the state before the first entry may differ from the original.
#[derive(Debug, Default)]
pub(super) struct Damage {
    pub(super) losses: Vec<KeyLoss>,
    pub(super) position: Position,
    /// Whether some leases are unreadable.
    pub(super) lacks_leases: bool,
    /// The leases that exist only because a key refers to them.
    pub(super) assumed_leases: BTreeSet<LeaseId>,
    pub(super) checks: Checks,
}

/// What is known about the state's position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Position {
    #[default]
    Exact,
    /// The position and the revision belong together, but the rows may be from another commit.
    OtherCommit { revision: i64 },
    /// The state may already have the effect of any entry.
    Unknown,
}

/// What the checks that can refuse a request lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Checks {
    #[default]
    Complete,
    /// They may refuse a request that the original accepted.
    LackSomeUsers,
    /// They may accept a request that the original denied, unless `root` made it.
    LackAllUsers,
    /// They may accept any request that the original refused.
    LackAlarms,
}

/// Returns the finding for a lease that the salvage has to make up.
pub(super) fn lost_ttl(id: LeaseId) -> String {
    format!("doubtful: lease {id:016x} has lost its TTL, and has {LOST_LEASE_TTL} s instead")
}

/// Applies `entries`, whose indexes may have gaps, and reports the keys that may differ from the original.
pub(super) fn apply_entries(
    offline: OfflineState,
    damage: Damage,
    entries: &[LogEntry],
    findings: &mut Vec<String>,
) -> Result<StoreView, Fatal> {
    let mut previous = offline.state().applied().index;
    let mut replay = Replay::new(offline, damage);
    for entry in entries {
        if entry.index > previous.next() {
            replay.record_gap(entry.index.saturating_since(previous.next()));
        }
        previous = entry.index;
        if let Some(command) = OfflineState::decode(entry)? {
            replay.apply(entry.position(), command)?;
        }
    }
    findings.extend(replay.keys.findings());
    let lessor = replay.offline.state().lessor();
    findings.extend(replay.leases.granted.iter().filter(|id| lessor.contains(**id)).map(|id| lost_ttl(*id)));
    replay.finish()
}

struct Replay {
    offline: OfflineState,
    keys: Keys,
    shift: Shift,
    leases: Leases,
    checks: Checks,
}

impl Replay {
    fn new(offline: OfflineState, damage: Damage) -> Self {
        let is_misplaced = damage.position != Position::Exact;
        let stored = offline.state().store().revision();
        let shift = match damage.position {
            Position::Exact => Shift::default(),
            Position::OtherCommit { revision } if revision == stored => Shift::default(),
            Position::OtherCommit { .. } | Position::Unknown => Shift::unbounded(stored),
        };
        let leases = Leases {
            doubts: damage.assumed_leases.into_iter().map(|id| (id, true)).collect(),
            doubts_others: damage.lacks_leases || is_misplaced,
            ..Leases::default()
        };
        Self { offline, keys: Keys::new(damage.losses, is_misplaced), shift, leases, checks: damage.checks }
    }

    fn revision(&self) -> i64 {
        self.offline.state().store().revision()
    }

    fn record_gap(&mut self, count: u64) {
        self.shift.widen(self.revision(), self.revision(), count.try_into().unwrap_or(i64::from(u32::MAX)));
        self.keys.record_gap();
        self.leases.doubts.clear();
        self.leases.doubts_others = true;
    }

    fn apply(&mut self, at: LogStart, mut command: Command) -> Result<(), Fatal> {
        let has_leases = !self.leases.doubts_others && self.leases.doubts.is_empty();
        let is_exact = self.keys.are_exact() && has_leases && self.checks == Checks::Complete;
        let plan = if is_exact { Plan::default() } else { self.plan(&mut command.op)? };
        if let Some(txn) = command.op.txn_mut() {
            let store = self.offline.state().store();
            avoid_history(txn, &(store.compact_revision()..=store.revision()));
        }
        for &id in &plan.leases {
            if !self.offline.state().lessor().contains(id) && !self.leases.revoked.contains(&id) {
                let op = Op::LeaseGrant { id, ttl: LOST_LEASE_TTL };
                self.run(at.term, Command { id: CommandId::default(), caller: Caller::Internal, op })?;
                self.leases.granted.insert(id);
            }
        }

        let lease = match command.op {
            Op::LeaseGrant { id, .. } => Some(id),
            Op::LeaseRevoke { id } => {
                self.leases.revoked.insert(id);
                Some(id)
            }
            _ => None,
        };
        let may_accept_more = self.may_accept_more(&command.caller);
        let before = self.revision();
        let error = self.run(at.term, command)?;
        if is_exact {
            return Ok(());
        }
        let is_refused = error.as_ref().is_some_and(is_refusal);
        // The permission to use a lease depends on its keys.
        let may_refuse_more = self.checks != Checks::Complete || self.keys.may_differ_in_existence();
        let is_check_doubtful = if is_refused { may_refuse_more } else { may_accept_more };
        if let Some(id) = lease.filter(|_| is_check_doubtful || !is_refused) {
            self.leases.doubts.insert(id, is_check_doubtful);
        }
        let plan = Plan { is_doubtful: plan.is_doubtful || is_check_doubtful, ..plan };
        self.record(plan, at.index, before, error.is_none());
        Ok(())
    }

    /// Applies a command at the state's next index, and returns its error.
    fn run(&mut self, term: Term, command: Command) -> Result<Option<Error>, Fatal> {
        let index = self.offline.state().applied().index.next();
        Ok(self.offline.apply(LogStart { index, term }, command)?.result.err())
    }

    fn may_accept_more(&self, caller: &Caller) -> bool {
        let is_trusted = match caller {
            Caller::Internal => true,
            Caller::Anonymous => false,
            Caller::User(user) => user.name == ROOT,
        };
        self.checks == Checks::LackAlarms || self.checks == Checks::LackAllUsers && !is_trusted
    }

    fn plan(&mut self, op: &mut Op) -> Result<Plan, Fatal> {
        let view = self.offline.state().store().view();
        plan(op, Evidence { view, keys: &mut self.keys, shift: &mut self.shift }, &self.leases)
    }

    /// Records the effect of entry `index`, before which the replay was at revision `before`.
    fn record(&mut self, plan: Plan, index: Index, before: i64, is_applied: bool) {
        if !is_applied && !plan.is_doubtful {
            return;
        }
        let mut may_write = plan.may_delete_more || !plan.alternatives.is_empty();
        let mut has_written = false;
        let floor = if plan.is_doubtful { 0 } else { *self.shift.bounds(before + 1).start() };
        for (current, change) in &plan.writes {
            let is_doubtful = self.keys.track(current).doubt.latest;
            let has_effect = *change != Change::Delete || current.version > 0;
            may_write |= has_effect || is_doubtful;
            has_written |= !plan.is_doubtful && has_effect && (*change != Change::Delete || !is_doubtful);
            // A key that is missing in the replay stays as doubtful as it was, whatever the deletion did.
            if plan.is_doubtful && !has_effect {
                if is_applied {
                    self.keys.track(current).outdate_creation(floor);
                }
                continue;
            }
            if is_applied {
                self.keys.record_change(current, *change, floor);
            }
            if plan.is_doubtful {
                let cause = if is_applied { Cause::Applied(index) } else { Cause::Skipped(index) };
                self.keys.record_doubt(current, cause);
            }
        }
        for current in &plan.alternatives {
            let is_written = is_applied && plan.writes.iter().any(|(written, _)| written.key == current.key);
            self.keys.record_doubt(
                current,
                if is_written { Cause::Applied(index) } else { Cause::Skipped(index) },
            );
        }
        if may_write && !has_written {
            self.shift.widen(before, self.revision(), 1);
        }
    }

    /// Returns the state without the keys that have no value.
    fn finish(mut self) -> Result<StoreView, Fatal> {
        // The position becomes a row of the store before the store is copied.
        drop(self.offline.pin());
        let mut store = self.offline.state().store().branch();
        for key in self.keys.without_value() {
            store.delete_range(&DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() })?;
        }
        Ok(store.view())
    }
}

/// Makes the reads of `readable` revisions read the current one. The history may have holes, and nobody needs their results.
fn avoid_history(txn: &mut TxnRequest, readable: &RangeInclusive<i64>) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            RequestOp::Range(range) if readable.contains(&range.revision) => range.revision = 0,
            RequestOp::Txn(nested) => avoid_history(nested, readable),
            _ => {}
        }
    }
}

/// Returns whether an error comes from a check before the command, such as that of its permissions.
fn is_refusal(error: &Error) -> bool {
    !matches!(
        error,
        Error::LeaseNotFound
            | Error::LeaseExists
            | Error::KeyNotFound
            | Error::Compacted
            | Error::FutureRevision
    )
}
