//! Tracks how each key of a replay may differ from the original, and words the findings about keys.
//!
//! A *doubt* makes the outcome of a comparison unknown. A *finding* names a key. After a gap in the log every key is
//! doubtful, but only the keys that intact entries use can be named.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::backend::tree::Gap;
use cairn_core::mvcc::KeyLoss;
use cairn_core::types::{Index, KeyRange, KeyValue};

/// The parts of a key that may differ from the original.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Doubt {
    pub(super) value: bool,
    /// Which write was the key's last, and with it the key's existence, its lease and its modification revision.
    pub(super) latest: bool,
    /// The creation revision and the version.
    pub(super) creation: bool,
}

impl Doubt {
    const ALL: Self = Self { value: true, latest: true, creation: true };
}

/// What the comparisons so far suggest about one of a key's original revisions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Belief {
    /// All lower revisions are outdated.
    pub(super) floor: i64,
    /// Whether the key is taken to have the revision `floor`.
    pub(super) is_assumed: bool,
}

impl Belief {
    fn outdate(&mut self, floor: i64) {
        self.floor = floor.max(self.floor + i64::from(self.is_assumed));
        self.is_assumed = false;
    }
}

/// Why the replay names a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// The replay has applied this entry's write, which may have failed.
    Applied(Index),
    /// The replay has not applied this entry's write, which may have succeeded.
    Skipped(Index),
    /// A comparison requires this revision, and no readable write can have it.
    Unseen(i64),
}

/// A key that the replay has compared or written.
#[derive(Debug, Default)]
pub(super) struct Key {
    pub(super) doubt: Doubt,
    pub(super) modified: Belief,
    pub(super) created: Belief,
    /// The number of puts that the key is taken to have missed.
    pub(super) missed_puts: i64,
    /// The modification revisions that the replay has replaced, in ascending order.
    pub(super) replaced: Vec<i64>,
    pub(super) cause: Option<Cause>,
}

impl Key {
    /// Drops the assumptions about a key that a deletion has ended.
    pub(super) fn outdate_creation(&mut self, floor: i64) {
        self.modified.outdate(floor);
        self.created.outdate(floor);
        self.missed_puts = 0;
    }
}

/// The effect of a request on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put,
    PutWithoutValue,
    Delete,
}

/// The doubts and findings about all keys.
#[derive(Debug, Default)]
pub(super) struct Keys {
    tracked: BTreeMap<Bytes, Key>,
    /// The losses of the database that no later write has made up for.
    losses: BTreeMap<Bytes, Vec<KeyLoss>>,
    /// The ranges in which the database may have lost whole keys.
    unknown: Vec<Gap>,
    /// Whether the database may be at another position than the replay assumes.
    is_misplaced: bool,
    has_gap: bool,
    has_unknown_write: bool,
}

impl Keys {
    pub(super) fn new(losses: Vec<KeyLoss>, is_misplaced: bool) -> Self {
        let mut keys = Self { is_misplaced, ..Self::default() };
        for loss in losses {
            match &loss {
                KeyLoss::Missing { key, .. }
                | KeyLoss::Outdated { key, .. }
                | KeyLoss::Doubtful { key, .. }
                | KeyLoss::Unverified { key }
                | KeyLoss::Logged { key } => keys.losses.entry(key.clone()).or_default().push(loss),
                KeyLoss::Unknown(gap) => keys.unknown.push(gap.clone()),
            }
        }
        keys
    }

    /// Returns whether no key may differ.
    pub(super) fn are_exact(&self) -> bool {
        self.tracked.is_empty() && self.losses.is_empty() && !self.may_differ_in_existence()
    }

    /// Returns whether the original may have had other keys, or have had them on other leases.
    pub(super) fn may_differ_in_existence(&self) -> bool {
        self.is_misplaced || self.has_gap || self.has_unknown_write || !self.unknown.is_empty()
    }

    /// Returns whether the database may lack a write of `key` at any revision.
    pub(super) fn is_unknown(&self, key: &[u8]) -> bool {
        self.is_misplaced || self.unknown.iter().any(|gap| gap.contains(key))
    }

    /// Returns the length of the key's value, if the database has lost that value.
    pub(super) fn lost_len(&self, key: &[u8]) -> Option<usize> {
        self.losses.get(key)?.iter().find_map(|loss| match loss {
            KeyLoss::Missing { value_len, .. } | KeyLoss::Outdated { value_len, .. } => {
                Some(*value_len as usize)
            }
            _ => None,
        })
    }

    /// Returns the record of a key, whose state in the replay is `current`.
    pub(super) fn track(&mut self, current: &KeyValue) -> &mut Key {
        let losses = self.losses.get(&current.key);
        let is_unknown = self.is_unknown(&current.key);
        let mut key = Key::default();
        key.doubt.value = losses.is_some();
        if self.has_gap || is_unknown {
            key.doubt = Doubt::ALL;
        }
        // A key that only the log has shown has made-up revisions.
        let is_logged = losses.into_iter().flatten().any(|loss| matches!(loss, KeyLoss::Logged { .. }));
        if !(self.is_misplaced || is_unknown && is_logged) {
            key.modified.floor = current.mod_revision;
            key.created.floor = current.create_revision;
        }
        self.tracked.entry(current.key.clone()).or_insert(key)
    }

    /// Returns the tracked keys in `range`, whether or not they exist.
    pub(super) fn tracked_in(&self, range: &KeyRange) -> impl Iterator<Item = &Bytes> {
        let keys = self.tracked.range(range.start().clone()..).map(|(key, _)| key);
        keys.take_while(|key| range.contains(key))
    }

    /// Records that lost entries may have written any key.
    pub(super) fn record_gap(&mut self) {
        self.has_gap = true;
        self.tracked.values_mut().for_each(|key| key.doubt = Doubt::ALL);
    }

    /// Records a change that the replay has made to a key, whose state was `before`. The change cannot have had an original
    /// revision below `floor`.
    pub(super) fn record_change(&mut self, before: &KeyValue, change: Change, floor: i64) {
        let key = self.track(before);
        key.cause = None;
        key.modified.outdate(floor);
        key.replaced.extend((before.version > 0).then_some(before.mod_revision));
        key.doubt.latest = false;
        key.doubt.value &= change == Change::PutWithoutValue;
        if change == Change::Delete {
            key.doubt.creation = false;
            key.outdate_creation(floor);
        }
        if change != Change::PutWithoutValue {
            self.losses.remove(&before.key);
        }
    }

    /// Records that a write of a key has an unknown outcome.
    pub(super) fn record_doubt(&mut self, before: &KeyValue, cause: Cause) {
        self.has_unknown_write = true;
        let key = self.track(before);
        key.doubt = Doubt::ALL;
        key.cause = Some(cause);
    }

    /// Returns the keys that still have no value.
    pub(super) fn without_value(&self) -> impl Iterator<Item = &Bytes> {
        self.losses.values().flatten().filter_map(|loss| match loss {
            KeyLoss::Missing { key, .. } => Some(key),
            _ => None,
        })
    }

    /// Returns one line for each finding.
    pub(super) fn findings(&self) -> impl Iterator<Item = String> {
        let stored = self.losses.values().flatten().map(describe_loss);
        let ranges = self.unknown.iter().map(describe_range);
        let replayed = self.tracked.iter().filter_map(|(name, key)| Some(describe_cause(name, key.cause?)));
        stored.chain(ranges).chain(replayed)
    }
}

fn quoted(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

fn describe_loss(loss: &KeyLoss) -> String {
    match loss {
        KeyLoss::Missing { key, revision, .. } => {
            format!("lost: key {}, written at revision {revision}", quoted(key))
        }
        KeyLoss::Outdated { key, revision, kept, .. } => format!(
            "lost: the value of key {} at revision {revision}; it has its value of revision {kept}",
            quoted(key)
        ),
        KeyLoss::Doubtful { key, kept } => format!(
            "doubtful: key {} is as at revision {kept}; a later change or deletion may be lost",
            quoted(key)
        ),
        KeyLoss::Unverified { key } => {
            format!("doubtful: key {} has a value whose checksum is lost", quoted(key))
        }
        KeyLoss::Logged { key } => {
            format!(
                "doubtful: key {} has a value from the log, whose put may not have taken effect",
                quoted(key)
            )
        }
        KeyLoss::Unknown(gap) => describe_range(gap),
    }
}

fn describe_range(Gap { from, to, .. }: &Gap) -> String {
    let to = to.as_deref().map_or_else(|| "the end".to_owned(), quoted);
    format!("doubtful: keys from {} to {to} may be missing", quoted(from))
}

fn describe_cause(key: &[u8], cause: Cause) -> String {
    let key = quoted(key);
    match cause {
        Cause::Applied(index) => {
            format!("doubtful: key {key} has the write of log entry {index}, which may have failed")
        }
        Cause::Skipped(index) => {
            format!("doubtful: key {key} lacks the write of log entry {index}, which may have succeeded")
        }
        Cause::Unseen(revision) => {
            format!(
                "doubtful: key {key} lacks a write at revision {revision}, which a later transaction expects"
            )
        }
    }
}
