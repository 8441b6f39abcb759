//! The target's side of a switch: the latest attempt, and the copied leases that must not expire yet.
//!
//! A fenced source still renews leases, so a client that stays there keeps its lock. The target therefore holds every
//! copied lease: clients can renew and revoke it, but it does not expire. Its full TTL starts when it is released.
//!
//! Invariant: only the latest attempt opens the target, and never after it was aborted. The commands of an attempt only
//! add data, so a late duplicate changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Effect, Replicated};
use crate::api::SwitchOp;
use crate::backend::Table;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::mvcc::Store;
use crate::switch::Attempt;
use crate::time::Time;
use crate::types::LeaseId;

const META_ATTEMPT: &[u8] = b"migration-attempt";
/// The key prefix of a held lease's row. The lease ID follows.
const META_HELD: &[u8] = b"migration-held/";
const FORMAT: u8 = 1;
/// The number of leases that one [`SwitchOp::ReleaseAll`] releases. This is part of the log format.
const RELEASED_MAX: usize = 10_000;

/// The latest switch attempt and the held leases.
#[derive(Debug, Default)]
pub(super) struct SwitchState {
    pub(super) attempt: Attempt,
    /// The token of the command that started the attempt; `None` after an abort.
    owner: Option<u64>,
    pub(super) held: BTreeSet<LeaseId>,
}

impl SwitchState {
    pub(super) fn load(store: &Store) -> Result<Self, Fatal> {
        let Some(row) = store.get(Table::Meta, META_ATTEMPT)? else { return Ok(Self::default()) };
        let damaged = || {
            Fatal::corrupt(
                "a row of the migration's switch is damaged or written by a newer version".to_owned(),
            )
        };
        let body = row.strip_prefix(&[FORMAT]).ok_or_else(damaged)?;
        let ((attempt, owner), _) = crate::decode::from_slice(body).map_err(|_| damaged())?;
        let rows = store.scan(Table::Meta)?;
        let ids = rows.iter().filter_map(|(key, _)| key.strip_prefix(META_HELD));
        let held = ids.map(|id| id.try_into().map(LeaseId::from_be_bytes).map_err(|_| damaged()));
        Ok(Self { attempt, owner, held: held.collect::<Result<_, _>>()? })
    }
}

impl Replicated {
    /// Returns the number of copied leases that must not expire yet.
    pub fn held_leases(&self) -> usize {
        self.switch.held.len()
    }

    pub(super) fn apply_switch(
        &mut self,
        op: SwitchOp,
        now: Time,
        effects: &mut Vec<Effect>,
    ) -> Result<Result<(), Error>, Fatal> {
        let SwitchState { attempt: latest, owner, .. } = self.switch;
        match op {
            _ if self.migration.is_none() => return Ok(Err(Error::NoMigration)),
            SwitchOp::Release { .. } | SwitchOp::ReleaseAll if self.is_migrating() => {
                return Ok(Err(Error::MigrationGap));
            }
            SwitchOp::Release { leases } => self.release_leases(leases, now),
            SwitchOp::ReleaseAll => {
                self.release_leases(self.switch.held.iter().copied().take(RELEASED_MAX).collect(), now);
            }
            // The status in the response tells the caller that the target is open.
            _ if !self.is_migrating() => {}
            SwitchOp::Start { token, .. } if owner == Some(token) => {}
            SwitchOp::Start { previous, token } => {
                let Some(attempt) = latest.next(token).filter(|_| previous == latest) else {
                    return Ok(Err(Error::MigrationSuperseded));
                };
                self.record_attempt(attempt, Some(token));
                self.clear_v2()?;
                return Ok(self.copy_leases(true, &[]));
            }
            SwitchOp::Abort { attempt } if attempt == latest => self.abort_attempt(),
            SwitchOp::Abort { .. } => {}
            SwitchOp::Leases { attempt, .. }
            | SwitchOp::V2 { attempt, .. }
            | SwitchOp::Open { attempt, .. }
                if attempt != latest || owner.is_none() =>
            {
                return Ok(Err(Error::MigrationSuperseded));
            }
            SwitchOp::Leases { leases, .. } => return Ok(self.hold_leases(&leases)),
            SwitchOp::V2 { index, nodes, now, .. } => {
                self.use_feature(Feature::V2, effects)?;
                if !self.v2.copy(&mut self.store, index, &nodes, now)? {
                    self.abort_attempt();
                    return Ok(Err(Error::MigrationInvalid));
                }
            }
            SwitchOp::Open { revision, auth, .. } => return self.open_target(revision, auth, effects),
        }
        Ok(Ok(()))
    }

    pub(super) fn abort_attempt(&mut self) {
        if self.switch.owner.is_some() {
            self.record_attempt(self.switch.attempt, None);
        }
    }

    /// Gives a held lease its full TTL again, and returns whether the lease is held.
    pub(super) fn extend_if_held(&mut self, id: LeaseId, now: Time) -> bool {
        let held = self.switch.held.contains(&id);
        if held {
            // A request from time 0 is never too late.
            self.lessor.extend(id, Time(0), now);
        }
        held
    }

    pub(super) fn end_hold(&mut self, id: LeaseId) {
        if self.switch.held.remove(&id) {
            self.write([(Table::Meta, held_key(id), None)]);
        }
    }

    fn record_attempt(&mut self, attempt: Attempt, owner: Option<u64>) {
        (self.switch.attempt, self.switch.owner) = (attempt, owner);
        let mut row = vec![FORMAT];
        bincode::serde::encode_into_std_write((attempt, owner), &mut row, bincode::config::standard())
            .expect("a row always encodes into memory");
        self.write([(Table::Meta, Bytes::from_static(META_ATTEMPT), Some(row.into()))]);
    }

    fn hold_leases(&mut self, leases: &[(LeaseId, i64)]) -> Result<(), Error> {
        self.copy_leases(false, leases)?;
        for &(id, _) in leases {
            self.switch.held.insert(id);
            self.write([(Table::Meta, held_key(id), Some(Bytes::from_static(&[FORMAT])))]);
        }
        Ok(())
    }

    fn release_leases(&mut self, leases: Vec<LeaseId>, now: Time) {
        for id in leases {
            // The source may have renewed the lease just before it stopped.
            self.extend_if_held(id, now);
            self.end_hold(id);
        }
    }
}

fn held_key(id: LeaseId) -> Bytes {
    [META_HELD, &id.to_be_bytes()].concat().into()
}
