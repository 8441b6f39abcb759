//! Keeps the accounts of the limited prefixes, and refuses the puts that exceed them.
//!
//! **Invariant:** every change of an account is written to its rows at once, so each view has the accounts of its revision.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Store;
use crate::api::{Count, Limits, LimitsChange, PrefixUse, PutRequest, Request, Tenant};
use crate::backend::RowChange;
use crate::backend::overlay::OverlayView;
use crate::error::{Error, Fatal};
use crate::mvcc::account::{Account, Head};
use crate::mvcc::check::version_cost;
use crate::mvcc::view::Change;
use crate::prefix_table::{ByPrefix, Kind, check_insert, owner};
use crate::types::EventKind;

pub(in crate::mvcc) fn load_accounts(tables: &OverlayView) -> Result<ByPrefix<Account>, Fatal> {
    let mut steps = Kind::Steps.load(tables)?;
    let account = |(prefix, head): (Bytes, Head)| {
        let steps = steps.remove(&prefix).unwrap_or_default();
        (prefix, Account { head, steps })
    };
    Ok(Kind::Account.load(tables)?.into_iter().map(account).collect())
}

/// Returns the row of a limited prefix in a store that was built at `revision`. The leader then counts the prefix.
pub fn uncounted_row(prefix: &[u8], number: u64, limits: Limits, revision: i64) -> RowChange {
    Kind::Account.row(prefix, Some(&Account::new(number, limits, revision).head))
}

impl Store {
    /// Returns whether any prefix has limits.
    pub fn has_limits(&self) -> bool {
        !self.accounts.is_empty()
    }

    /// Returns the limited prefixes in order.
    pub fn limited_prefixes(&self) -> impl Iterator<Item = PrefixUse> {
        self.accounts.iter().map(|(prefix, account)| account.describe(prefix))
    }

    /// Returns the limited prefix of a key, with its limits.
    pub fn limits_of(&self, key: &[u8]) -> Option<(&Bytes, Limits)> {
        owner(&self.accounts, key).map(|(prefix, account)| (prefix, account.head.limits))
    }

    /// Returns the limited prefix in which a request begins.
    pub(crate) fn tenant_of(&self, request: &Request) -> Option<Tenant> {
        owner(&self.accounts, request.first_key()?).map(|(_, account)| Tenant(account.head.number))
    }

    /// Returns the numbers of the accounts that await their [`Count`], each with the revision at which it began.
    pub(crate) fn uncounted(&self) -> impl Iterator<Item = (u64, i64)> {
        self.accounts.values().filter_map(|Account { head, .. }| Some((head.number, head.uncounted?)))
    }

    /// Sets or changes the limits of a prefix.
    ///
    /// # Errors
    /// The error for the client.
    pub fn limit(&mut self, prefix: &Bytes, change: LimitsChange) -> Result<(), Error> {
        check_insert(&self.accounts, prefix)?;
        if !self.accounts.contains_key(prefix) {
            let last = self.accounts.values().map(|account| account.head.number).max().unwrap_or(0);
            let account = Account::new(last.saturating_add(1), Limits::default(), self.revision);
            self.accounts.insert(Bytes::copy_from_slice(prefix), account);
        }
        self.change_account(prefix, |account| {
            account.head.limits = change.applied_to(account.head.limits);
            false
        });
        Ok(())
    }

    /// Removes the limits of a prefix.
    ///
    /// # Errors
    /// The error for the client.
    pub fn unlimit(&mut self, prefix: &[u8]) -> Result<(), Error> {
        self.accounts.remove(prefix).ok_or(Error::PrefixNotLimited)?;
        self.set_rows([Kind::Account, Kind::Steps].map(|kind| kind.row(prefix, None::<&()>)));
        Ok(())
    }

    /// Completes an account, unless the count is a repetition or belongs to an earlier account.
    pub fn complete_account(&mut self, count: &Count) {
        let compacted = self.compact_revision;
        if self.accounts.get(&count.prefix).is_some_and(|it| it.head.uncounted == Some(count.revision)) {
            self.change_account(&count.prefix, |account| {
                account.complete(count);
                account.compact(compacted);
                true
            });
        }
    }

    /// Returns the length of the value that a put would write now.
    pub(crate) fn written_len(&self, put: &PutRequest) -> Result<usize, Fatal> {
        let kept = if put.ignore_value { self.index(&put.key)? } else { None };
        Ok(kept.map_or(put.value.len(), |row| row.value_len as usize))
    }

    /// Returns whether the puts together exceed a limit. A deletion in the same transaction makes no room.
    pub(in crate::mvcc) fn exceeds_limit<'a>(
        &self,
        puts: impl Iterator<Item = &'a PutRequest> + Clone,
    ) -> Result<bool, Fatal> {
        let current =
            |key: &[u8]| Ok(self.index(key)?.filter(|row| !row.meta.tombstone).map(|row| row.value_len));
        Ok(self.may_exceed_limit(puts.clone()) && self.exceeds_limit_with(puts, current)?)
    }

    /// Returns false if the puts stay within the limits, whatever their keys hold now. Reads no row.
    pub(crate) fn may_exceed_limit<'a>(
        &self,
        mut puts: impl Iterator<Item = &'a PutRequest> + Clone,
    ) -> bool {
        self.has_limits()
            && (self.exceeds_limit_with(puts.clone(), |_| Ok(None)) != Ok(false)
                || puts.any(|put| put.ignore_value && self.limits_of(&put.key).is_some()))
    }

    /// `current` returns the length of a key's value, if the key exists.
    fn exceeds_limit_with<'a>(
        &self,
        puts: impl Iterator<Item = &'a PutRequest>,
        current: impl Fn(&[u8]) -> Result<Option<u32>, Fatal>,
    ) -> Result<bool, Fatal> {
        let mut added = BTreeMap::<&Bytes, (u64, u64)>::new();
        for put in puts {
            let Some((prefix, account)) = owner(&self.accounts, &put.key) else { continue };
            let (current, (bytes, keys)) = (current(&put.key)?, added.entry(prefix).or_default());
            let value_len = if put.ignore_value { current.unwrap_or(0) as usize } else { put.value.len() };
            *bytes += version_cost(&put.key, value_len);
            *keys += u64::from(current.is_none());
            if account.is_exceeded_by(*bytes, *keys) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Enters the changes of one revision.
    pub(super) fn charge(&mut self, changes: &[Change]) {
        let mut rest = changes;
        while let Some(first) = rest.first() {
            let Some((prefix, _)) = owner(&self.accounts, &first.kv.key) else {
                rest = &rest[1..];
                continue;
            };
            let prefix = prefix.clone();
            let run;
            (run, rest) = rest.split_at(rest.iter().take_while(|it| it.kv.key.starts_with(&prefix)).count());
            self.change_account(&prefix, |account| {
                run.iter().fold(false, |has_closed, change| enter(account, change, changes) | has_closed)
            });
        }
    }

    /// Frees the history that a compaction at `revision` discards.
    pub(super) fn compact_accounts(&mut self, revision: i64) {
        for (prefix, _) in self.accounts.clone().iter().filter(|(_, it)| it.has_history_up_to(revision)) {
            self.change_account(prefix, |account| {
                account.compact(revision);
                true
            });
        }
    }

    /// `change` returns whether it has changed the closed steps.
    fn change_account(&mut self, prefix: &Bytes, change: impl FnOnce(&mut Account) -> bool) {
        crate::work::add(10);
        let account = self.accounts.get_mut(prefix).expect("the prefix has an account");
        let with_steps = change(account);
        let rows = account.rows(prefix, with_steps);
        self.set_rows(rows);
    }

    fn set_rows(&mut self, rows: impl IntoIterator<Item = RowChange>) {
        rows.into_iter().for_each(|(table, key, value)| self.set(table, key, value));
    }
}

/// Enters one of a revision's `changes`. Returns whether that has closed a step.
fn enter(account: &mut Account, change: &Change, changes: &[Change]) -> bool {
    let (key, main) = (&change.kv.key, change.revision.main);
    let mut history = 0;
    if let Some((prev, prev_len)) = change.prev.zip(change.prev_len) {
        // A transaction may change a key twice.
        let own = changes.get(prev.sub as usize).filter(|_| prev.main == main);
        history = version_cost(key, own.map_or(prev_len as usize, |own| own.kv.value.len()));
        account.add_live(-1, history);
    }
    match change.kind {
        EventKind::Put => account.add_live(1, version_cost(key, change.kv.value.len())),
        EventKind::Delete => history += version_cost(key, 0),
    }
    history > 0 && account.add_history(main, history)
}
