//! Reconstructs the store at every revision from the list of changes, so that replies can be compared with
//! it.
//!
//! Versions and create revisions are derived here, so a reply's metadata is checked too. Compaction is
//! ignored.
//!
//! **Invariant:** changes are added in revision order, starting with the first revision.

use std::collections::BTreeMap;

use crate::history::{Action, Body, Change, Compare, Keys, Kv, Relation, Target, Violation};

/// Every version of every key.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    keys: BTreeMap<String, Vec<(i64, Option<Kv>)>>,
    /// The changes, in order.
    changes: Vec<Change>,
}

impl Replay {
    /// Replays a list of changes.
    ///
    /// # Errors
    /// The changes are not in revision order.
    pub fn new(changes: &[Change]) -> Result<Self, Violation> {
        let mut replay = Self::default();
        for change in changes {
            replay.push(change.clone())?;
        }
        Ok(replay)
    }

    /// Adds the next change.
    ///
    /// # Errors
    /// The change is older than the previous change.
    pub fn push(&mut self, change: Change) -> Result<(), Violation> {
        if let Some(last) = self.changes.last()
            && change.revision < last.revision
        {
            let what = format!("changes out of order: {last:?} before {change:?}");
            return Err(Violation::new("order of changes", what, &[]));
        }
        let versions = self.keys.entry(change.key.clone()).or_default();
        let before = versions.last().and_then(|(_, kv)| kv.as_ref());
        let kv = after(before, &change);
        versions.push((change.revision, kv));
        self.changes.push(change);
        Ok(())
    }

    /// Returns the revision of the last change, or 1 for an empty store.
    pub fn revision(&self) -> i64 {
        self.changes.last().map_or(1, |change| change.revision)
    }

    /// Returns all changes.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Returns the changes with a revision from `after + 1` to `to`.
    pub fn between(&self, after: i64, to: i64) -> &[Change] {
        let first = self.changes.partition_point(|change| change.revision <= after);
        let end = self.changes.partition_point(|change| change.revision <= to);
        &self.changes[first.min(end)..end]
    }

    /// Returns a key's state at a revision.
    pub fn at(&self, key: &str, revision: i64) -> Option<&Kv> {
        let versions = self.keys.get(key)?;
        let seen = versions.partition_point(|(at, _)| *at <= revision);
        versions[seen.checked_sub(1)?].1.as_ref()
    }

    /// Returns a key's state directly after one of [`Replay::changes`]. The same transaction may change the key again.
    pub(crate) fn result_of(&self, change: &Change) -> Option<Kv> {
        let mut kv = self.at(&change.key, change.revision - 1).cloned();
        for other in
            self.between(change.revision - 1, change.revision).iter().filter(|other| other.key == change.key)
        {
            kv = after(kv.as_ref(), other);
            if std::ptr::eq(other, change) {
                break;
            }
        }
        kv
    }

    /// Returns the keys of a set that exist at a revision, in order.
    pub fn range(&self, keys: &Keys, revision: i64) -> Vec<Kv> {
        match keys {
            Keys::One(key) => self.at(key, revision).cloned().into_iter().collect(),
            Keys::Span(start, _) | Keys::From(start) => {
                let from = self.keys.range(start.clone()..);
                let inside = from.map(|(key, _)| key).take_while(|key| keys.contains(key));
                inside.filter_map(|key| self.at(key, revision).cloned()).collect()
            }
        }
    }

    /// Returns the response and the changes that an action produces if it runs directly after `revision`.
    /// An action that must fail there has no changes and the response [`Body::Other`].
    pub fn evaluate(&self, action: &Action, revision: i64) -> (Body, Vec<Change>) {
        let mut scratch = Scratch { replay: self, revision, own: BTreeMap::new(), changes: Vec::new() };
        match scratch.act(action) {
            Some(body) => (body, scratch.changes),
            None => (Body::Other, Vec::new()),
        }
    }
}

fn after(before: Option<&Kv>, change: &Change) -> Option<Kv> {
    let value = change.value.clone()?;
    Some(Kv {
        key: change.key.clone(),
        value,
        create_revision: before.map_or(change.revision, |kv| kv.create_revision),
        mod_revision: change.revision,
        version: before.map_or(1, |kv| kv.version + 1),
        lease: change.lease,
    })
}

/// The state at a revision, overlaid with the changes of one action.
struct Scratch<'a> {
    replay: &'a Replay,
    revision: i64,
    own: BTreeMap<String, Option<Kv>>,
    changes: Vec<Change>,
}

impl Scratch<'_> {
    fn find(&self, key: &str) -> Option<Kv> {
        match self.own.get(key) {
            Some(kv) => kv.clone(),
            None => self.replay.at(key, self.revision).cloned(),
        }
    }

    fn range(&self, keys: &Keys) -> Vec<Kv> {
        let mut found: BTreeMap<String, Kv> =
            self.replay.range(keys, self.revision).into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        for (key, kv) in self.own.iter().filter(|(key, _)| keys.contains(key)) {
            match kv {
                Some(kv) => found.insert(key.clone(), kv.clone()),
                None => found.remove(key),
            };
        }
        found.into_values().collect()
    }

    fn change(&mut self, key: &str, value: Option<&str>, lease: i64) {
        let change = Change {
            revision: self.revision + 1,
            key: key.to_owned(),
            value: value.map(str::to_owned),
            lease,
        };
        let kv = after(self.find(key).as_ref(), &change);
        self.own.insert(key.to_owned(), kv);
        self.changes.push(change);
    }

    fn delete(&mut self, gone: &[Kv]) {
        for kv in gone {
            self.change(&kv.key, None, 0);
        }
    }

    /// Returns `None` if the action fails.
    fn act(&mut self, action: &Action) -> Option<Body> {
        let body = match action {
            Action::Put { key, value, lease, prev_kv } => {
                let prev = self.find(key).filter(|_| *prev_kv);
                self.change(key, Some(value), *lease);
                Body::Put { prev }
            }
            Action::Amend { key, value, lease, prev_kv } => {
                let prev = self.find(key)?;
                self.change(key, Some(value.as_ref().unwrap_or(&prev.value)), lease.unwrap_or(prev.lease));
                Body::Put { prev: prev_kv.then_some(prev) }
            }
            Action::Delete { keys, prev_kv } => {
                let gone = self.range(keys);
                self.delete(&gone);
                let deleted = gone.len() as i64;
                Body::Delete { deleted, prev: if *prev_kv { gone } else { Vec::new() } }
            }
            Action::Range { keys, revision, limit, count_only, keys_only, arrangement, .. } => {
                if *revision > self.revision {
                    return None;
                }
                let mut kvs =
                    if *revision > 0 { self.replay.range(keys, *revision) } else { self.range(keys) };
                let count = kvs.len() as i64;
                arrangement.apply(&mut kvs);
                let more = *limit > 0 && kvs.len() as i64 > *limit && !count_only;
                if more {
                    kvs.truncate(usize::try_from(*limit).unwrap_or(usize::MAX));
                }
                if *count_only {
                    kvs.clear();
                }
                if *keys_only {
                    kvs.iter_mut().for_each(|kv| kv.value = String::new());
                }
                Body::Range { kvs, count, more }
            }
            Action::Txn { compare, success, failure } => {
                let succeeded = compare.iter().all(|compare| self.holds(compare));
                let branch = if succeeded { success } else { failure };
                let bodies = branch.iter().map(|action| self.act(action)).collect::<Option<_>>()?;
                Body::Txn { succeeded, bodies }
            }
            Action::Revoke { id } => {
                let attached: Vec<Kv> = self.range(&Keys::From(String::new()));
                let attached: Vec<Kv> = attached.into_iter().filter(|kv| kv.lease == *id).collect();
                self.delete(&attached);
                Body::Other
            }
            Action::Compact { .. } => Body::Compact,
            Action::Grant { .. } | Action::KeepAlive { .. } | Action::HashKv | Action::Other { .. } => {
                Body::Other
            }
        };
        Some(body)
    }

    /// Every comparison sees the state before the action, also in a nested transaction.
    fn holds(&self, compare: &Compare) -> bool {
        let keys = compare.range.clone().unwrap_or_else(|| Keys::One(compare.key.clone()));
        let found = self.replay.range(&keys, self.revision);
        if found.is_empty() {
            return meets(None, compare);
        }
        found.iter().all(|kv| meets(Some(kv), compare))
    }
}

/// Returns whether a key, which may be missing, meets a condition.
pub(crate) fn meets(kv: Option<&Kv>, compare: &Compare) -> bool {
    if kv.is_none() && matches!(compare.target, Target::Value(_)) {
        return false;
    }
    let missing = Kv::default();
    let kv = kv.unwrap_or(&missing);
    let order = match &compare.target {
        Target::Version(version) => kv.version.cmp(version),
        Target::Create(revision) => kv.create_revision.cmp(revision),
        Target::Mod(revision) => kv.mod_revision.cmp(revision),
        Target::Value(value) => kv.value.cmp(value),
        Target::Lease(lease) => kv.lease.cmp(lease),
    };
    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(revision: i64, key: &str, value: &str) -> Change {
        Change { revision, key: key.to_owned(), value: Some(value.to_owned()), lease: 0 }
    }

    #[test]
    fn versions_and_create_revisions_are_derived() {
        let gone = Change { value: None, ..put(4, "a", "") };
        let replay = Replay::new(&[put(2, "a", "1"), put(3, "a", "2"), gone, put(5, "a", "3")]).unwrap();
        let at =
            |revision| replay.at("a", revision).map(|kv| (kv.create_revision, kv.version, &kv.value[..]));
        assert_eq!([at(1), at(2), at(3), at(4)], [None, Some((2, 1, "1")), Some((2, 2, "2")), None]);
        assert_eq!(at(9), Some((5, 1, "3")));
        assert_eq!(replay.between(2, 4).len(), 2);
    }

    #[test]
    fn a_transaction_sees_its_own_writes() {
        let replay = Replay::new(&[put(2, "a", "1")]).unwrap();
        let all = Action::Range {
            keys: Keys::From(String::new()),
            revision: 0,
            limit: 0,
            serializable: false,
            count_only: false,
            keys_only: false,
            arrangement: Default::default(),
        };
        let one = Action::Put { key: "b".to_owned(), value: "2".to_owned(), lease: 0, prev_kv: false };
        let delete = Action::Delete { keys: Keys::One("a".to_owned()), prev_kv: true };
        let txn = Action::Txn { compare: Vec::new(), success: vec![one, delete, all], failure: Vec::new() };
        let (body, changes) = replay.evaluate(&txn, 2);
        let Body::Txn { succeeded: true, bodies } = body else { panic!("{body:?}") };
        let Body::Range { kvs, count: 1, more: false } = &bodies[2] else { panic!("{bodies:?}") };
        assert_eq!((&kvs[0].key[..], kvs[0].create_revision), ("b", 3));
        assert_eq!(changes, [put(3, "b", "2"), Change { value: None, ..put(3, "a", "") }]);
    }

    #[test]
    fn a_nested_comparison_sees_every_key_of_its_range_before_the_transaction() {
        let replay = Replay::new(&[put(2, "a", "1"), put(3, "b", "2")]).unwrap();
        let nested_result = |below| {
            let range = Some(Keys::From("a".to_owned()));
            let compare =
                Compare { key: "a".to_owned(), range, relation: Relation::Less, target: Target::Mod(below) };
            let nested = Action::Txn { compare: vec![compare], success: Vec::new(), failure: Vec::new() };
            let amend = Action::Amend { key: "a".to_owned(), value: None, lease: Some(0), prev_kv: false };
            let txn = Action::Txn { compare: Vec::new(), success: vec![amend, nested], failure: Vec::new() };
            let (Body::Txn { bodies, .. }, changes) = replay.evaluate(&txn, 3) else { panic!("{txn:?}") };
            assert_eq!(changes, [put(4, "a", "1")]);
            matches!(bodies[1], Body::Txn { succeeded: true, .. })
        };
        assert!(nested_result(4) && !nested_result(3));
    }

    #[test]
    fn changes_out_of_order_are_rejected() {
        assert_eq!(Replay::new(&[put(3, "a", "1"), put(2, "a", "2")]).unwrap_err().rule, "order of changes");
    }
}
