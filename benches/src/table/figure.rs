//! One value of a run, with the rules by which the table judges it.

use crate::compare::Bound;

#[derive(Clone, Debug)]
pub(super) struct Figure {
    /// Includes the unit, and is unique within a row.
    pub(super) name: String,
    pub(super) value: f64,
    pub(super) must: Bound,
    pub(super) aim: Bound,
    higher_is_better: bool,
}

impl Figure {
    /// Creates a figure without bounds, in which the etcd with the lowest value is the best.
    pub(super) fn new(name: impl Into<String>, value: f64) -> Self {
        Self { name: name.into(), value, must: Bound::Free, aim: Bound::Free, higher_is_better: false }
    }

    /// Like [`Self::new`], but the highest value is the best.
    pub(super) fn rate(name: impl Into<String>, value: f64) -> Self {
        Self { higher_is_better: true, ..Self::new(name, value) }
    }

    pub(super) fn bounded(self, bound: fn(f64) -> Bound, must: f64, aim: f64) -> Self {
        Self { must: bound(must), aim: bound(aim), ..self }
    }

    pub(super) fn best_of(&self, values: impl Iterator<Item = f64>) -> Option<f64> {
        values.reduce(if self.higher_is_better { f64::max } else { f64::min })
    }
}
