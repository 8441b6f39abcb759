//! Judges Cairn's median of each figure against the best median of an etcd.
//!
//! Invariant: a bound on a ratio does not hold without a baseline.

use super::outcome::Run;
use super::{Bound, Figure};
use crate::median::median;

/// A figure with its values, by server and round. Cairn is the last server.
pub(super) struct Line<'a> {
    pub(super) row: &'a str,
    pub(super) figure: &'a Figure,
    pub(super) values: Vec<Vec<f64>>,
    /// The number of servers at the start that are baselines.
    pub(super) baselines: usize,
}

/// Returns a line for each figure of the runs, with the lines of each row together.
pub(super) fn lines(runs: &[Run], servers: usize, baselines: usize) -> Vec<Line<'_>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    for run in runs {
        let (Some(server), Ok(figures)) = (run.server, &run.figures) else { continue };
        for figure in figures {
            let known = lines.iter().position(|line| line.row == run.row && line.figure.name == figure.name);
            let index = known.unwrap_or(lines.len());
            if known.is_none() {
                lines.push(Line { row: &run.row, figure, values: vec![Vec::new(); servers], baselines });
            }
            lines[index].values[server].push(figure.value);
        }
    }
    lines.sort_by_cached_key(|line| runs.iter().position(|run| run.row == line.row));
    lines
}

impl Line<'_> {
    /// Returns the median of a server's rounds, or the worst round of a count that must be zero.
    pub(super) fn summary(&self, rounds: &[f64]) -> Option<f64> {
        match self.figure.must {
            Bound::Zero => rounds.iter().copied().reduce(f64::max),
            _ => (!rounds.is_empty()).then(|| median(rounds)),
        }
    }

    /// Returns the summaries of the best etcd and of Cairn.
    pub(super) fn compared(&self) -> (Option<f64>, Option<f64>) {
        let mut summaries = self.values.iter().map(|rounds| self.summary(rounds));
        let cairn = summaries.next_back().flatten();
        (self.figure.best_of(summaries.take(self.baselines).flatten()), cairn)
    }

    /// Returns the ratio of a server's summary to that of the best etcd.
    pub(super) fn ratio_of(&self, server: usize) -> Option<f64> {
        Some(self.summary(&self.values[server])? / self.compared().0.filter(|baseline| *baseline != 0.0)?)
    }

    pub(super) fn ratio(&self) -> Option<f64> {
        self.ratio_of(self.values.len() - 1)
    }

    pub(super) fn holds(&self, bound: Bound) -> bool {
        match self.compared() {
            (Some(baseline), Some(cairn)) => bound.holds(baseline, cairn),
            (None, Some(cairn)) => !bound.is_ratio() && bound.holds(0.0, cairn),
            (_, None) => bound == Bound::Free,
        }
    }

    pub(super) fn verdict(&self) -> &'static str {
        match (self.figure.must, self.figure.aim) {
            (Bound::Free, Bound::Free) => "",
            (must, _) if !self.holds(must) => "MISSED",
            (_, aim) if self.holds(aim) => "aim holds",
            (Bound::Free, _) => "aim missed",
            _ => "must holds",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line<'a>(figure: &'a Figure, values: &[&[f64]]) -> Line<'a> {
        let baselines = values.len() - 1;
        Line { row: "put", figure, values: values.iter().map(|rounds| rounds.to_vec()).collect(), baselines }
    }

    const COST: &Figure = &Figure::declare("cost", Bound::AtMost(0.5), Bound::AtMost(0.2));

    #[test]
    fn the_baseline_is_the_best_median_of_each_figure() {
        let values: [&[f64]; 3] = [&[1.0, 20.0, 21.0], &[9.0, 10.0, 99.0], &[6.0]];
        assert_eq!(line(COST, &values).compared(), (Some(10.0), Some(6.0)));
        assert_eq!(line(COST, &values).verdict(), "MISSED");
        assert_eq!(line(&Figure::rate("rate", 0.0), &values).compared(), (Some(20.0), Some(6.0)));
    }

    #[test]
    fn a_ratio_needs_the_figure_of_one_etcd() {
        assert_eq!(line(COST, &[&[], &[10.0], &[4.0]]).verdict(), "must holds");
        assert_eq!(line(COST, &[&[], &[], &[0.0]]).verdict(), "MISSED");
    }

    #[test]
    fn an_election_in_one_round_of_three_is_a_failure() {
        let elections = Figure::declare("elections", Bound::Zero, Bound::Zero);
        assert_eq!(line(&elections, &[&[2.0; 2], &[0.0, 0.0]]).verdict(), "aim holds");
        assert_eq!(line(&elections, &[&[2.0; 3], &[0.0, 0.0, 1.0]]).verdict(), "MISSED");
    }

    #[test]
    fn an_aim_is_judged_without_a_required_bound() {
        let size = Figure::declare("size", Bound::Free, Bound::AtMost(0.8));
        assert_eq!(line(&size, &[&[10.0], &[8.0]]).verdict(), "aim holds");
        assert_eq!(line(&size, &[&[10.0], &[9.0]]).verdict(), "aim missed");
    }
}
