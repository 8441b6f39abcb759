//! From a command to what follows from it.

use super::{AuthUpdate, LargeCommand, Replicated};
use crate::api::{
    AlarmAction, AlarmMember, AuthOp, AuthResponse, ResponseBody, Secret, V2Op, V2Response, V2Result,
};
use crate::backend::Table;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::lease::Lease;
use crate::mvcc::{Change, Outcome};
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::{ClusterId, LeaseId, MemberId};
use crate::v2::Event;
use crate::wal::LogStart;

/// How far [`Replicated::apply`] has come with a command.
#[derive(Debug)]
pub enum Step {
    /// It is applied.
    Done(Applied),
    /// It visits many rows: to be run on another thread. Nothing else may be applied or flushed before
    /// [`Replicated::adopt`].
    Large(Box<LargeCommand>),
}

/// What follows from a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The answer, the same on every member.
    pub result: Result<ResponseBody, Error>,
    /// The keys that changed, for watchers.
    pub changes: Changes,
    /// Events of the v2 store. The last one is in `result` instead.
    pub events: Vec<Event>,
    /// What else members may have to act on, in order.
    pub effects: Vec<Effect>,
}

/// The changes of one command, all at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// All of them, perhaps none.
    Listed(Vec<Change>),
    /// So many that they are to be read from the history.
    InHistory,
}

impl Default for Changes {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

/// A change that concerns more than those who read the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster uses a feature for the first time.
    FeatureEnabled(Feature),
    /// Revisions before this one can no longer be asked for; their rows are to be removed.
    Compacted {
        /// The compact revision before.
        previous: i64,
        /// The revision.
        revision: i64,
    },
    /// The end of a lease was decided, whether or not it still existed.
    LeaseRevoked {
        /// The lease.
        id: LeaseId,
    },
    /// An alarm was raised or cleared.
    Alarm {
        /// Which, and for which member.
        alarm: AlarmMember,
        /// Whether it is active now.
        active: bool,
    },
    /// The membership changed. If that concerns Raft, [`Replicated::set_voters`] is to follow.
    Membership(MemberChange),
    /// A member has said what it is called and where its clients find it.
    Published {
        /// The member.
        member: MemberId,
        /// Its name.
        name: String,
        /// Its client URLs.
        client_urls: Vec<String>,
    },
    /// The cluster has its first version.
    ClusterVersionSet {
        /// The version.
        version: String,
    },
    /// A downgrade is in progress.
    DowngradeEnabled {
        /// The version.
        target: String,
    },
    /// Users, tokens or permissions changed.
    Auth(AuthUpdate),
    /// The cluster is the target of a migration: it serves no clients.
    MigrationStarted {
        /// The source.
        source: ClusterId,
    },
    /// The cluster has everything that the source had, and serves clients.
    MigrationEnded {
        /// The revision of both.
        revision: i64,
    },
}

impl Replicated {
    /// Applies the command of the next log entry. `now` matters to the clocks of leases only.
    ///
    /// # Errors
    /// The backend cannot be read, or this version does not support the command. The process must stop.
    ///
    /// # Panics
    /// The entry is not the next one.
    pub fn apply(&mut self, at: LogStart, command: Command, now: Time) -> Result<Step, Fatal> {
        assert_eq!(at.index, self.applied.index + 1, "entries are applied in order");
        let mut effects = Vec::new();
        for feature in command.features() {
            self.use_feature(feature, &mut effects)?;
        }
        let Command { id, caller, op } = command;
        let refusal = match self.permits_op(&caller, &op)? {
            Err(refusal) if !planted::on(Bug::AuthAtProposal) => Some(refusal),
            _ => self.refuses_op(&op).or_else(|| self.alarms.refuse(&op)),
        };
        if let Some(refusal) = refusal
            && !(id == CommandId::ETCD && self.etcd_accepts(&op)?)
        {
            self.applied = at;
            let (changes, events) = Default::default();
            return Ok(Step::Done(Applied { result: Err(refusal), changes, events, effects }));
        }
        if self.is_large(&op)? {
            return Ok(Step::Large(Box::new(self.branch(at, op, effects))));
        }
        self.applied = at;
        let mut events = Vec::new();
        let outcome = if id == CommandId::ETCD {
            self.apply_translated(op, now, &mut events, &mut effects)
        } else {
            self.apply_op(op, now, &mut events, &mut effects)
        };
        let Outcome { result, changes } = outcome?;
        Ok(Step::Done(Applied { result, changes: Changes::Listed(changes), events, effects }))
    }

    /// Passes an entry that has no command.
    ///
    /// # Panics
    /// The entry is not the next one.
    pub fn apply_empty(&mut self, at: LogStart) {
        assert_eq!(at.index, self.applied.index + 1, "entries are applied in order");
        self.applied = at;
    }

    pub(super) fn apply_op(
        &mut self,
        op: Op,
        now: Time,
        events: &mut Vec<Event>,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Fatal> {
        let lessor = &self.lessor;
        let result = match op {
            Op::Put(put) => return self.store.put(&put, &|id| lessor.contains(id)),
            Op::DeleteRange(delete) => return self.store.delete_range(&delete),
            Op::Txn(txn) => return self.store.txn(&txn, &|id| lessor.contains(id)),
            Op::LeaseRevoke { id } => {
                effects.push(Effect::LeaseRevoked { id });
                return self.revoke_lease(id);
            }
            Op::LeaseGrant { id, ttl } => self.lessor.grant(id, ttl, now).map(|lease| {
                self.write([lease.row()]);
                ResponseBody::LeaseGrant { id, ttl: lease.ttl }
            }),
            Op::LeaseCheckpoint(checkpoints) => {
                for (id, remaining) in checkpoints {
                    let lease = self.lessor.checkpoint(id, remaining);
                    self.write(lease.map(|lease| lease.row()));
                }
                Ok(ResponseBody::LeaseRevoke)
            }
            Op::Compact { revision } => {
                let previous = self.store.compact_revision();
                self.store.compact(revision)?.map(|()| {
                    effects.push(Effect::Compacted { previous, revision });
                    ResponseBody::Compact
                })
            }
            Op::Alarm { action, member_id, alarm } => {
                let alarm = AlarmMember { member_id, alarm };
                let row = self.alarms.apply(action, alarm);
                let (changed, active) = (row.is_some(), action == AlarmAction::Activate);
                self.write(row.filter(|_| !planted::on(Bug::AlarmNotStored)));
                if changed {
                    effects.push(Effect::Alarm { alarm, active });
                }
                Ok(ResponseBody::Alarm { alarms: if changed || active { vec![alarm] } else { Vec::new() } })
            }
            Op::Member(change) => self.apply_member(change, effects),
            Op::Publish { member, name, client_urls } => {
                let rows = self.cluster.publish(member, &name, &client_urls);
                self.write(rows);
                effects.push(Effect::Published { member, name, client_urls });
                Ok(ResponseBody::Members { members: Vec::new() })
            }
            Op::ClusterVersion(version) => self.apply_cluster_version(version, effects),
            // That was done before.
            Op::EnableFeature(_) => Ok(ResponseBody::Done),
            Op::Auth(op) => self.apply_auth(&op, effects),
            Op::V2(op) => Ok(self.apply_v2(&op, events)?),
            Op::Migrate(op) => self.apply_migration(op, now, effects)?,
        };
        Ok(Outcome { result, changes: Vec::new() })
    }

    fn revoke_lease(&mut self, id: LeaseId) -> Result<Outcome, Fatal> {
        if self.lessor.revoke(id).is_err() {
            return Ok(Outcome { result: Err(Error::LeaseNotFound), changes: Vec::new() });
        }
        self.write([Lease::row_deletion(id)]);
        self.end_hold(id);
        if planted::on(Bug::LeaseKeepsKeys) {
            return Ok(Outcome { result: Ok(ResponseBody::LeaseRevoke), changes: Vec::new() });
        }
        self.store.revoke_lease(id)
    }

    fn apply_member(
        &mut self,
        change: MemberChange,
        effects: &mut Vec<Effect>,
    ) -> Result<ResponseBody, Error> {
        let rows = self.cluster.apply(&change)?;
        if !planted::on(Bug::MemberNotStored) {
            self.write(rows);
        }
        let members = self.members();
        let body = match &change {
            MemberChange::Add(member) => ResponseBody::MemberAdd { member: member.clone(), members },
            MemberChange::Remove(_) | MemberChange::Update(..) | MemberChange::Promote(_) => {
                ResponseBody::Members { members }
            }
        };
        effects.push(Effect::Membership(change));
        Ok(body)
    }

    fn apply_auth(&mut self, op: &AuthOp, effects: &mut Vec<Effect>) -> Result<ResponseBody, Error> {
        let rows = self.auth.apply(op)?;
        let changed = !rows.is_empty();
        self.write(rows.into_iter().map(|(key, value)| (Table::Auth, key, value)));
        match op {
            AuthOp::IssueToken { user, prefix, .. } => {
                let token = Secret(format!("{}.{}", prefix.0, self.applied.index));
                effects.push(Effect::Auth(AuthUpdate::Token { user: user.clone(), token: token.clone() }));
                return Ok(ResponseBody::Auth(AuthResponse::Token(token)));
            }
            AuthOp::UserDelete { name } | AuthOp::UserChangePassword { name, .. } => {
                effects.push(Effect::Auth(AuthUpdate::Revoked { user: name.clone() }));
            }
            _ => {}
        }
        if changed {
            effects.push(Effect::Auth(self.auth_state()));
        }
        Ok(ResponseBody::Auth(AuthResponse::Changed))
    }

    fn apply_v2(&mut self, op: &V2Op, events: &mut Vec<Event>) -> Result<ResponseBody, Fatal> {
        let result = match self.v2.apply(&mut self.store, &op.command, op.now)? {
            Ok(made) => {
                *events = made;
                events.pop().map_or(V2Result::Nothing, |last| V2Result::Event(Box::new(last)))
            }
            Err(error) => V2Result::Error(error),
        };
        // How far the log is committed is known to the member that answers.
        Ok(ResponseBody::V2(V2Response { result, index: self.v2.index(), raft_index: 0 }))
    }
}
