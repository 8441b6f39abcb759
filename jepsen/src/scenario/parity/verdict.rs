//! Decides from the rounds of a case which cells are worse.
//!
//! Invariant: a difference counts only if every round shows it. The exception is a wrong write, which counts in any round.

use std::collections::BTreeMap;

use super::known::Known;
use super::server::Role;
use super::tally::{Harm, Tallies};

/// The simultaneous runs of one case. The candidate is always among them.
pub(super) type Round = BTreeMap<Role, Tallies>;

/// One way in which a cell was worse on the candidate than on another server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Difference {
    pub(super) cell: String,
    pub(super) than: Role,
    pub(super) harm: Harm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Worse,
    Known(&'static Known),
    /// A later round did not show the difference.
    NotRepeated,
}

pub(super) struct Verdict {
    pub(super) first: Round,
    pub(super) differences: BTreeMap<Difference, Status>,
}

impl Verdict {
    pub(super) fn new(first: Round, excuse: impl Fn(&Difference) -> Option<&'static Known>) -> Self {
        let mut differences = BTreeMap::new();
        for difference in differences_in(&first) {
            let status = excuse(&difference).map_or(Status::Worse, Status::Known);
            differences.insert(difference, status);
        }
        Self { first, differences }
    }

    /// Takes account of a round that has the cells and servers of [`Self::worse`].
    pub(super) fn repeat(&mut self, round: &Round) {
        let found = differences_in(round);
        for (difference, status) in &mut self.differences {
            if *status == Status::Worse && difference.harm != Harm::WrongWrites && !found.contains(difference)
            {
                *status = Status::NotRepeated;
            }
        }
        for difference in found.into_iter().filter(|difference| difference.harm == Harm::WrongWrites) {
            self.differences.insert(difference, Status::Worse);
        }
    }

    pub(super) fn worse(&self) -> impl Iterator<Item = &Difference> {
        self.differences
            .iter()
            .filter(|(_, status)| **status == Status::Worse)
            .map(|(difference, _)| difference)
    }
}

fn differences_in(round: &Round) -> Vec<Difference> {
    let mut differences = Vec::new();
    for (&than, theirs) in round.iter().filter(|(role, _)| **role != Role::Candidate) {
        for (cell, ours) in &round[&Role::Candidate] {
            let harms = ours.worse_than(&theirs[cell]);
            differences.extend(harms.into_iter().map(|harm| Difference { cell: cell.clone(), than, harm }));
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::super::tally::Harm::*;
    use super::super::tally::Tally;
    use super::*;

    /// Each round has the harms of the candidate, the release and etcd.
    fn worse(rounds: [[&[Harm]; 3]; 2]) -> Vec<(Role, Harm)> {
        let tallies = |harms: &[Harm]| {
            let mut tally = Tally::default();
            harms.iter().for_each(|harm| tally.add(*harm, 1));
            Tallies::from([("go/one".to_owned(), tally)])
        };
        let [first, second] = rounds.map(|harms| Role::ALL.into_iter().zip(harms.map(tallies)).collect());
        let mut verdict = Verdict::new(first, |_| None);
        verdict.repeat(&second);
        verdict.worse().map(|difference| (difference.than, difference.harm)).collect()
    }

    #[test]
    fn the_same_harm_must_recur_beside_the_same_server() {
        let first: [&[Harm]; 3] = [&[Crashed], &[Crashed], &[]];
        assert_eq!(worse([first, first]), [(Role::Etcd, Crashed)]);
        assert_eq!(worse([first, [&[LostLease], &[], &[]]]), []);
        assert_eq!(worse([first, [&[Crashed], &[], &[Crashed]]]), []);
    }

    #[test]
    fn one_wrong_write_suffices() {
        let wrong: [&[Harm]; 3] = [&[WrongWrites], &[], &[]];
        let expected = [(Role::Release, WrongWrites), (Role::Etcd, WrongWrites)];
        assert_eq!(worse([wrong, [&[]; 3]]), expected);
        assert_eq!(worse([[&[]; 3], wrong]), expected);
    }
}
