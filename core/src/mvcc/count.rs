//! Counts what the prefixes had when they got their first limits. One member does that, on another thread.
//!
//! **Invariant:** a count does not depend on the view that it is taken from, except for the history that is compacted in any case.

use std::ops::{Bound, ControlFlow};

use super::StoreView;
use super::account::Account;
use super::check::version_cost;
use super::record::{RecordRef, corrupt};
use super::store::load_accounts;
use crate::api::{Count, PrefixUse};
use crate::backend::Table;
use crate::error::Fatal;
use crate::prefix_table::ByPrefix;
use crate::types::{KeyRange, Revision};

impl StoreView {
    /// Returns the limited prefixes in order.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn limited_prefixes(&self) -> Result<Vec<PrefixUse>, Fatal> {
        Ok(load_accounts(&self.rows)?.iter().map(|(prefix, account)| account.describe(prefix)).collect())
    }

    /// Returns the counts that the accounts await. Reads their keys, and the history since the last compaction.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn count_prefixes(&self) -> Result<Vec<Count>, Fatal> {
        let (accounts, mut found) = (load_accounts(&self.rows)?, ByPrefix::new());
        for (prefix, account) in &accounts {
            let Some(revision) = account.head.uncounted else { continue };
            let mut sum = Account::new(0, account.head.limits, revision);
            self.visit(&KeyRange::of_prefix(prefix), i64::MAX, None, |key, version| {
                sum.add_live(1, version_cost(key, version.value_len as usize));
                Ok(ControlFlow::Continue(()))
            })?;
            found.insert(prefix.clone(), sum);
        }
        self.add_earlier_history(&mut found)?;
        let count = |(prefix, sum): (_, Account)| {
            // The account has entered the later changes itself.
            let later = accounts[&prefix].head;
            Count {
                revision: sum.head.uncounted.unwrap_or_default(),
                keys: sum.head.keys.saturating_sub(later.keys),
                live_bytes: sum.head.live_bytes.saturating_sub(later.live_bytes),
                history: sum.history(),
                prefix,
            }
        };
        Ok(found.into_iter().map(count).collect())
    }

    fn add_earlier_history(&self, found: &mut ByPrefix<Account>) -> Result<(), Fatal> {
        let first = self.compact_revision.max(0) + 1;
        let last = found.values().filter_map(|sum| sum.head.uncounted).max();
        let Some(last) = last.filter(|last| first <= *last) else { return Ok(()) };
        let (start, end) = (Revision::new(first, 0).to_bytes(), Revision::new(last, i64::MAX).to_bytes());
        self.rows.scan(Table::History, Bound::Included(&start), Bound::Included(&end), |at, row| {
            let revision = Revision::from_bytes(at)
                .ok_or_else(|| corrupt(Table::History, at, "the key is not a revision"))?;
            let RecordRef { key, meta, .. } = RecordRef::decode(at, row)?;
            if let Some((prefix, sum)) = found.get_prev_mut(key)
                && key.starts_with(prefix)
                && Some(revision.main) <= sum.head.uncounted
                && let Some(prev) = meta.prev_live()
            {
                // An imported history may lack the replaced version.
                let replaced = self.record(prev)?.map_or(0, |record| version_cost(key, record.value.len()));
                sum.add_history(
                    revision.main,
                    replaced + if meta.tombstone { version_cost(key, 0) } else { 0 },
                );
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}
