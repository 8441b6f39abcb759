//! Queries for the key browser that a range request cannot serve well: the keys under a prefix in groups, and
//! the history of one key.
//!
//! Both are paginated, and each page visits a bounded number of rows, whatever the store's size. The caller
//! must check permissions. Compacted revisions are never returned.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::view::{RowBudget, StoreView};
use crate::error::Fatal;
use crate::types::{KeyRange, LeaseId, Revision};

/// A request for a page of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsRequest {
    /// The prefix of the keys to list.
    pub prefix: Bytes,
    /// The delimiter that ends a group's name. If it is empty, every key is listed separately.
    pub delimiter: Bytes,
    /// The first key of this page.
    pub from: Bytes,
    /// The maximum number of groups to return.
    pub groups_max: usize,
    /// The maximum number of keys to visit.
    pub rows_max: usize,
}

/// A single key, or all keys that share a prefix up to the next delimiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The key, or the shared prefix including the delimiter.
    pub name: Bytes,
    /// The revision of a single key's last change; `None` for a group.
    pub modified: Option<i64>,
    /// The number of keys.
    pub keys: u64,
    /// The total size of the keys and their values.
    pub bytes: u64,
    /// Whether all keys of the group were counted.
    pub complete: bool,
}

/// A page of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    /// The groups in key order.
    pub groups: Vec<Group>,
    /// The first key of the next page, if there is one.
    pub next: Option<Bytes>,
}

/// One change in a key's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The revision.
    pub revision: Revision,
    /// The key's version; 0 for a deletion.
    pub version: i64,
    /// The value's length; 0 for a deletion.
    pub bytes: u64,
    /// The key's lease at that revision.
    pub lease: LeaseId,
    /// Whether the key was deleted.
    pub deleted: bool,
}

/// Returns the end of the group name in `key`. A delimiter directly after the prefix belongs to the name that
/// follows it, so `/a/b` is in the group `/a/`.
fn group_end(key: &[u8], prefix: usize, delimiter: &[u8]) -> Option<usize> {
    if delimiter.is_empty() {
        return None;
    }
    let rest = key.get(prefix + 1..)?;
    let at = rest.windows(delimiter.len()).position(|window| window == delimiter)?;
    Some(prefix + 1 + at + delimiter.len())
}

/// Returns the first key after all keys with `prefix`, or `None` if there is no such key.
fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

impl StoreView {
    /// Returns a page of groups of the live keys under a prefix.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn groups(&self, request: &GroupsRequest) -> Result<Groups, Fatal> {
        // The empty key is a bump marker, which clients do not see.
        let start = request.from.clone().max(request.prefix.clone()).max(Bytes::from_static(&[0]));
        let range = match after_prefix(&request.prefix) {
            Some(end) => KeyRange::HalfOpen(start, end),
            None => KeyRange::From(start),
        };
        let (mut found, mut seen) = (Groups::default(), 0);
        self.visit(&range, i64::MAX, None, |key, version| {
            let bytes = key.len() as u64 + u64::from(version.value_len);
            if let Some(last) = found.groups.last_mut()
                && last.modified.is_none()
                && key.starts_with(&last.name)
            {
                if seen >= request.rows_max {
                    last.complete = false;
                    found.next = after_prefix(&last.name);
                    return Ok(ControlFlow::Break(()));
                }
                last.keys += 1;
                last.bytes += bytes;
            } else {
                if seen >= request.rows_max || found.groups.len() >= request.groups_max {
                    found.next = Some(Bytes::copy_from_slice(key));
                    return Ok(ControlFlow::Break(()));
                }
                let end = group_end(key, request.prefix.len(), &request.delimiter);
                found.groups.push(Group {
                    name: Bytes::copy_from_slice(&key[..end.unwrap_or(key.len())]),
                    modified: end.is_none().then_some(version.at.main),
                    keys: 1,
                    bytes,
                    complete: true,
                });
            }
            seen += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Returns a page of a key's changes, newest first and starting at `from`, and the start of the next
    /// page.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn key_changes(
        &self,
        key: &[u8],
        from: Option<Revision>,
        changes_max: usize,
    ) -> Result<(Vec<KeyChange>, Option<Revision>), Fatal> {
        let Some(row) = self.index(key)? else { return Ok((Vec::new(), None)) };
        let mut next = match from {
            // At or below the compact revision, only the key's newest change is readable.
            Some(from) if from.main <= self.compact_revision() => {
                let oldest = self.change_at(row, self.compact_revision(), &mut RowBudget::new(None))?;
                oldest.map(|version| version.at).filter(|at| *at == from)
            }
            Some(from) => Some(from),
            None => Some(row.latest),
        };
        let mut changes = Vec::new();
        while let Some(revision) = next {
            if changes.len() >= changes_max {
                return Ok((changes, next));
            }
            // A missing row was compacted. `from` comes from the client and may point to another key.
            let Some(record) = self.record(revision)?.filter(|record| record.key == key) else { break };
            let hidden = revision.main < self.compact_revision();
            if hidden && record.meta.tombstone {
                break;
            }
            changes.push(KeyChange {
                revision,
                version: record.meta.version,
                bytes: record.value.len() as u64,
                lease: record.meta.lease,
                deleted: record.meta.tombstone,
            });
            // The version at the compact revision is the oldest readable version.
            next = record.meta.prev.filter(|_| revision.main > self.compact_revision());
        }
        Ok((changes, None))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{DeleteRangeRequest, PutRequest};
    use crate::backend::mem::MemBackend;
    use crate::mvcc::Store;

    fn store(keys: &[&str]) -> Store {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        for key in keys {
            put(&mut store, key, "12345");
        }
        store
    }

    fn put(store: &mut Store, key: &str, value: &str) {
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
        store.put(&PutRequest { key, value, ..PutRequest::default() }, &|_| true).unwrap();
    }

    fn delete(store: &mut Store, key: &str) {
        let key = Bytes::copy_from_slice(key.as_bytes());
        store.delete_range(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).unwrap();
    }

    /// Formats the groups of all pages as `name keys bytes`, with a `?` after incomplete groups.
    fn groups(store: &Store, prefix: &str, delimiter: &str, groups_max: usize, rows_max: usize) -> String {
        let mut request = GroupsRequest {
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            delimiter: Bytes::copy_from_slice(delimiter.as_bytes()),
            from: Bytes::new(),
            groups_max,
            rows_max,
        };
        let mut text = Vec::new();
        loop {
            let page = store.view().groups(&request).unwrap();
            assert!(page.groups.len() <= groups_max);
            text.extend(page.groups.iter().map(|group| {
                let name = String::from_utf8_lossy(&group.name);
                format!("{name} {} {}{}", group.keys, group.bytes, if group.complete { "" } else { "?" })
            }));
            match page.next {
                Some(next) => request.from = next,
                None => return text.join(", "),
            }
        }
    }

    #[test]
    fn keys_are_grouped_up_to_the_next_delimiter() {
        let store = store(&["/a/1", "/a/2", "/a/b/3", "/b", "/b/", "a", "a//x", "a/x", "b"]);
        assert_eq!(groups(&store, "", "/", 100, 100), "/a/ 3 29, /b 1 7, /b/ 1 8, a 1 6, a/ 2 17, b 1 6");
        assert_eq!(groups(&store, "", "/", 1, 100), groups(&store, "", "/", 100, 100), "in pages");
        assert_eq!(groups(&store, "/a/", "/", 100, 100), "/a/1 1 9, /a/2 1 9, /a/b/ 1 11");
        assert_eq!(groups(&store, "a", "", 100, 100), "a 1 6, a//x 1 9, a/x 1 8");
        assert_eq!(groups(&store, "zz", "/", 100, 100), "");
    }

    #[test]
    fn a_large_group_is_left_unfinished_and_skipped() {
        let store = store(&["a/1", "a/2", "a/3", "a/4", "b/1", "c"]);
        assert_eq!(groups(&store, "", "/", 100, 3), "a/ 3 24?, b/ 1 8, c 1 6");
    }

    #[test]
    fn the_end_of_a_prefix_may_be_the_end_of_all_keys() {
        assert_eq!(after_prefix(b"a\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(after_prefix(b"\xff\xff"), None);
        assert_eq!(after_prefix(b""), None);
    }

    /// Formats a key's changes as `revision.version`, with a `-` before a deletion.
    fn changes(store: &Store, key: &str, changes_max: usize) -> String {
        let (mut text, mut from) = (Vec::new(), None);
        loop {
            let (page, next) = store.view().key_changes(key.as_bytes(), from, changes_max).unwrap();
            text.extend(page.iter().map(|change| {
                let sign = if change.deleted { "-" } else { "" };
                format!("{sign}{}.{}", change.revision.main, change.version)
            }));
            match next {
                Some(_) => from = next,
                None => return text.join(" "),
            }
        }
    }

    #[test]
    fn key_history_goes_back_to_the_compact_revision() {
        let mut store = store(&["k", "other", "k"]);
        delete(&mut store, "k");
        put(&mut store, "k", "new");
        put(&mut store, "k", "newer");
        for page in [1, 2, 100] {
            assert_eq!(changes(&store, "k", page), "7.2 6.1 -5.0 4.2 2.1");
        }
        assert_eq!(changes(&store, "other", 9), "3.1");
        assert_eq!(changes(&store, "none", 9), "");
        for (compact, left) in
            [(3, "7.2 6.1 -5.0 4.2 2.1"), (4, "7.2 6.1 -5.0 4.2"), (6, "7.2 6.1"), (7, "7.2")]
        {
            store.compact(compact).unwrap().unwrap();
            assert_eq!(changes(&store, "k", 9), left, "compacted at {compact}");
        }
        let view = store.view();
        for from in [7, 3, 2] {
            let other = view.key_changes(b"other", Some(Revision::new(from, 0)), 9).unwrap();
            assert_eq!(other.0.len(), usize::from(from == 3), "from {from}");
        }
        assert_eq!(
            view.key_changes(b"k", Some(Revision::new(6, 0)), 9).unwrap(),
            (vec![], None),
            "compacted"
        );
    }
}
