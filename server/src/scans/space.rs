//! Measures the space by prefix: one pass over all stored versions, and one over the current keys. The history is the
//! difference.
//!
//! Invariant: memory does not depend on the store's size. With too many prefixes, the smaller ones join their parents or a
//! row for the rest, and only the total stays exact.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_core::backend::Table;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{GroupsRequest, StoreView};
use cairn_usage::{Kind, Subject, Vote, prefix};

const PREFIXES_MAX: usize = 2048;
/// The number of rows between two pauses, and in a page of current keys.
const STEP_ROWS: usize = 64;

/// The result of a scan.
pub(crate) struct Space {
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) total: Sizes,
    /// Encoded subjects with their sizes, largest first.
    pub(crate) rows: Vec<(Vec<u8>, Sizes)>,
    /// Whether every prefix has kept its own row.
    pub(crate) is_exact: bool,
}

/// The sizes of keys and values, without the overhead of the database.
#[derive(Default)]
pub(crate) struct Sizes {
    /// All versions, including the current ones and deletions.
    pub(crate) stored_bytes: u64,
    pub(crate) versions: u64,
    pub(crate) live_bytes: u64,
    pub(crate) keys: u64,
    pub(crate) largest_key: Vote<Vec<u8>>,
}

/// Measures the keys under `base` by their next segment, or all keys by their prefix if `base` is empty. The result is
/// incomplete once `is_cancelled` returns true.
pub(crate) fn measure(
    view: &StoreView,
    base: &[u8],
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Space, Fatal> {
    let base = resolve(view, base)?;
    let mut visited = 0_usize;
    let mut step = || {
        visited += 1;
        if !visited.is_multiple_of(STEP_ROWS) {
            return ControlFlow::Continue(());
        }
        cairn_platform::background::pause();
        if is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let mut tally = Tally { base, ..Tally::default() };
    view.scan_lengths(|_, _, kv, value_len| {
        // The empty key marks a raised revision.
        if !kv.key.is_empty() && kv.key.starts_with(base) {
            tally.add_version(kv.key, (kv.key.len() + value_len) as u64);
        }
        step()
    })?;

    let prefix = Bytes::copy_from_slice(base);
    let mut page =
        GroupsRequest { prefix, groups_max: STEP_ROWS, rows_max: STEP_ROWS, ..GroupsRequest::default() };
    while !is_cancelled() {
        let found = view.groups(&page)?;
        for key in &found.groups {
            tally.add_live(&key.name, key.bytes);
        }
        let Some(next) = found.next else { break };
        page.from = next;
        cairn_platform::background::pause();
    }

    let mut v2_bytes = 0;
    if base.is_empty() {
        view.tables().scan(Table::V2, Bound::Unbounded, Bound::Unbounded, |key, row| {
            v2_bytes += (key.len() + row.len()) as u64;
            Ok(step())
        })?;
    }
    let is_exact = !tally.has_joined;
    let rows = tally.into_rows(v2_bytes);
    let mut total = Sizes::default();
    rows.iter().for_each(|(_, sizes)| total.add(sizes));
    Ok(Space { revision: view.revision(), compact_revision: view.compact_revision(), total, rows, is_exact })
}

/// Removes the star of a row's name that the user has copied, unless a key has that star.
fn resolve<'a>(view: &StoreView, base: &'a [u8]) -> Result<&'a [u8], Fatal> {
    let Some(shorter) = base.strip_suffix(b"*") else { return Ok(base) };
    let prefix = Bytes::copy_from_slice(base);
    let found = view.groups(&GroupsRequest {
        prefix,
        groups_max: 1,
        rows_max: STEP_ROWS,
        ..GroupsRequest::default()
    })?;
    Ok(if found.groups.is_empty() { shorter } else { base })
}

#[derive(Default)]
struct Tally<'a> {
    base: &'a [u8],
    prefixes: BTreeMap<Vec<u8>, Sizes>,
    rest: Sizes,
    has_joined: bool,
}

impl Tally<'_> {
    fn add_version(&mut self, key: &[u8], bytes: u64) {
        let prefix = self.prefix(key);
        if !self.prefixes.contains_key(prefix) {
            if self.prefixes.len() >= PREFIXES_MAX {
                self.join_smaller_prefixes();
            }
            self.prefixes.entry(prefix.to_vec()).or_default();
        }
        let sizes = self.prefixes.get_mut(prefix).expect("the prefix was just added");
        sizes.stored_bytes += bytes;
        sizes.versions += 1;
        sizes.largest_key.add(Subject::of_range(key, &[]).bytes, bytes);
    }

    /// Adds a current key to the row that has its version. A prefix that lost its row for a time lacks some versions.
    fn add_live(&mut self, key: &[u8], bytes: u64) {
        let prefix = self.prefix(key);
        let has_room = |name: &&[u8]| {
            self.prefixes.get(*name).is_some_and(|sizes| sizes.live_bytes + bytes <= sizes.stored_bytes)
        };
        let name = Some(prefix).filter(has_room).or_else(|| self.parent(prefix).filter(has_room));
        let sizes = name.and_then(|name| self.prefixes.get_mut(name)).unwrap_or(&mut self.rest);
        sizes.live_bytes += bytes;
        sizes.keys += 1;
    }

    fn prefix<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.base.is_empty() {
            return prefix::of(key);
        }
        let end = prefix::segment_end(key, self.base.len()).unwrap_or(key.len());
        Subject::new(Kind::Prefix, &key[..end]).bytes
    }

    fn parent<'k>(&self, prefix: &'k [u8]) -> Option<&'k [u8]> {
        prefix::parent(prefix).filter(|_| self.base.is_empty())
    }

    /// Frees half of the rows. Parents compete for a row with the sum of their children.
    fn join_smaller_prefixes(&mut self) {
        self.has_joined = true;
        for (name, sizes) in self.keep_largest(PREFIXES_MAX / 4) {
            let parent = self.parent(&name).unwrap_or(&name).to_vec();
            self.prefixes.entry(parent).or_default().add(&sizes);
        }
        for (_, sizes) in self.keep_largest(PREFIXES_MAX / 2) {
            self.rest.add(&sizes);
        }
    }

    /// Returns the removed rows.
    fn keep_largest(&mut self, count: usize) -> Vec<(Vec<u8>, Sizes)> {
        let mut rows: Vec<_> = std::mem::take(&mut self.prefixes).into_iter().collect();
        rows.sort_by_key(|(_, sizes)| Reverse(sizes.stored_bytes));
        let removed = rows.split_off(count.min(rows.len()));
        self.prefixes = rows.into_iter().collect();
        removed
    }

    fn into_rows(self, v2_bytes: u64) -> Vec<(Vec<u8>, Sizes)> {
        let named = |(name, sizes): (Vec<u8>, Sizes)| {
            let is_key = !self.base.is_empty() && prefix::segment_end(&name, self.base.len()).is_none();
            (Subject::new(if is_key { Kind::Key } else { Kind::Prefix }, &name).encode(), sizes)
        };
        let mut rows: Vec<_> = self.prefixes.into_iter().map(named).collect();
        let v2 = Sizes { stored_bytes: v2_bytes, live_bytes: v2_bytes, ..Sizes::default() };
        for (label, sizes) in [("smaller prefixes", self.rest), ("v2 store", v2)] {
            if sizes.stored_bytes + sizes.live_bytes > 0 {
                rows.push((Subject::new(Kind::Label, label.as_bytes()).encode(), sizes));
            }
        }
        rows.sort_by_key(|(_, sizes)| Reverse(sizes.stored_bytes));
        rows
    }
}

impl Sizes {
    fn add(&mut self, other: &Self) {
        self.stored_bytes += other.stored_bytes;
        self.versions += other.versions;
        self.live_bytes += other.live_bytes;
        self.keys += other.keys;
        self.largest_key.add(&other.largest_key.leader, other.largest_key.lead);
    }
}
