//! One value of a run, with the rules by which it is judged.

use std::borrow::Cow;

/// A bound on a figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bound {
    /// Cairn's value is at most this multiple of etcd's.
    AtMost(f64),
    /// Cairn's value is at least this multiple of etcd's.
    AtLeast(f64),
    /// Cairn's value is below this limit.
    Below(f64),
    /// Cairn's value is above this limit.
    Above(f64),
    /// Cairn's count is zero in every round. etcd's count is shown beside it.
    Zero,
    /// The figure is informational.
    Free,
}

impl Bound {
    /// Returns whether the bound needs etcd's value.
    pub(crate) fn is_ratio(self) -> bool {
        matches!(self, Self::AtMost(_) | Self::AtLeast(_))
    }

    /// Returns whether the bound holds.
    pub(crate) fn holds(self, etcd: f64, cairn: f64) -> bool {
        match self {
            Self::AtMost(ratio) => cairn <= etcd * ratio,
            Self::AtLeast(ratio) => cairn >= etcd * ratio,
            Self::Below(limit) => cairn < limit,
            Self::Above(limit) => cairn > limit,
            Self::Zero => cairn == 0.0,
            Self::Free => true,
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtMost(ratio) => write!(f, "<= {ratio:.3}x"),
            Self::AtLeast(ratio) => write!(f, ">= {ratio:.2}x"),
            Self::Below(limit) => write!(f, "< {limit:.2}"),
            Self::Above(limit) => write!(f, "> {limit:.2}"),
            Self::Zero => f.write_str("none"),
            Self::Free => Ok(()),
        }
    }
}

/// A cost that the features' loads have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    Cpu,
    Memory,
    Bytes,
}

impl Cost {
    pub(super) const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::Bytes];

    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::Cpu => "CPU us/op",
            Self::Memory => "peak MiB",
            Self::Bytes => "disk B/op",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Figure {
    /// Includes the unit, and is unique within a row.
    pub(crate) name: Cow<'static, str>,
    pub(crate) value: f64,
    pub(crate) must: Bound,
    pub(crate) aim: Bound,
    higher_is_better: bool,
    pub(super) cost: Option<Cost>,
}

impl Figure {
    /// Creates a figure without bounds, in which the etcd with the lowest value is the best.
    pub(crate) fn new(name: impl Into<Cow<'static, str>>, value: f64) -> Self {
        Self {
            name: name.into(),
            value,
            must: Bound::Free,
            aim: Bound::Free,
            higher_is_better: false,
            cost: None,
        }
    }

    /// Like [`Self::new`], but the highest value is the best.
    pub(crate) fn rate(name: impl Into<Cow<'static, str>>, value: f64) -> Self {
        Self { higher_is_better: true, ..Self::new(name, value) }
    }

    /// Creates a load's figure for the table of costs, with the bounds that hold for all loads.
    pub(crate) fn cost(load: &str, cost: Cost, value: f64) -> Self {
        let (must, aim) = match cost {
            Cost::Cpu => (Bound::AtMost(1.0), Bound::AtMost(0.5)),
            Cost::Memory => (Bound::Free, Bound::AtMost(0.5)),
            Cost::Bytes => (Bound::AtMost(1.2), Bound::Free),
        };
        Self { must, aim, cost: Some(cost), ..Self::new(format!("{load}: {}", cost.unit()), value) }
    }

    /// Creates a figure of a constant list, which gets its value from [`Self::with`].
    pub(crate) const fn declare(name: &'static str, must: Bound, aim: Bound) -> Self {
        let higher_is_better = matches!(aim, Bound::AtLeast(_) | Bound::Above(_));
        Self { name: Cow::Borrowed(name), value: f64::NAN, must, aim, higher_is_better, cost: None }
    }

    pub(crate) fn with(&self, value: f64) -> Self {
        Self { value, ..self.clone() }
    }

    pub(crate) fn bounded(self, bound: fn(f64) -> Bound, must: f64, aim: f64) -> Self {
        Self { must: bound(must), aim: bound(aim), ..self }
    }

    pub(super) fn best_of(&self, values: impl Iterator<Item = f64>) -> Option<f64> {
        values.reduce(if self.higher_is_better { f64::max } else { f64::min })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_compare_cairn_with_etcd() {
        assert!(Bound::AtMost(0.5).holds(10.0, 5.0) && !Bound::AtMost(0.5).holds(10.0, 5.1));
        assert!(Bound::AtLeast(2.0).holds(10.0, 20.0) && !Bound::AtLeast(2.0).holds(10.0, 19.9));
        assert!(Bound::Below(2.0).holds(100.0, 1.9) && !Bound::Below(2.0).holds(0.1, 2.0));
    }
}
