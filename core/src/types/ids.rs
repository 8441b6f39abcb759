//! Member IDs, Raft terms and log indexes.
//!
//! Invariant: each type is stored, sent and printed exactly as its number. The types do not compare with or convert
//! to each other or to `u64`, so code that mixes them does not compile. Use `.0` only where a number leaves Cairn's
//! types: in the raft crate, protobuf messages, byte codecs, metrics and log fields.

use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        number!($name: Debug, Display, LowerHex);
    };
    ($name:ident: $($format:ident),*) => {
        $(impl fmt::$format for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::$format::fmt(&self.0, formatter)
            }
        })*
    };
}

number! {
    /// A member's identifier. No member has the identifier zero, which means "none".
    MemberId
}

number! {
    /// A Raft term.
    Term
}

number! {
    /// A position in the Raft log. The first entry has the index 1.
    Index
}

impl MemberId {
    /// No member, as etcd's messages and the raft crate express it.
    pub const NONE: Self = Self(0);

    /// Returns whether this is [`MemberId::NONE`].
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl Term {
    /// The term before the first one.
    pub const ZERO: Self = Self(0);

    /// A term after every other term.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the following term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);
    /// A position after every entry.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the following index.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the index `entries` later, or `None` on overflow.
    pub fn checked_add(self, entries: u64) -> Option<Self> {
        self.0.checked_add(entries).map(Self)
    }

    /// Returns the index `entries` earlier, or `None` if the log is shorter.
    pub fn checked_sub(self, entries: u64) -> Option<Self> {
        self.0.checked_sub(entries).map(Self)
    }

    /// Returns the index `entries` later, or [`Index::MAX`] on overflow.
    #[must_use]
    pub const fn saturating_add(self, entries: u64) -> Self {
        Self(self.0.saturating_add(entries))
    }

    /// Returns the index `entries` earlier, or [`Index::ZERO`] if the log is shorter.
    #[must_use]
    pub const fn saturating_sub(self, entries: u64) -> Self {
        Self(self.0.saturating_sub(entries))
    }

    /// Returns the number of entries after `earlier` up to this index, or 0 if `earlier` is the later index.
    pub const fn saturating_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the number of entries after `earlier` up to this index, or `None` if `earlier` is the later index.
    pub const fn checked_since(self, earlier: Self) -> Option<u64> {
        self.0.checked_sub(earlier.0)
    }

    /// Returns the indexes from this one up to and including `last`.
    pub fn through(self, last: Self) -> impl DoubleEndedIterator<Item = Self> + Clone {
        (self.0..=last.0).map(Self)
    }
}

impl Add<u64> for Index {
    type Output = Self;

    fn add(self, entries: u64) -> Self {
        Self(self.0 + entries)
    }
}

impl AddAssign<u64> for Index {
    fn add_assign(&mut self, entries: u64) {
        self.0 += entries;
    }
}

impl Sub<u64> for Index {
    type Output = Self;

    fn sub(self, entries: u64) -> Self {
        Self(self.0 - entries)
    }
}

impl SubAssign<u64> for Index {
    fn sub_assign(&mut self, entries: u64) {
        self.0 -= entries;
    }
}

impl Sub for Index {
    type Output = u64;

    fn sub(self, earlier: Self) -> u64 {
        self.0 - earlier.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_printed_and_serialized_as_its_number() {
        let id = MemberId(0xab);
        assert_eq!(format!("{id} {id:?} {id:x} {id:04x} {id:x?}"), "171 171 ab 00ab ab");
        assert_eq!(serde_json::to_string(&(id, Term(2), Index(3))).unwrap(), "[171,2,3]");
    }
}
