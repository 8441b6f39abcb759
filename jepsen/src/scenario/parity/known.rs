//! The list of the cells that are known to be worse, with the reasons. A fix removes its entry.

use super::selection::is_selected;
use super::tally::Harm::{self, *};

#[rustfmt::skip]
pub(super) const KNOWN: &[Known] = &[
    Known {
        reason: "A leader of etcd that is cut off acknowledges renewals for two more seconds, so Patroni starts to wait \
                 later. Cairn asks a quorum first, because another leader may have ended the lease.",
        cases: &["sick.cut.leader.3"],
        cells: &["patroni/one"],
        harms: &[LostLease],
        than: "etcd",
    },
    Known { than: "etcd", ..SNAPSHOT_WITHOUT_QUORUM },
    Known { than: "Cairn 0.5.0", ..SNAPSHOT_WITHOUT_QUORUM },
];

const SNAPSHOT_WITHOUT_QUORUM: Known = Known {
    reason: "A member without a quorum cannot know whether its snapshot has every acknowledged write, so that snapshot \
             needs --allow-outdated. kubespray must be given the file.",
    cases: &["procedure.kubespray-lost-quorum"],
    cells: &["cluster"],
    harms: &[FailedStep, MembersDown],
    than: "",
};

/// An entry excuses only these kinds of harm, in these cells of these cases, and only beside this server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) reason: &'static str,
    /// Patterns, as for `--only`.
    cases: &'static [&'static str],
    /// Patterns, as for `--cells`.
    cells: &'static [&'static str],
    harms: &'static [Harm],
    /// The start of the other server's title. An entry with Cairn's version expires with the next release.
    than: &'static str,
}

impl Known {
    pub(super) fn covers(&self, case: &str, cell: &str, harm: Harm, than: &str) -> bool {
        is_selected(case, self.cases)
            && is_selected(cell, self.cells)
            && self.harms.contains(&harm)
            && than.starts_with(self.than)
    }
}

#[cfg(test)]
mod tests {
    use super::super::cases::Case;
    use super::super::cell::Cell;
    use super::super::run::CLUSTER;
    use super::*;

    #[test]
    fn entries_name_existing_cases_and_cells_and_excuse_no_wrong_write() {
        let cases: Vec<String> = Case::all().into_iter().map(|case| case.name).collect();
        let cells: Vec<String> =
            Cell::all().iter().map(Cell::to_string).chain([CLUSTER.to_owned()]).collect();
        for known in KNOWN {
            assert!(!known.harms.contains(&WrongWrites), "{known:?}");
            for (patterns, names) in [(known.cases, &cases), (known.cells, &cells)] {
                assert!(!patterns.is_empty(), "{known:?}");
                for pattern in patterns {
                    assert!(names.iter().any(|name| is_selected(name, &[pattern])), "{pattern}");
                }
            }
        }
    }
}
