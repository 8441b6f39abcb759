//! Relates the revisions of a replay to the original ones.
//!
//! An entry takes one revision or none. The replay's revisions therefore drift from the original ones with each entry that
//! is lost or whose outcome is unknown. The bounds of that drift are certain. The revisions that clients compare show
//! its likely size.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A bound that no real drift reaches, and that cannot overflow.
const UNBOUNDED: i64 = i64::MAX / 4;

/// The difference between the original revisions and those of the replay.
#[derive(Debug, Default)]
pub(super) struct Shift {
    /// The least and the greatest difference, from each revision of the replay on.
    steps: BTreeMap<i64, (i64, i64)>,
    /// The last revision before the first unknown outcome.
    exact_through: Option<i64>,
    /// The original revision that a client has compared, for some revisions of the replay.
    matched: BTreeMap<i64, i64>,
    is_unbounded: bool,
}

impl Shift {
    /// Returns the shift of a state at `revision` that may already have the effect of any entry.
    pub(super) fn unbounded(revision: i64) -> Self {
        let steps = BTreeMap::from([(revision + 1, (-UNBOUNDED, UNBOUNDED))]);
        Self { steps, exact_through: Some(revision), matched: BTreeMap::new(), is_unbounded: true }
    }

    pub(super) fn is_unbounded(&self) -> bool {
        self.is_unbounded
    }

    /// Returns the last revision before the first unknown outcome, if there has been one.
    pub(super) fn exact_through(&self) -> Option<i64> {
        self.exact_through
    }

    /// Records that `count` entries have an unknown outcome, and took the replay from revision `before` to `after`.
    pub(super) fn widen(&mut self, before: i64, after: i64, count: i64) {
        let (least, greatest) = self.differences(i64::MAX);
        let taken = after - before;
        self.steps.insert(after + 1, (least - taken, greatest + count - taken));
        self.exact_through.get_or_insert(before);
    }

    /// Returns the number of entries with an unknown outcome.
    pub(super) fn unknown_entries(&self) -> i64 {
        let (least, greatest) = self.differences(i64::MAX);
        greatest - least
    }

    /// Returns the original revisions that a revision of the replay may stand for. The 0 of a missing key stays 0.
    pub(super) fn bounds(&self, revision: i64) -> RangeInclusive<i64> {
        let (least, greatest) = self.differences(revision);
        (revision + least).max(revision.min(1))..=revision + greatest
    }

    /// Returns the highest revision that the original can have had while the replay is at `revision`.
    pub(super) fn highest(&self, revision: i64) -> i64 {
        revision + self.differences(i64::MAX).1
    }

    /// Returns the original revision that a revision of the replay most likely stands for.
    pub(super) fn estimate(&self, revision: i64) -> i64 {
        let earlier = self.matched.range(..=revision).next_back();
        let nearest = earlier.or_else(|| self.matched.first_key_value());
        let difference = nearest.map_or(0, |(own, original)| original - own);
        let bounds = self.bounds(revision);
        (revision + difference).min(*bounds.end()).max(*bounds.start())
    }

    /// Records that a client seems to know `revision` as `original`.
    pub(super) fn record_match(&mut self, revision: i64, original: i64) {
        if self.exact_through.is_some_and(|exact| exact < revision) {
            self.matched.insert(revision, original);
        }
    }

    fn differences(&self, revision: i64) -> (i64, i64) {
        self.steps.range(..=revision).next_back().map_or((0, 0), |(_, differences)| *differences)
    }
}
