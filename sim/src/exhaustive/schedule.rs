//! The names of schedules. A run numbers all deviations in the order in which they become possible.
//!
//! **Invariant:** a run is deterministic, so a number has the same meaning in all schedules that agree on the lower numbers.

use std::fmt;
use std::num::ParseIntError;
use std::ops::Range;
use std::str::FromStr;

/// The numbers of the deviations that a run takes, in ascending order.
#[derive(Clone, Debug, Default)]
pub struct Schedule(Vec<u32>);

impl Schedule {
    pub(super) fn with(&self, number: u32) -> Self {
        Self([&self.0[..], &[number]].concat())
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return out.write_str("none");
        }
        out.write_str(&Vec::from_iter(self.0.iter().map(u32::to_string)).join("."))
    }
}

impl FromStr for Schedule {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "none" {
            return Ok(Self::default());
        }
        text.split('.').map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

/// A run's position in its schedule.
pub(super) struct Choices<'a> {
    remaining: &'a [u32],
    /// The numbers that the run has passed since its last deviation.
    passed: Range<u32>,
}

impl<'a> Choices<'a> {
    pub(super) fn new(schedule: &'a Schedule) -> Self {
        Self { remaining: &schedule.0, passed: 0..0 }
    }

    /// Numbers the alternatives of one moment, and returns the one that the schedule takes, if any.
    pub(super) fn choose<T: Copy>(&mut self, alternatives: &[T]) -> Option<T> {
        let first = self.passed.end;
        self.passed.end += alternatives.len() as u32;
        let (next, later) = self.remaining.split_first()?;
        let chosen = alternatives.get(next.checked_sub(first)? as usize)?;
        self.remaining = later;
        self.passed.start = self.passed.end;
        Some(*chosen)
    }

    /// Returns the numbers that can extend the schedule, or `None` if the run has not reached all of its deviations.
    pub(super) fn extensions(&self) -> Option<Range<u32>> {
        self.remaining.is_empty().then(|| self.passed.clone())
    }
}
