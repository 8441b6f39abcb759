//! Alarms, and the commands that they reject.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::api::{AlarmAction, AlarmKind, AlarmMember};
use crate::backend::{RowChange, Table};
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::mvcc;
use crate::types::MemberId;

/// The active alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Alarms(BTreeSet<AlarmMember>);

impl Alarms {
    pub(super) fn load(rows: &[(Bytes, Bytes)]) -> Result<Self, Fatal> {
        decode_alarms(rows).map(Self)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = AlarmMember> {
        self.0.iter().copied()
    }

    /// Raises or clears an alarm. Returns the row to store if anything changed.
    pub(super) fn apply(&mut self, action: AlarmAction, alarm: AlarmMember) -> Option<RowChange> {
        let value = match action {
            AlarmAction::Activate => self.0.insert(alarm).then_some(Some(Bytes::new())),
            AlarmAction::Deactivate => self.0.remove(&alarm).then_some(None),
            AlarmAction::Get => None,
        };
        value.map(|value| (Table::Alarms, alarm_key(alarm), value))
    }

    /// Returns the error if an active alarm rejects the command, like etcd's `applierV3Capped` and
    /// `applierV3Corrupt`.
    pub(super) fn refuse(&self, op: &Op) -> Option<Error> {
        if self.0.is_empty() {
            return None;
        }
        op.refusal(op.is_bound_by_quota(), |kind| self.is_active(kind))
    }

    pub(super) fn is_active(&self, kind: AlarmKind) -> bool {
        self.0.iter().any(|alarm| alarm.alarm == kind)
    }
}

impl Op {
    /// Returns the error if one of the `active` alarms rejects the command.
    pub(super) fn refusal(&self, stores_data: bool, active: impl Fn(AlarmKind) -> bool) -> Option<Error> {
        let uses_v3_store = self.txn().is_some()
            || matches!(self, Op::DeleteRange(_) | Op::Compact { .. } | Op::LeaseRevoke { .. });
        if (stores_data || uses_v3_store) && active(AlarmKind::Corrupt) {
            Some(Error::Corrupt)
        } else if stores_data && active(AlarmKind::NoSpace) {
            Some(Error::NoSpace)
        } else {
            None
        }
    }

    /// Returns whether NOSPACE refuses the command. A revert must be able to complete in the store that a tenant has filled, so only
    /// a full disk stops it.
    pub(crate) fn is_bound_by_quota(&self) -> bool {
        self.stores_data() && !matches!(self, Op::Prefix(_))
    }

    /// Returns whether the command may add data.
    pub(crate) fn stores_data(&self) -> bool {
        match self {
            Op::Put(_) | Op::LeaseGrant { .. } => true,
            Op::Txn(txn) => mvcc::txn_cost(txn) > 0,
            Op::V2(op) => op.command.space_needed() > 0,
            Op::Migrate(op) => op.space_needed() > 0,
            Op::Prefix(op) => op.txn().is_some_and(|txn| mvcc::txn_cost(txn) > 0),
            Op::DeleteRange(_)
            | Op::Compact { .. }
            | Op::LeaseRevoke { .. }
            | Op::LeaseCheckpoint(_)
            | Op::Alarm { .. }
            | Op::Member(_)
            | Op::Publish { .. }
            | Op::Cluster(_)
            | Op::EnableFeature(_)
            | Op::Auth(_) => false,
        }
    }
}

/// Returns the key of an active alarm's row in [`Table::Alarms`]. The row's value is empty.
pub fn alarm_key(alarm: AlarmMember) -> Bytes {
    let mut key = alarm.member_id.0.to_be_bytes().to_vec();
    match alarm.alarm {
        AlarmKind::NoSpace => key.push(1),
        AlarmKind::Corrupt => key.push(2),
        AlarmKind::Unnamed(number) => key.extend([3].into_iter().chain(number.to_be_bytes())),
    }
    key.into()
}

/// Decodes the active alarms from the rows of [`Table::Alarms`].
///
/// # Errors
/// A row is damaged.
pub fn decode_alarms(rows: &[(Bytes, Bytes)]) -> Result<BTreeSet<AlarmMember>, Fatal> {
    rows.iter()
        .map(|(key, _)| {
            let member_id = key.get(..8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
            let alarm = match key.get(8) {
                Some(1) => Some(AlarmKind::NoSpace),
                Some(2) => Some(AlarmKind::Corrupt),
                Some(3) => key[9..].try_into().ok().map(i64::from_be_bytes).map(AlarmKind::Unnamed),
                _ => None,
            };
            match (member_id, alarm) {
                (Some(member_id), Some(alarm)) => Ok(AlarmMember { member_id: MemberId(member_id), alarm }),
                _ => Err(Fatal::corrupt(format!("the backend's alarm row {key:?} is damaged"))),
            }
        })
        .collect()
}
