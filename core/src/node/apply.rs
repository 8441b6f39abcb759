//! Applies committed entries to the replicated state and handles the local consequences: notifying watchers,
//! responding to the client, informing peers and operators, and leaving after a removal.
//!
//! Only [`crate::state`] changes the state. Nothing in this module influences a command's result, except for
//! etcd's limit of learners in a transition.

use super::request::Wait;
use super::{Node, NodeEvent, Role, apply_counts};
use crate::api::{AlarmMember, Request, RequestOp, ResponseBody};
use crate::command::{Command, CommandId, Op};
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::planted::{self, Bug};
use crate::state::{Applied, Changes, Effect, Step};
use crate::time::Time;
use crate::wal::{LogEntry, LogStart};
use crate::work;

/// The data about a command that this member needs once the command is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    id: CommandId,
    /// The command's index in [`apply_counts::APPLIED_OPS`], if it is counted.
    counter_index: Option<usize>,
}

impl Node {
    /// Applies an entry, or hands it to another thread if it is large.
    pub(super) fn apply_entry(&mut self, entry: &LogEntry) -> Result<(), Fatal> {
        let at = LogStart { index: entry.index, term: entry.term };
        // Empty entries are a leader's first entry, or the `raft` crate's replacement for a configuration
        // change that it refused.
        work::add(20 + entry.data.len() / 512);
        self.flush.log_bytes += entry.data.len();
        if entry.data.is_empty() {
            self.state.apply_empty(at);
            return Ok(());
        }
        let mut command = Command::decode(&entry.data).map_err(|what| {
            Fatal::corrupt(format!(
                "log entry {} cannot be applied: {what}; the member's log may be damaged or written by a \
                 newer version",
                entry.index
            ))
        })?;
        let id = self.local_id(command.id);
        if self.exceeds_learners(&command) {
            self.state.apply_empty(at);
            self.finish_applied(id, Err(Error::TooManyLearners));
            return Ok(());
        }
        self.record_growth(&command);
        self.inject_bugs(&mut command.op);
        let origin = Origin { id, counter_index: apply_counts::counter_index(&command.op) };
        match self.state.apply(at, command, self.now)? {
            Step::Done(applied) => self.handle_applied(origin, applied),
            Step::Large(command) => {
                self.offload_apply(origin, command);
                Ok(())
            }
        }
    }

    /// Modifies a command as the injected bugs require.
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

    /// Handles the local consequences of an applied command.
    pub(super) fn handle_applied(&mut self, origin: Origin, applied: Applied) -> Result<(), Fatal> {
        let Applied { mut result, changes, events, effects } = applied;
        self.finish_recovery(origin.id);
        if let Some(counter_index) = origin.counter_index {
            self.applied_ops[counter_index][usize::from(result.is_ok())] += 1;
        }
        match changes {
            Changes::Listed(changes) if changes.is_empty() => {}
            Changes::Listed(changes) => self.watch.notify(&changes, &self.state.store().view())?,
            Changes::InHistory => self.watch.handle_restore(&self.state.store().view()),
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
            Effect::FeatureEnabled(Feature::Converted) => {
                self.publish.due = self.now;
                let members = self.state.cluster().members().map(|member| member.id).collect();
                self.event(NodeEvent::TransitionFinished { members });
            }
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
                // After a restart, the log may contain outdated attributes from the previous run.
                let is_own = member == self.config.member_id
                    && name == self.config.name
                    && client_urls == self.config.client_urls;
                if is_own && !self.publish.done && !self.is_recovering() {
                    self.publish.done = true;
                    self.publish.due = self.now;
                    self.event(NodeEvent::Published { name, client_urls });
                } else if !is_own && member == self.config.member_id && self.state.uses(Feature::Transition) {
                    // The shadow's proposal, which has no URLs, may arrive after the voter's.
                    (self.publish.done, self.publish.due) = (false, self.now);
                }
            }
            Effect::ClusterVersionSet { version } => {
                self.publish.due = self.now;
                self.event(NodeEvent::ClusterVersionSet { version });
            }
            Effect::DowngradeEnabled { target } => self.event(NodeEvent::DowngradeReady { target }),
            Effect::Auth(update) => self.publish_auth(update),
            Effect::MigrationStarted { source } => {
                self.hashing.forget();
                self.watch.revoke(&|_, _| Err(Error::Migrating));
                self.event(NodeEvent::MigrationStarted { source });
            }
            Effect::MigrationEnded { revision } => {
                self.watch.handle_restore(&self.state.store().view());
                self.timers.restart_lease_clocks();
                self.event(NodeEvent::MigrationEnded { revision });
            }
        }
        Ok(())
    }

    /// Responds to the command's client, if the request was made to this run of this member.
    fn finish_applied(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        if id.origin != self.config.member_id || id.boot != self.config.boot {
            return;
        }
        self.routing.forget_applied(id.seq);
        // If another leader was elected meanwhile, it counts from the remainder that this renewal resets.
        let still_leader = self.is_leader() && self.state.applied().term == self.term;
        let withheld = self.requests.get(id.seq).and_then(|pending| self.reason_to_withhold(pending));
        let Some(pending) = self.requests.get_mut(id.seq) else { return };
        let result = match (&pending.request, result) {
            (Request::Compact { revision, physical: true }, Ok(_)) => {
                pending.wait = Wait::Compaction(*revision);
                // The duration depends on the amount of data, and etcd also waits without a timeout.
                return self.requests.postpone(id.seq, Time(u64::MAX));
            }
            (Request::LeaseKeepAlive { .. }, Ok(_)) if !still_leader => Err(Error::LeaderChanged),
            (&Request::LeaseKeepAlive { id }, Ok(_)) => Ok(self.complete_renewal(id)),
            (_, result) => result.and_then(|body| withheld.map_or(Ok(body), Err)),
        };
        self.finish(id.seq, result);
    }
}
