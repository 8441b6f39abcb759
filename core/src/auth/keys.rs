//! A set of keys stored as sorted intervals, used for the union of a user's permissions.
//!
//! Invariant: the intervals are disjoint, non-adjacent and ascending, so a range is covered exactly when a
//! single interval covers it.

use bytes::Bytes;

use crate::types::KeyRange;

/// The smallest key that a client can write.
const FIRST_KEY: &[u8] = &[0];

/// The keys in `start..end`, or all keys from `start` if `end` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    /// Converts the range of a request or a permission. An empty range is treated as its first key, because
    /// even an empty response reveals that the server accepted the request.
    fn of(range: &KeyRange) -> Self {
        let start = range.start().clone();
        let start = if start.is_empty() { Bytes::from_static(FIRST_KEY) } else { start };
        match range {
            KeyRange::From(_) => Self { start, end: None },
            KeyRange::HalfOpen(_, end) if *end > start => Self { start, end: Some(end.clone()) },
            KeyRange::Single(_) | KeyRange::HalfOpen(..) => {
                let end = Some([start.as_ref(), FIRST_KEY].concat().into());
                Self { start, end }
            }
        }
    }

    /// Returns whether this interval ends before `start`, with at least one possible key in between.
    fn ends_before(&self, start: &Bytes) -> bool {
        self.end.as_ref().is_some_and(|end| end < start)
    }

    fn covers(&self, other: &Self) -> bool {
        self.start <= other.start
            && match (&self.end, &other.end) {
                (None, _) => true,
                (Some(_), None) => false,
                (Some(end), Some(other)) => end >= other,
            }
    }
}

/// A union of key ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    intervals: Vec<Interval>,
}

impl KeySet {
    /// Returns the union of `ranges`.
    pub fn union<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> Self {
        let mut parts: Vec<Interval> = ranges.into_iter().map(Interval::of).collect();
        parts.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut intervals: Vec<Interval> = Vec::new();
        for part in parts {
            match intervals.last_mut() {
                Some(last) if !last.ends_before(&part.start) => {
                    last.end = match (last.end.take(), part.end) {
                        (Some(a), Some(b)) => Some(a.max(b)),
                        _ => None,
                    };
                }
                _ => intervals.push(part),
            }
        }
        Self { intervals }
    }

    /// Returns whether every key in `range` is in the set.
    pub fn covers(&self, range: &KeyRange) -> bool {
        let wanted = Interval::of(range);
        let after = self.intervals.partition_point(|interval| interval.start <= wanted.start);
        after.checked_sub(1).is_some_and(|position| self.intervals[position].covers(&wanted))
    }

    /// Returns the complement of the set, as ascending ranges.
    pub fn gaps(&self) -> impl Iterator<Item = KeyRange> {
        let ends = self.intervals.iter().map(|interval| interval.end.clone());
        let starts = self.intervals.iter().map(|interval| Some(interval.start.clone()));
        let first = Some(Bytes::from_static(FIRST_KEY));
        std::iter::once(first).chain(ends).zip(starts.chain([None])).filter_map(|(from, to)| {
            match (from?, to) {
                (from, Some(to)) if from < to => Some(KeyRange::HalfOpen(from, to)),
                (_, Some(_)) => None,
                (from, None) => Some(KeyRange::From(from)),
            }
        })
    }
}

/// Returns whether a range has no start or no keys.
pub(super) fn is_degenerate(range: &KeyRange) -> bool {
    range.start().is_empty() || range.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(Bytes::from_static(key.as_bytes()), Bytes::from_static(end.as_bytes()))
    }

    #[test]
    fn adjacent_permissions_cover_a_range_over_both() {
        let set = KeySet::union(&[range("c", "e"), range("a", "c"), range("k", "")]);
        assert!(set.covers(&range("b", "d")));
        assert!(set.covers(&range("k", "")) && set.covers(&range("k", "k\0")));
        for refused in [range("b", "f"), range("k", "l"), range("e", ""), range("a", "\0"), range("", "c")] {
            assert!(!set.covers(&refused), "{refused:?}");
        }
    }

    #[test]
    fn only_an_open_ended_permission_covers_an_open_ended_range() {
        let bounded = KeySet::union(&[range("\0", "\u{7f}")]);
        assert!(!bounded.covers(&range("a", "\0")));
        let open = KeySet::union(&[range("b", "\0"), range("a", "b")]);
        assert!(open.covers(&range("a", "\0")) && open.covers(&range("z", "zz")));
        assert!(!open.covers(&range("\0", "\0")));
        assert!(KeySet::union(&[range("\0", "\0")]).covers(&range("", "\0")));
    }

    #[test]
    fn an_empty_range_needs_its_first_key() {
        let set = KeySet::union(&[range("a", "c")]);
        assert!(set.covers(&range("b", "a")));
        assert!(!set.covers(&range("x", "a")));
    }

    #[test]
    fn gaps_are_the_complement() {
        let set = KeySet::union(&[range("a", "c"), range("c", ""), range("x", "\0")]);
        let gaps: Vec<KeyRange> = set.gaps().collect();
        assert_eq!(gaps, [range("\0", "a"), range("c\0", "x")]);
        assert_eq!(KeySet::default().gaps().collect::<Vec<_>>(), [range("\0", "\0")]);
        assert_eq!(KeySet::union(&[range("\0", "\0")]).gaps().count(), 0);
    }
}
