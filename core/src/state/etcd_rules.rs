//! Decides whether etcd accepts an entry of a transition: its permissions, and the alarms.
//!
//! The answer depends on etcd's release. Each entry names one, because a member that has imported etcd's files knows only
//! the minor version. A proposal of Cairn 0.4.0 names none, and gets the rules of the last entry that named one.
//!
//! etcd's members can differ from each other, and Cairn then agrees with only some of them:
//!
//! - Before 3.7, only the client's member evaluates the reads of a transaction that writes. If such a read fails, Cairn
//!   fails the transaction, as its client is told.
//! - In 3.4 and 3.5, a member checks no permissions from an alarm until its next restart. Cairn checks none for the
//!   requests that reach etcd, until a member of etcd restarts.
//! - If the members run different patch releases and a request meets a corrected rule, the leader's result holds.

use bytes::Bytes;

use super::{Effect, Replicated};
use crate::api::{AlarmKind, RequestOp, TxnRequest};
use crate::auth::access::{self, Need};
use crate::backend::Table;
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::etcd_release::{EtcdOrigin, EtcdRelease};
use crate::mvcc::{Outcome, Store};
use crate::time::Time;
use crate::types::KeyRange;

/// The row has a format byte, the release's minor and patch numbers, and the number of the [`Checks`].
const META_ETCD_RULES: &[u8] = b"etcd_rules";
const FORMAT: u8 = 1;

/// What etcd checks. Before 3.6, each first or last alarm of a kind replaces all checks, until the process restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Checks {
    #[default]
    All,
    Permissions,
    NoSpace,
    Corrupt,
}

/// The state that selects etcd's rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EtcdRules(Option<(EtcdRelease, Checks)>);

impl EtcdRules {
    pub(super) fn load(store: &Store) -> Result<Self, Fatal> {
        let all = [Checks::All, Checks::Permissions, Checks::NoSpace, Checks::Corrupt];
        match store.get(Table::Meta, META_ETCD_RULES)?.as_deref() {
            None => Ok(Self(None)),
            Some(&[FORMAT, minor, patch, checks @ 0..4]) => {
                Ok(Self(Some((EtcdRelease { minor, patch }, all[usize::from(checks)]))))
            }
            Some(row) => {
                Err(Fatal::corrupt(format!("the backend's row with etcd's release is damaged: {row:?}")))
            }
        }
    }

    pub(super) fn release(self) -> Option<EtcdRelease> {
        self.0.map(|(release, _)| release)
    }
}

/// Returns whether an operation of a transaction is a read that a compaction can make fail.
pub(crate) fn is_historic_read(op: &RequestOp) -> bool {
    matches!(op, RequestOp::Range(range) if range.revision != 0)
}

/// Adds what a release of etcd checks of a transaction.
fn txn_needs(txn: &TxnRequest, release: EtcdRelease, checks_reads: bool, needs: &mut Vec<Need>) {
    needs
        .extend(txn.compare.iter().map(|it| Need::Read(KeyRange::new(it.key.clone(), it.range_end.clone()))));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) if checks_reads => access::range_needs(range, needs),
            RequestOp::Put(put) if release.checks_puts_in_transactions() => access::put_needs(put, needs),
            RequestOp::Put(put) => needs.push(Need::Write(KeyRange::Single(put.key.clone()))),
            RequestOp::DeleteRange(delete) => access::delete_needs(delete, needs),
            RequestOp::Txn(txn) if release.checks_nested_transactions() => {
                txn_needs(txn, release, true, needs)
            }
            RequestOp::Range(_) | RequestOp::Txn(_) => {}
        }
    }
}

impl Replicated {
    /// Returns the release that this member's proposals name.
    pub(crate) fn etcd_release(&self) -> Option<EtcdRelease> {
        self.etcd_rules.release().or_else(|| EtcdRelease::last_of(self.etcd_version()?))
    }

    /// Returns the rules in force. Reduced checks need their alarm, because release 0.2.0 disarms it without updating the row.
    fn current_etcd_rules(&self) -> (EtcdRelease, Checks) {
        let (release, checks) = self.etcd_rules.0.unwrap_or((EtcdRelease::NEWEST, Checks::All));
        let has_alarm = match checks {
            Checks::All => false,
            Checks::Permissions => self.active_alarms().contains(&true),
            Checks::NoSpace => self.alarms.is_active(AlarmKind::NoSpace),
            Checks::Corrupt => self.alarms.is_active(AlarmKind::Corrupt),
        };
        (release, if has_alarm { checks } else { Checks::All })
    }

    fn active_alarms(&self) -> [bool; 2] {
        [AlarmKind::NoSpace, AlarmKind::Corrupt].map(|kind| self.alarms.is_active(kind))
    }

    fn set_etcd_rules(&mut self, release: EtcdRelease, checks: Checks) {
        if self.etcd_rules.0.replace((release, checks)) != Some((release, checks)) {
            let row = vec![FORMAT, release.minor, release.patch, checks as u8];
            self.write([(Table::Meta, Bytes::from_static(META_ETCD_RULES), Some(row.into()))]);
        }
    }

    /// Selects the rules for a command, authorizes it as etcd does, and removes the reads that must not make it fail.
    pub(super) fn permits_as_etcd(
        &mut self,
        origin: EtcdOrigin,
        caller: &Caller,
        op: &mut Op,
    ) -> Result<Result<(), Error>, Fatal> {
        // A member of etcd publishes its attributes when it starts.
        let has_started = origin.is_proposed_by_etcd && matches!(op, Op::Publish { .. });
        let known = self.etcd_rules.release();
        if let Some(release) =
            origin.release.or(known).filter(|release| has_started || known != Some(*release))
        {
            self.set_etcd_rules(release, Checks::All);
        }
        let (release, checks) = self.current_etcd_rules();
        // If etcd's members may differ, Cairn sides with the member that has told the client the result.
        let checks_reads = origin.is_proposed_by_etcd || !self.etcd_skips_reads();
        if let (Op::Txn(txn), false) = (&mut *op, checks_reads) {
            [&mut txn.success, &mut txn.failure]
                .into_iter()
                .for_each(|ops| ops.retain(|op| !is_historic_read(op)));
        }
        if !self.auth.is_enabled()
            || *caller == Caller::Internal
            || matches!(checks, Checks::NoSpace | Checks::Corrupt)
        {
            return Ok(Ok(()));
        }
        let (user, mut needs) = (caller.identity(), Vec::new());
        match &*op {
            Op::Put(put) => access::put_needs(put, &mut needs),
            Op::DeleteRange(delete) => access::delete_needs(delete, &mut needs),
            Op::Txn(txn) => txn_needs(txn, release, checks_reads, &mut needs),
            Op::LeaseRevoke { id } => {
                // Leases also expire this way. Any other caller is checked once per key.
                let is_root = self.auth.check_root(user.map(|(name, _)| (name, u64::MAX))).is_ok();
                if !(is_root && release.trusts_administrators())
                    && self.store.view().lease_keys(*id, Some(0))?.is_none()
                {
                    needs.push(Need::WriteAttached(*id));
                }
            }
            _ => return self.permits_op(caller, op),
        }
        let is_allowed = match self.auth.access(user) {
            _ if needs.is_empty() => true,
            Ok(access) if access.is_full() => true,
            Ok(_) => {
                self.auth.allows_as_etcd(user.unwrap_or_default().0, &needs, release, &self.store.view())?
            }
            Err(refusal) => return Ok(Err(refusal)),
        };
        Ok(if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) })
    }

    /// Returns the error if etcd refuses a command because of an alarm.
    pub(super) fn alarm_as_etcd(&self, op: &Op) -> Option<Error> {
        let (release, checks) = self.current_etcd_rules();
        let stores_data = match op {
            Op::Txn(txn) if !release.counts_nested_puts() => {
                txn.success.iter().chain(&txn.failure).any(|op| matches!(op, RequestOp::Put(_)))
            }
            _ => op.stores_data(),
        };
        op.refusal(stores_data, |kind| match checks {
            Checks::All => self.alarms.is_active(kind),
            Checks::Permissions => false,
            Checks::NoSpace => kind == AlarmKind::NoSpace,
            Checks::Corrupt => kind == AlarmKind::Corrupt,
        })
    }

    pub(super) fn apply_alarm_as_etcd(
        &mut self,
        op: Op,
        now: Time,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Fatal> {
        let before = self.active_alarms();
        let outcome = self.apply_op(op, now, &mut Vec::new(), effects)?;
        let checks = match (before, self.active_alarms()) {
            ([false, _], [true, _]) => Checks::NoSpace,
            ([_, false], [_, true]) => Checks::Corrupt,
            (_, after) if after == before => return Ok(outcome),
            (_, [false, false]) => Checks::All,
            _ => Checks::Permissions,
        };
        if let Some(release) = self.etcd_rules.release().filter(|release| release.has_exclusive_alarms()) {
            self.set_etcd_rules(release, checks);
        }
        Ok(outcome)
    }
}
