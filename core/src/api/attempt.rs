//! The ID of a switch attempt.
//!
//! It is also the member ID of the attempt's *fence*, the CORRUPT alarm that blocks writes at the source.
//! Every attempt therefore has its own fence, and the source's alarm list distinguishes fences from real
//! alarms and one target from another.

use serde::{Deserialize, Serialize};

use crate::types::MemberId;

const PREFIX: u64 = 0xca12;
const PREFIX_SHIFT: u32 = 48;
const COUNTER_BITS: u32 = 20;

/// A reserved prefix (16 bits), a random number for the target (28 bits) and a counter (20 bits).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt(pub u64);

impl Attempt {
    /// The value before a target's first attempt.
    pub const NONE: Self = Self(0);

    /// Returns the target's next attempt, or `None` if the counter is exhausted. Only the first attempt uses
    /// `random`.
    pub fn next(self, random: u64) -> Option<Self> {
        if self == Self::NONE {
            let target = random % (1 << (PREFIX_SHIFT - COUNTER_BITS));
            return Some(Self((PREFIX << PREFIX_SHIFT) | (target << COUNTER_BITS) | 1));
        }
        Some(Self(self.0 + 1)).filter(|next| next.has_target_of(self))
    }

    /// Returns whether this attempt is `last` or an earlier attempt of the same target.
    pub(crate) fn is_up_to(self, last: Self) -> bool {
        self.has_target_of(last) && self.0 <= last.0
    }

    /// Checks the member IDs of the source's CORRUPT alarms.
    ///
    /// # Errors
    /// An alarm is not a fence of this attempt's target.
    pub fn check_alarms(self, alarms: &[MemberId]) -> Result<(), String> {
        match alarms.iter().find(|id| !Self(id.0).has_target_of(self)) {
            None => Ok(()),
            Some(id) if Self(id.0).is_fence() => Err(format!(
                "a switch to another target has blocked the source (CORRUPT alarm {id:x}): run `cairnctl migrate \
                 --abort` with that target, or stop that target and run `etcdctl alarm disarm` at the source"
            )),
            Some(id) => Err(format!(
                "the source has a CORRUPT alarm for member {id:x}: compare the members with `etcdctl endpoint hashkv \
                 --cluster`, replace a damaged member, then run `etcdctl alarm disarm`"
            )),
        }
    }

    /// Returns whether the ID has the prefix reserved for fences.
    pub fn is_fence(self) -> bool {
        self.0 >> PREFIX_SHIFT == PREFIX
    }

    fn has_target_of(self, other: Self) -> bool {
        self.is_fence() && self.0 >> COUNTER_BITS == other.0 >> COUNTER_BITS
    }
}
