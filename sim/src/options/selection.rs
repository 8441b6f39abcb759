//! Restricts a run to some of its faults and operations. The shrinker searches for a small selection.

use std::collections::BTreeSet;
use std::fmt;

/// Identifies an operation by its client and the number of that client's earlier operations.
pub type OpId = (usize, u64);

/// The faults and operations that a run includes. The default includes all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub(crate) faults: Option<BTreeSet<u64>>,
    pub(crate) ops: Option<BTreeSet<OpId>>,
}

impl Selection {
    /// Parses the values of `--faults` and `--ops`, in the format that `Display` prints.
    pub fn parse(faults: Option<&str>, ops: Option<&str>) -> Self {
        let op = |text: &str| {
            let (client, number) = text.split_once('.')?;
            Some((client.parse().ok()?, number.parse().ok()?))
        };
        Self {
            faults: faults.map(|list| list.split(',').filter_map(|number| number.parse().ok()).collect()),
            ops: ops.map(|list| list.split(',').filter_map(op).collect()),
        }
    }

    pub(crate) fn includes_fault(&self, number: u64) -> bool {
        self.faults.as_ref().is_none_or(|faults| faults.contains(&number))
    }

    pub(crate) fn includes_op(&self, id: OpId) -> bool {
        self.ops.as_ref().is_none_or(|ops| ops.contains(&id))
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_none = |list: Vec<String>| if list.is_empty() { "none".to_owned() } else { list.join(",") };
        if let Some(faults) = &self.faults {
            write!(f, " --faults {}", or_none(faults.iter().map(u64::to_string).collect()))?;
        }
        if let Some(ops) = &self.ops {
            let ops = ops.iter().map(|(client, number)| format!("{client}.{number}"));
            write!(f, " --ops {}", or_none(ops.collect()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_round_trips_through_its_flags() {
        let some = Selection::parse(Some("7,3"), Some("1.20,0.4"));
        assert_eq!(some.to_string(), " --faults 3,7 --ops 0.4,1.20");
        assert!(some.includes_fault(3) && !some.includes_fault(4));
        assert!(some.includes_op((1, 20)) && !some.includes_op((0, 20)));
        let no_faults = Selection::parse(Some("none"), None);
        assert_eq!(no_faults.to_string(), " --faults none");
        assert!(!no_faults.includes_fault(0) && no_faults.includes_op((5, 5)));
        assert_eq!(Selection::default().to_string(), "");
    }
}
