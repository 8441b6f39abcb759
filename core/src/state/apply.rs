//! Applies a command and describes its consequences.

use std::collections::BTreeSet;

use super::{AuthUpdate, LargeCommand, Replicated};
use crate::api::{
    AlarmAction, AlarmMember, AuthOp, AuthResponse, ResponseBody, Secret, V2Op, V2Response, V2Result,
};
use crate::backend::{RowChange, Table};
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::etcd_release::EtcdRelease;
use crate::feature::Feature;
use crate::identity::{self, HistoryId};
use crate::lease::Lease;
use crate::mvcc::{Change, Outcome};
use crate::time::Time;
use crate::types::{ClusterId, Index, LeaseId, MemberId};
use crate::v2::Event;
use crate::wal::LogStart;

/// The result of [`Replicated::apply`].
#[derive(Debug)]
pub enum Step {
    /// The command is applied.
    Done(Applied),
    /// The command visits many rows and must run on another thread. Nothing else may be applied or flushed
    /// before [`Replicated::adopt`].
    Large(Box<LargeCommand>),
}

/// The consequences of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response, which is the same on every member.
    pub result: Result<ResponseBody, Error>,
    /// The keys that changed, all at one revision, for watchers.
    pub changes: Vec<Change>,
    /// The v2 store's events, except for the last event, which is in `result`.
    pub events: Vec<Event>,
    /// Other changes that a member may have to act on, in order.
    pub effects: Vec<Effect>,
}

/// A state change that a member must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster uses a feature for the first time.
    FeatureEnabled(Feature),
    /// Revisions before `revision` can no longer be read, and their rows should be removed.
    Compacted {
        /// The previous compact revision.
        previous: i64,
        /// The new compact revision.
        revision: i64,
    },
    /// A lease revocation was applied, whether or not the lease still existed.
    LeaseRevoked {
        /// The lease.
        id: LeaseId,
    },
    /// An alarm was raised or cleared.
    Alarm {
        /// The alarm and its member.
        alarm: AlarmMember,
        /// Whether the alarm is active now.
        active: bool,
    },
    /// The membership changed. If the change affects Raft, the caller must call [`Replicated::set_voters`].
    Membership(MemberChange),
    /// A member published its name and client URLs.
    Published {
        /// The member.
        member: MemberId,
        /// Its name.
        name: String,
        /// Its client URLs.
        client_urls: Vec<String>,
    },
    /// The cluster version was set for the first time.
    ClusterVersionSet {
        /// The version.
        version: String,
    },
    /// A downgrade was enabled.
    DowngradeEnabled {
        /// The target version.
        target: String,
    },
    /// Users, tokens or permissions changed.
    Auth(AuthUpdate),
    /// Users or roles changed, and at most these users have lost a permission.
    AuthChanged {
        /// The users' names.
        users_at_risk: BTreeSet<String>,
    },
    /// The cluster became a migration target and stops serving clients.
    MigrationStarted {
        /// The source's cluster ID.
        source: ClusterId,
    },
    /// The cluster has all of the source's data and serves clients.
    MigrationEnded {
        /// The revision that both clusters are at.
        revision: i64,
    },
    /// A hold has begun, has passed to another run, or has ended.
    Hold {
        /// The prefix.
        prefix: bytes::Bytes,
        /// Whether the prefix is held now.
        is_held: bool,
    },
}

impl Replicated {
    /// Applies the command of the next log entry. Only lease clocks use `now`.
    ///
    /// # Errors
    /// The backend cannot be read, or this version does not support the command. The process must stop.
    ///
    /// # Panics
    /// The entry does not follow the last applied entry.
    pub fn apply(&mut self, at: LogStart, command: Command, now: Time) -> Result<Step, Fatal> {
        assert_eq!(at.index, self.applied.index + 1, "entries are applied in order");
        let mut effects = Vec::new();
        for feature in command.features() {
            self.use_feature(feature, &mut effects)?;
        }
        let Command { id, caller, mut op } = command;
        self.sample_command(at, id);
        let origin = id.etcd_origin();
        let permitted = match origin {
            Some(origin) => self.permits_as_etcd(origin, &caller, &mut op),
            None => self.permits_entry(&caller, &op),
        };
        let alarm = || if origin.is_some() { self.alarm_as_etcd(&op) } else { self.alarms.refuse(&op) };
        let refusal = permitted?.err().or_else(|| self.refuses_op(&op)).or_else(alarm);
        if let Some(refusal) = refusal
            && !(id == CommandId::ETCD && self.etcd_accepts(&op)?)
        {
            self.advance(at);
            let (changes, events) = Default::default();
            return Ok(Step::Done(Applied { result: Err(refusal), changes, events, effects }));
        }
        if self.is_large(&op)? {
            return Ok(Step::Large(Box::new(self.branch(at, op, effects))));
        }
        self.advance(at);
        let mut events = Vec::new();
        let outcome = if id == CommandId::ETCD {
            self.apply_translated(op, now, &mut events, &mut effects)
        } else if origin.is_some() {
            self.apply_as_etcd(op, now, &mut events, &mut effects)
        } else {
            self.apply_op(op, now, &mut events, &mut effects)
        };
        let Outcome { result, changes } = outcome?;
        // No client's write precedes the first cluster version, so no write belongs to a history without a name.
        if matches!(effects.last(), Some(Effect::ClusterVersionSet { .. })) {
            self.change_lineage(identity::Change::Name(HistoryId::draw(id.origin, id.boot)));
            self.record_founding();
        }
        Ok(Step::Done(Applied { result, changes, events, effects }))
    }

    /// Returns the error with which [`Replicated::apply`] would refuse a command now, without running it.
    pub(crate) fn refusal(&self, caller: &Caller, op: &Op) -> Result<Option<Error>, Fatal> {
        match self
            .permits_op(caller, op)?
            .err()
            .or_else(|| self.refuses_op(op))
            .or_else(|| self.alarms.refuse(op))
        {
            None => Ok(self.limit_refuses(op)?.then_some(Error::NoSpace)),
            refusal => Ok(refusal),
        }
    }

    /// Advances past an entry without a command.
    ///
    /// # Panics
    /// The entry does not follow the last applied entry.
    pub fn apply_empty(&mut self, at: LogStart) {
        assert_eq!(at.index, self.applied.index + 1, "entries are applied in order");
        self.advance(at);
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
                    let lease = self.lessor.checkpoint(id, remaining, self.applied.term);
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
                self.write(row);
                if changed {
                    effects.push(Effect::Alarm { alarm, active });
                }
                Ok(ResponseBody::Alarm { alarms: if changed || active { vec![alarm] } else { Vec::new() } })
            }
            Op::Member(change) => self.apply_member(change, Cluster::apply, effects),
            Op::Publish { member, name, client_urls } => {
                let rows = self.cluster.publish(member, &name, &client_urls);
                self.write(rows);
                effects.push(Effect::Published { member, name, client_urls });
                Ok(ResponseBody::Members { members: Vec::new() })
            }
            Op::Cluster(change) => self.apply_cluster_change(change, effects),
            // `apply` has already enabled the feature.
            Op::EnableFeature(_) => Ok(ResponseBody::Done),
            Op::Auth(op) => self.apply_auth(&op, self.applied.index, None, effects),
            Op::V2(op) => Ok(self.apply_v2(&op, events)?),
            Op::Migrate(op) => self.apply_migration(op, now, effects)?,
            Op::Prefix(op) => return self.apply_prefix(op, effects),
        };
        Ok(Outcome { result, changes: Vec::new() })
    }

    fn revoke_lease(&mut self, id: LeaseId) -> Result<Outcome, Fatal> {
        if self.lessor.revoke(id).is_err() {
            return Ok(Outcome { result: Err(Error::LeaseNotFound), changes: Vec::new() });
        }
        self.write([Lease::row_deletion(id)]);
        self.end_hold(id);
        self.store.revoke_lease(id)
    }

    pub(super) fn apply_member(
        &mut self,
        change: MemberChange,
        apply: fn(&mut Cluster, &MemberChange) -> Result<Vec<RowChange>, Error>,
        effects: &mut Vec<Effect>,
    ) -> Result<ResponseBody, Error> {
        let rows = apply(&mut self.cluster, &change)?;
        self.write(rows);
        let members = self.members();
        let body = match &change {
            MemberChange::Add(member) => ResponseBody::MemberAdd { member: member.clone(), members },
            MemberChange::Remove(_) | MemberChange::Update(..) | MemberChange::Promote(_) => {
                ResponseBody::Members { members }
            }
        };
        if matches!(change, MemberChange::Remove(_)) {
            self.count_removal();
        }
        effects.push(Effect::Membership(change));
        Ok(body)
    }

    /// A new token ends in `index`. `release` selects the rules of etcd.
    pub(super) fn apply_auth(
        &mut self,
        op: &AuthOp,
        index: Index,
        release: Option<EtcdRelease>,
        effects: &mut Vec<Effect>,
    ) -> Result<ResponseBody, Error> {
        // By etcd's rules, a change may affect further users.
        let users_at_risk = self.auth.users_at_risk(op).filter(|_| release.is_none());
        let rows = match release {
            Some(release) => self.auth.apply_as_etcd(op, release)?,
            None => self.auth.apply(op)?,
        };
        let changed = !rows.is_empty();
        self.write(rows.into_iter().map(|(key, value)| (Table::Auth, key, value)));
        match op {
            AuthOp::IssueToken { user, prefix, .. } => {
                let token = Secret(format!("{}.{index}", prefix.0));
                effects.push(Effect::Auth(AuthUpdate::Token { user: user.clone(), token: token.clone() }));
                return Ok(ResponseBody::Auth(AuthResponse::Token(token)));
            }
            AuthOp::UserDelete { name } | AuthOp::UserChangePassword { name, .. } => {
                effects.push(Effect::Auth(AuthUpdate::Revoked { user: name.clone() }));
            }
            _ => {}
        }
        if changed {
            effects.push(match users_at_risk {
                Some(users_at_risk) => Effect::AuthChanged { users_at_risk },
                None => Effect::Auth(self.auth_state()),
            });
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
        // The responding member fills in its commit index.
        Ok(ResponseBody::V2(V2Response { result, index: self.v2.index(), raft_index: Index::ZERO }))
    }
}
