//! Counts the situations that a property's cases reached.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// Named counters that all cases of a property share.
#[derive(Debug, Default)]
pub struct Coverage(RefCell<BTreeMap<&'static str, usize>>);

impl Coverage {
    /// Records that a situation occurred `count` times.
    pub fn add(&self, situation: &'static str, count: usize) {
        *self.0.borrow_mut().entry(situation).or_default() += count;
    }

    /// Asserts that each of the situations occurred at least `minimum` times.
    #[track_caller]
    pub fn require(&self, minimum: usize, situations: &[&str]) {
        let counts = self.0.borrow();
        for situation in situations {
            let count = counts.get(situation).copied().unwrap_or_default();
            assert!(count >= minimum, "{situation:?} occurred fewer than {minimum} times: {counts:?}");
        }
    }
}
