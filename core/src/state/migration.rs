//! The target's side of a live migration. The cluster receives the source's data and serves no clients until
//! the migration ends.
//!
//! The progress is stored in a row, so the migration continues after a restart, a leader change or a
//! snapshot. Lease clocks do not run until the target opens.
//!
//! Invariant: during a migration, only migration commands change client data.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AuthUpdate, Effect, Replicated};
use crate::api::{
    AuthOp, AuthRequest, MigrationOp, MigrationRequest, MigrationStatus, Request, ResponseBody, SourceAuth,
    SourceChange, V2Op,
};
use crate::auth::Auth;
use crate::backend::Table;
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::lease::{Lease, TTL_MAX};
use crate::mvcc::Store;
use crate::switch::Attempt;
use crate::time::Time;
use crate::types::{ClusterId, LeaseId, Revision};
use crate::v2::V2Store;

const META_MIGRATION: &[u8] = b"migration";
const FORMAT: u8 = 1;

/// The migration's progress. It is kept after the end, so that the last command can be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Migration {
    source: ClusterId,
    open: bool,
    last: Revision,
    revision: i64,
}

impl Migration {
    pub(super) fn load(store: &Store) -> Result<Option<Self>, Fatal> {
        let Some(row) = store.get(Table::Meta, META_MIGRATION)? else { return Ok(None) };
        let decoded = row
            .split_first()
            .filter(|(format, _)| **format == FORMAT)
            .and_then(|(_, body)| crate::decode::from_slice(body).ok().map(|(found, _)| found));
        let unknown = "the row of the migration is damaged or written by a newer version".to_owned();
        decoded.map(Some).ok_or(Fatal::corrupt(unknown))
    }
}

impl Replicated {
    /// Returns whether the cluster is being filled and must not serve clients.
    pub fn is_migrating(&self) -> bool {
        self.migration.is_some_and(|migration| !migration.open)
    }

    /// Returns the cluster's progress as a migration target.
    ///
    /// # Errors
    /// The backend could not be read.
    pub fn migration_status(&self) -> Result<MigrationStatus, Fatal> {
        let is_empty = self.store.is_empty()?;
        Ok(self.migration.map_or(MigrationStatus { is_empty, ..Default::default() }, |migration| {
            let Migration { source, open, last, revision } = migration;
            let (attempt, held_leases) = (self.switch.attempt, self.held_leases() as u64);
            MigrationStatus { source, open, last, revision, is_empty, attempt, held_leases }
        }))
    }

    /// Returns the error if a migration in progress rejects a client's request. Internal requests, such as
    /// health checks, are allowed.
    pub fn refuses_request(&self, caller: &Caller, request: &Request) -> Option<Error> {
        let refused = self.is_migrating() && *caller != Caller::Internal && is_for_data(request);
        refused.then_some(Error::Migrating)
    }

    /// Returns the error if a migration in progress or a hold rejects a command, which was proposed before
    /// either started.
    pub(super) fn refuses_op(&self, op: &Op) -> Option<Error> {
        let for_data = match op {
            Op::Put(_)
            | Op::DeleteRange(_)
            | Op::Txn(_)
            | Op::Compact { .. }
            | Op::LeaseGrant { .. }
            | Op::LeaseRevoke { .. }
            | Op::LeaseCheckpoint(_)
            | Op::V2(_)
            | Op::Prefix(_) => true,
            Op::Auth(op) => !matches!(op, AuthOp::IssueToken { .. }),
            Op::Alarm { .. }
            | Op::Member(_)
            | Op::Publish { .. }
            | Op::Cluster(_)
            | Op::EnableFeature(_)
            | Op::Migrate(_) => false,
        };
        (for_data && self.is_migrating()).then_some(Error::Migrating).or_else(|| self.hold_refuses(op))
    }

    /// Returns the error for a migration step that is known to fail before it is proposed. Even a rejected
    /// command would enable the feature.
    ///
    /// # Errors
    /// The backend could not be read.
    pub fn refuses_migration(&self, op: &MigrationOp) -> Result<Option<Error>, Fatal> {
        let MigrationOp::Begin { source } = op else {
            return Ok(self.migration.is_none().then_some(Error::NoMigration));
        };
        if let Some(migration) = self.migration {
            return Ok((migration.source != *source).then_some(Error::MigrationOfAnother));
        }
        let untouched = self.store.revision() == 1
            && self.lessor.count() == 0
            && !self.has_prefixes()
            && self.store.is_empty()?
            && self.store.scan(Table::V2)?.is_empty();
        Ok((!untouched).then_some(Error::MigrationIntoKeys))
    }

    pub(super) fn apply_migration(
        &mut self,
        op: MigrationOp,
        now: Time,
        effects: &mut Vec<Effect>,
    ) -> Result<Result<ResponseBody, Error>, Fatal> {
        let done = match op {
            MigrationOp::Begin { source } => self.begin_migration(source, effects)?,
            MigrationOp::Switch(op) => self.apply_switch(op, now, effects)?,
            MigrationOp::Leases { .. } | MigrationOp::V2 { .. } | MigrationOp::Open { .. }
                if self.switch.attempt != Attempt::NONE =>
            {
                Err(Error::MigrationSuperseded)
            }
            MigrationOp::Open { revision, .. }
                if self.migration.is_some_and(|done| done.open && done.revision == revision) =>
            {
                Ok(())
            }
            _ if !self.is_migrating() => Err(Error::NoMigration),
            MigrationOp::Clear { rows_max } => {
                // The attempt may have compared the data that is removed here.
                self.abort_attempt();
                self.store.clear(rows_max as usize)?;
                self.update_migration(|migration| {
                    (migration.last, migration.revision) = (Revision::default(), 0);
                });
                Ok(())
            }
            MigrationOp::Copy { after, changes, revision, compacted } => {
                self.copy_changes(after, &changes, revision, compacted, effects)?
            }
            MigrationOp::Leases { first, leases } => self.copy_leases(first, &leases),
            MigrationOp::V2 { first, ops } => self.copy_v2(first, &ops, effects)?,
            MigrationOp::Open { revision, auth } => self.open_target(revision, auth, effects)?,
        };
        let status = self.migration_status()?;
        Ok(done.map(|()| ResponseBody::Migration(status)))
    }

    fn update_migration(&mut self, change: impl FnOnce(&mut Migration)) {
        let Some(migration) = &mut self.migration else { return };
        change(migration);
        let mut row = vec![FORMAT];
        bincode::serde::encode_into_std_write(*migration, &mut row, bincode::config::standard())
            .expect("a row always encodes into memory");
        self.write([(Table::Meta, Bytes::from_static(META_MIGRATION), Some(row.into()))]);
    }

    fn begin_migration(
        &mut self,
        source: ClusterId,
        effects: &mut Vec<Effect>,
    ) -> Result<Result<(), Error>, Fatal> {
        let refusal = self.refuses_migration(&MigrationOp::Begin { source })?;
        if refusal.is_some() || self.migration.is_some() {
            return Ok(refusal.map_or(Ok(()), Err));
        }
        let last = Revision::default();
        self.migration = Some(Migration { source, open: false, last, revision: 0 });
        self.update_migration(|_| {});
        self.lessor.demote();
        effects.push(Effect::MigrationStarted { source });
        Ok(Ok(()))
    }

    fn copy_changes(
        &mut self,
        after: Revision,
        changes: &[SourceChange],
        revision: i64,
        compacted: i64,
        effects: &mut Vec<Effect>,
    ) -> Result<Result<(), Error>, Fatal> {
        let last = self.migration.map_or(Revision::default(), |migration| migration.last);
        if after > last {
            return Ok(Err(Error::MigrationGap));
        }
        let valid = changes.iter().all(|change| {
            let kv = &change.kv;
            let (at, created) = (kv.mod_revision, kv.create_revision);
            let is_change = change.deleted || kv.version > 0 && (1..=at).contains(&created);
            let is_marker = !change.deleted && kv.is_bump_marker();
            (is_marker || is_change && !kv.key.is_empty()) && at > 0 && change.sub >= 0
        });
        let ascending = changes.windows(2).all(|pair| pair[0].revision() < pair[1].revision());
        if !valid || !ascending || compacted > revision.max(self.store.revision()) {
            return Ok(Err(Error::MigrationInvalid));
        }
        let known = changes.partition_point(|change| change.revision() <= last);
        self.store.copy(&changes[known..])?;
        self.store.advance_to(revision);
        let previous = self.store.compact_revision();
        if compacted > previous && self.store.compact(compacted)?.is_ok() {
            effects.push(Effect::Compacted { previous, revision: compacted });
        }
        let last = changes.last().map_or(last, |change| change.revision().max(last));
        self.update_migration(|migration| {
            (migration.last, migration.revision) = (last, migration.revision.max(revision));
        });
        Ok(Ok(()))
    }

    pub(super) fn copy_leases(&mut self, first: bool, leases: &[(LeaseId, i64)]) -> Result<(), Error> {
        if leases.iter().any(|(id, _)| *id == 0) {
            return Err(Error::MigrationInvalid);
        }
        for id in if first { self.lessor.leases() } else { Vec::new() } {
            self.lessor.revoke(id).expect("the lease was just listed");
            self.write([Lease::row_deletion(id)]);
            self.end_hold(id);
        }
        for &(id, ttl) in leases {
            let lease = Lease { id, ttl: ttl.clamp(1, TTL_MAX), remaining_ttl: 0 };
            self.lessor.insert(lease);
            self.write([lease.row()]);
        }
        Ok(())
    }

    fn copy_v2(
        &mut self,
        first: bool,
        ops: &[V2Op],
        effects: &mut Vec<Effect>,
    ) -> Result<Result<(), Error>, Fatal> {
        self.use_feature(Feature::V2, effects)?;
        if first {
            self.clear_v2()?;
        }
        for V2Op { command, now } in ops {
            // A key may have expired since it was read. Skipping it is not an error.
            let _ = self.v2.apply(&mut self.store, command, *now)?;
        }
        Ok(Ok(()))
    }

    pub(super) fn clear_v2(&mut self) -> Result<(), Fatal> {
        let rows = self.store.scan(Table::V2)?;
        self.write(rows.into_iter().map(|(key, _)| (Table::V2, key, None)));
        self.v2 = V2Store::load(&self.store)?;
        Ok(())
    }

    pub(super) fn open_target(
        &mut self,
        revision: i64,
        auth: Option<SourceAuth>,
        effects: &mut Vec<Effect>,
    ) -> Result<Result<(), Error>, Fatal> {
        if self.migration.is_none_or(|migration| migration.revision != revision) {
            return Ok(Err(Error::MigrationGap));
        }
        if let Some(auth) = auth {
            self.use_feature(Feature::Auth, effects)?;
            self.replace_auth(auth, effects);
        }
        self.update_migration(|migration| migration.open = true);
        effects.push(Effect::MigrationEnded { revision });
        Ok(Ok(()))
    }

    /// Replaces the users and roles. Credentials verified for a user of this cluster are not valid for the
    /// source's user of the same name.
    fn replace_auth(&mut self, auth: SourceAuth, effects: &mut Vec<Effect>) {
        let SourceAuth { enabled, revision, mut users, roles } = auth;
        let revision = revision.max(self.auth.revision() + 1);
        users.iter_mut().for_each(|(_, user)| user.since = revision);
        let revoked =
            self.auth.users().map(|(name, _)| Effect::Auth(AuthUpdate::Revoked { user: name.clone() }));
        effects.extend(revoked);
        let next = Auth::from_parts(enabled, revision, users, roles);
        let before = std::mem::replace(&mut self.auth, next);
        self.write(before.rows().into_iter().map(|(key, _)| (Table::Auth, key, None)));
        self.write(self.auth.rows().into_iter().map(|(key, value)| (Table::Auth, key, value)));
        effects.push(Effect::Auth(self.auth_state()));
    }
}

/// Returns whether a request concerns client data, as opposed to cluster administration.
fn is_for_data(request: &Request) -> bool {
    match request {
        Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compact { .. }
        | Request::LeaseGrant { .. }
        | Request::LeaseRevoke { .. }
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::LeaseLeases
        | Request::V2(_) => true,
        // The migration tool may have to log in.
        Request::Auth(auth) => !matches!(
            auth,
            AuthRequest::Status
                | AuthRequest::Credentials { .. }
                | AuthRequest::Change(AuthOp::IssueToken { .. })
        ),
        Request::Prefix(request) => matches!(request, crate::api::PrefixRequest::Change(_)),
        Request::Migrate(MigrationRequest::Status | MigrationRequest::Change(_))
        | Request::MemberAdd { .. }
        | Request::MemberRemove { .. }
        | Request::MemberUpdate { .. }
        | Request::MemberPromote { .. }
        | Request::MemberList { .. }
        | Request::Alarm(_)
        | Request::Status
        | Request::Defragment
        | Request::HashKv { .. }
        | Request::Hash
        | Request::MoveLeader { .. }
        | Request::Snapshot
        | Request::EnableFeature(_)
        | Request::Downgrade { .. } => false,
    }
}
