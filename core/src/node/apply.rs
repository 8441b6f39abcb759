//! Committed entries change the replicated state, and this member does what follows from that for itself: it
//! notifies watchers, answers the client that asked, tells peers and operators, and leaves if it was removed.
//!
//! The state changes in [`crate::state`] only. Nothing here decides about a result.

use super::request::Wait;
use super::{Node, NodeEvent, Role, apply_counts};
use crate::api::{AlarmMember, Request, RequestOp, ResponseBody};
use crate::command::{Command, CommandId, Op};
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
use crate::state::{Applied, Changes, Effect, Step};
use crate::time::Time;
use crate::wal::{LogEntry, LogStart};
use crate::work;

/// What this member remembers of a command until it is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    id: CommandId,
    /// The place of the command among those that are counted.
    counter_index: Option<usize>,
}

impl Node {
    /// Applies an entry, or lets another thread do so.
    pub(super) fn apply_entry(&mut self, entry: &LogEntry) -> Result<(), Fatal> {
        let at = LogStart { index: entry.index, term: entry.term };
        // A leader's first entry is empty, and so is one that the `raft` crate put in place of a change of
        // configuration that it refused.
        work::add(20 + entry.data.len() / 512);
        if entry.data.is_empty() {
            self.state.apply_empty(at);
            return Ok(());
        }
        let mut command = Command::decode(&entry.data).map_err(|what| {
            Fatal(format!(
                "log entry {} cannot be applied: {what}; the member's log may be damaged or written by a \
                 newer version",
                entry.index
            ))
        })?;
        self.inject_bugs(&mut command.op);
        let origin = Origin { id: command.id, counter_index: apply_counts::counter_index(&command.op) };
        match self.state.apply(at, command, self.now)? {
            Step::Done(applied) => self.handle_applied(origin, applied),
            Step::Large(command) => {
                self.offload_apply(origin, command);
                Ok(())
            }
        }
    }

    /// What injected bugs change about a command.
    fn inject_bugs(&self, op: &mut Op) {
        match op {
            Op::Txn(txn) if planted::on(Bug::FollowersSkipTxnReads) && self.role != Role::Leader => {
                txn.success.retain(|op| !matches!(op, RequestOp::Range(_)));
                txn.failure.retain(|op| !matches!(op, RequestOp::Range(_)));
            }
            Op::V2(op) if planted::on(Bug::V2OwnClock) => op.now = self.unix_now().unwrap_or(op.now),
            _ => {}
        }
    }

    /// Does what follows from a command that was applied.
    pub(super) fn handle_applied(&mut self, origin: Origin, applied: Applied) -> Result<(), Fatal> {
        let Applied { mut result, changes, events, effects } = applied;
        if let Some(counter_index) = origin.counter_index {
            self.applied_ops[counter_index][usize::from(result.is_ok())] += 1;
        }
        match changes {
            Changes::Listed(changes) if changes.is_empty() => {}
            Changes::Listed(changes) => self.watch.notify(&changes, &self.state.store().view())?,
            Changes::InHistory => self.watch.restored(&self.state.store().view()),
        }
        for effect in effects {
            self.handle_effect(effect)?;
        }
        if let Ok(ResponseBody::V2(response)) = &mut result {
            self.handle_v2_applied(&events, response);
        }
        self.finish_applied(origin.id, result);
        Ok(())
    }

    fn handle_effect(&mut self, effect: Effect) -> Result<(), Fatal> {
        match effect {
            Effect::FeatureEnabled(feature) => self.event(NodeEvent::FeatureEnabled { feature }),
            Effect::Compacted { previous, revision } => {
                self.hash_compacted(previous, revision);
                self.flush.wanted = true;
                self.event(NodeEvent::CompactionScheduled { revision });
            }
            Effect::LeaseRevoked { id } => self.routing.forget_revocation(id, self.state.applied().index),
            Effect::Alarm { alarm: AlarmMember { member_id, alarm }, active } => self.event(if active {
                NodeEvent::AlarmRaised { member_id, alarm }
            } else {
                NodeEvent::AlarmCleared { member_id, alarm }
            }),
            Effect::Membership(change) => self.handle_membership_change(change)?,
            Effect::Published { member, name, client_urls } => {
                // A start may find the attributes of the one before it in its log.
                let is_own = member == self.config.member_id
                    && name == self.config.name
                    && client_urls == self.config.client_urls;
                if is_own && !self.publish.done {
                    self.publish.done = true;
                    self.publish.due = self.now;
                    self.event(NodeEvent::Published { name, client_urls });
                }
            }
            Effect::ClusterVersionSet { version } => self.event(NodeEvent::ClusterVersionSet { version }),
            Effect::DowngradeEnabled { target } => self.event(NodeEvent::DowngradeReady { target }),
            Effect::Auth(update) => self.publish_auth(update),
            Effect::MigrationStarted { source } => {
                self.hashing.forget();
                self.watch.revoke(&|_, _| Err(Error::Migrating));
                self.event(NodeEvent::MigrationStarted { source });
            }
            Effect::MigrationEnded { revision } => {
                self.watch.restored(&self.state.store().view());
                self.timers.restart_lease_clocks();
                self.event(NodeEvent::MigrationEnded { revision });
            }
        }
        Ok(())
    }

    /// Answers the client whose command this was, if it spoke to this member in this run of it.
    fn finish_applied(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        if id.origin != self.config.member_id || id.boot != self.config.boot {
            return;
        }
        self.routing.forget_applied(id.seq);
        // A leader that was elected meanwhile counts from the remainder that the renewal replaces.
        let still_leader = self.is_leader() && self.state.applied().term == self.term;
        let Some(pending) = self.requests.get_mut(id.seq) else { return };
        let result = match (&pending.request, result) {
            (Request::Compact { revision, physical: true }, Ok(_)) => {
                pending.wait = Wait::Compaction(*revision);
                // That takes as long as its size demands, and etcd waits for it without a limit too.
                return self.requests.postpone(id.seq, Time(u64::MAX));
            }
            (Request::LeaseKeepAlive { .. }, Ok(_)) if !still_leader => Err(Error::LeaderChanged),
            (&Request::LeaseKeepAlive { id }, Ok(_)) => Ok(self.complete_renewal(id)),
            (_, result) => result,
        };
        self.finish(id.seq, result);
    }
}
