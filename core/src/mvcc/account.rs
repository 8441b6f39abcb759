//! The limits and the use of one prefix.
//!
//! Every version of a key costs what the quota charges for its put, and a deletion costs as much as an empty put. A version
//! is history from the change that replaces it, until a compaction reaches that change. The history is kept in *steps*,
//! each of about a 64th of the use, and a compaction frees a step only as a whole.
//!
//! **Invariant:** the figures follow from the commands alone. They never count too little once the account is counted, and a
//! compaction at the current revision leaves no history.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::{Count, Limits, PrefixUse};
use crate::backend::RowChange;
use crate::prefix_table::Kind;

/// A step is closed when it reaches the use divided by this number.
const STEPS: u64 = 64;

/// The revision of a step's last change, and the step's bytes.
pub(super) type Step = (i64, u64);

/// The part of an account that each write changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) number: u64,
    pub(super) limits: Limits,
    /// The revision up to which the figures lack the changes. They can be negative meanwhile.
    pub(super) uncounted: Option<i64>,
    pub(super) keys: i64,
    pub(super) live_bytes: i64,
    history_bytes: u64,
    open_step: Step,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) head: Head,
    /// The closed steps, oldest first.
    pub(super) steps: VecDeque<Step>,
}

impl Account {
    /// Returns an account that lacks the changes up to `revision`.
    pub(super) fn new(number: u64, limits: Limits, revision: i64) -> Self {
        Self {
            head: Head { number, limits, uncounted: Some(revision), ..Head::default() },
            steps: VecDeque::new(),
        }
    }

    fn bytes(&self) -> u64 {
        self.head.history_bytes.saturating_add_signed(self.head.live_bytes)
    }

    /// Returns whether puts of `bytes` bytes, which create `keys` keys, exceed a limit.
    pub(super) fn is_exceeded_by(&self, bytes: u64, keys: u64) -> bool {
        let limits = self.head.limits;
        limits.bytes > 0 && self.bytes().saturating_add(bytes) > limits.bytes
            || limits.keys > 0 && keys > 0 && keys.saturating_add_signed(self.head.keys) > limits.keys
    }

    /// Adds a current version, or with a negative sign removes one.
    pub(super) fn add_live(&mut self, sign: i64, bytes: u64) {
        self.head.keys = self.head.keys.saturating_add(sign);
        self.head.live_bytes = self.head.live_bytes.saturating_add(sign * bytes.cast_signed());
    }

    /// Adds history that a compaction at `revision` discards. Returns whether that has closed a step.
    pub(super) fn add_history(&mut self, revision: i64, bytes: u64) -> bool {
        let open = self.head.open_step;
        let closes = open.0 < revision && open.1 > self.bytes() / STEPS;
        if closes {
            self.steps.push_back(std::mem::take(&mut self.head.open_step));
        }
        self.head.open_step = (revision, self.head.open_step.1.saturating_add(bytes));
        self.head.history_bytes = self.head.history_bytes.saturating_add(bytes);
        closes
    }

    /// Returns whether a compaction at `revision` frees anything.
    pub(super) fn has_history_up_to(&self, revision: i64) -> bool {
        let (last, bytes) = *self.steps.front().unwrap_or(&self.head.open_step);
        bytes > 0 && last <= revision
    }

    pub(super) fn compact(&mut self, revision: i64) {
        while self.has_history_up_to(revision) {
            let (_, bytes) =
                self.steps.pop_front().unwrap_or_else(|| std::mem::take(&mut self.head.open_step));
            self.head.history_bytes = self.head.history_bytes.saturating_sub(bytes);
        }
    }

    /// Returns all steps, oldest first.
    pub(super) fn history(&self) -> Vec<Step> {
        self.steps.iter().copied().chain([self.head.open_step]).filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// Adds what the prefix had before the account began.
    pub(super) fn complete(&mut self, count: &Count) {
        let head = &mut self.head;
        head.uncounted = None;
        head.keys = head.keys.saturating_add(count.keys);
        head.live_bytes = head.live_bytes.saturating_add(count.live_bytes);
        for &step in count.history.iter().rev() {
            head.history_bytes = head.history_bytes.saturating_add(step.1);
            self.steps.push_front(step);
        }
    }

    /// Returns the row of the head, and if `with_steps` also that of the steps.
    pub(super) fn rows(&self, prefix: &[u8], with_steps: bool) -> impl Iterator<Item = RowChange> + use<> {
        let steps =
            with_steps.then(|| Kind::Steps.row(prefix, (!self.steps.is_empty()).then_some(&self.steps)));
        std::iter::once(Kind::Account.row(prefix, Some(&self.head))).chain(steps)
    }

    pub(super) fn describe(&self, prefix: &Bytes) -> PrefixUse {
        let Head { number, limits, uncounted, keys, live_bytes, history_bytes, .. } = self.head;
        let [keys, live_bytes] = [keys, live_bytes].map(|figure| figure.max(0).cast_unsigned());
        let (prefix, is_counted) = (prefix.clone(), uncounted.is_none());
        PrefixUse { prefix, number, limits, keys, live_bytes, history_bytes, is_counted }
    }
}
