//! Collects the runs of `table`, and judges Cairn's median of each figure against the best median of an etcd.
//!
//! Invariant: a bound on a ratio does not hold without a baseline.

use std::fmt::Write as _;
use std::path::Path;

use super::figure::Figure;
use super::options::{Row, TableOptions};
use super::server::Server;
use crate::compare::{Bound, SHARE_MAX, number, spread};
use crate::error::BenchError;
use crate::machine::Machine;
use crate::median::median;
use crate::report::plain_table;

/// All runs so far.
#[derive(Debug)]
pub struct Outcome {
    /// The names of the servers. Cairn is the last.
    servers: Vec<String>,
    /// The machine and the sizes.
    setting: String,
    runs: Vec<Run>,
}

/// One row on one server.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) round: usize,
    pub(super) row: Row,
    pub(super) server: usize,
    pub(super) seconds: u64,
    /// The cores that other processes used meanwhile.
    pub(super) other_cores: f64,
    pub(super) figures: Result<Vec<Figure>, String>,
}

impl Outcome {
    pub(super) fn new(machine: &Machine, options: &TableOptions, servers: &[Server]) -> Self {
        let Machine { date, time, commit, processor, memory_gib, kernel, .. } = machine;
        let TableOptions {
            rounds, duration, compaction_interval, nodes, requests, cold_keys, gigabytes, ..
        } = options;
        let setting = format!(
            "{date} {time} UTC, commit {commit}; {processor}, {memory_gib} GiB, Linux {kernel}\n\
             medians (min-max); the ratio is to the best etcd; the clients share the cores\n\
             --rounds {rounds} --duration {duration:?} --compaction-interval {compaction_interval:?} \
             --nodes {nodes} --requests {requests} --cold-keys {cold_keys} --gigabytes {gigabytes}"
        );
        Self { servers: servers.iter().map(Server::name).collect(), setting, runs: Vec::new() }
    }

    pub(super) fn add(&mut self, run: Run) {
        self.runs.push(run);
    }

    /// Returns the number of missed `must` bounds plus the number of failed runs.
    pub fn failures(&self) -> usize {
        let missed = self.lines().into_iter().filter(|line| !line.holds(line.figure.must));
        missed.count() + self.failed_runs().count()
    }

    /// Renders the outcome as text.
    pub fn table(&self) -> String {
        let mut header = vec!["row", "figure"];
        header.extend(self.servers.iter().map(String::as_str));
        header.extend(["ratio", "must", "aim", "verdict"]);
        let mut table = plain_table(&header);
        table.add_rows(self.lines().iter().map(Line::cells));
        let mut text = format!("{table}\n\n{}\n", self.setting);
        let busy = self.runs.iter().filter(|run| run.other_cores > SHARE_MAX).count();
        let _ = writeln!(
            text,
            "other processes used over {SHARE_MAX} cores in {busy} of {} runs",
            self.runs.len()
        );
        text.extend(self.failed_runs().map(|run| self.describe(run)));
        text
    }

    pub(super) fn describe(&self, run: &Run) -> String {
        let Run { round, row, seconds, other_cores, .. } = run;
        let server = &self.servers[run.server];
        let line = |figure: &Figure| format!("{:>10}  {}\n", number(figure.value), figure.name);
        let body = match &run.figures {
            Ok(figures) => figures.iter().map(line).collect(),
            Err(error) => format!("FAILED: {error}\n"),
        };
        format!(
            "round {round}, {row}, {server}: {seconds} s; other processes used {other_cores:.2} cores\n{body}"
        )
    }

    /// Writes the table and all runs to a file in `directory`.
    pub(super) fn write(&self, directory: &Path, machine: &Machine) -> Result<(), BenchError> {
        let time = machine.time.replace(':', "");
        let path = directory.join(format!("table-{}-{time}-{}.txt", machine.date, machine.commit));
        let runs: String = self.runs.iter().map(|run| self.describe(run)).collect();
        let text = format!("{}\n{runs}", self.table());
        std::fs::create_dir_all(directory)
            .map_err(BenchError::io(format!("creating {}", directory.display())))?;
        std::fs::write(&path, text).map_err(BenchError::io(format!("writing {}", path.display())))
    }

    fn failed_runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(|run| run.figures.is_err())
    }

    fn lines(&self) -> Vec<Line<'_>> {
        let mut lines: Vec<Line<'_>> = Vec::new();
        for run in &self.runs {
            for figure in run.figures.iter().flatten() {
                let known =
                    lines.iter().position(|line| line.row == run.row && line.figure.name == figure.name);
                let index = known.unwrap_or(lines.len());
                if known.is_none() {
                    lines.push(Line { row: run.row, figure, values: vec![Vec::new(); self.servers.len()] });
                }
                lines[index].values[run.server].push(figure.value);
            }
        }
        lines
    }
}

/// A figure with its values, by server and round.
struct Line<'a> {
    row: Row,
    figure: &'a Figure,
    values: Vec<Vec<f64>>,
}

impl Line<'_> {
    /// Returns the medians of the best etcd and of Cairn.
    fn medians(&self) -> (Option<f64>, Option<f64>) {
        let mut medians = self.values.iter().map(|values| (!values.is_empty()).then(|| median(values)));
        let cairn = medians.next_back().flatten();
        (self.figure.best_of(medians.flatten()), cairn)
    }

    fn holds(&self, bound: Bound) -> bool {
        match self.medians() {
            (Some(baseline), Some(cairn)) => bound.holds(baseline, cairn),
            (None, Some(cairn)) => !bound.is_ratio() && bound.holds(0.0, cairn),
            (_, None) => bound == Bound::Free,
        }
    }

    fn cells(&self) -> Vec<String> {
        let Figure { name, must, aim, .. } = self.figure;
        let mut cells = vec![self.row.to_string(), name.clone()];
        cells.extend(self.values.iter().map(|values| match values[..] {
            [] => "-".to_owned(),
            [value] => number(value),
            _ => format!("{} {}", number(median(values)), spread(values)),
        }));
        let ratio = match self.medians() {
            (Some(baseline), Some(cairn)) => format!("{:.3}", cairn / baseline),
            _ => "-".to_owned(),
        };
        let verdict = match must {
            Bound::Free => "",
            _ if self.holds(*aim) => "aim holds",
            _ if self.holds(*must) => "must holds",
            _ => "MISSED",
        };
        cells.extend([ratio, must.to_string(), aim.to_string(), verdict.to_owned()]);
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an outcome with the rounds of two etcds and of Cairn.
    fn outcome(values: [&[f64]; 3]) -> Outcome {
        let mut outcome =
            Outcome { servers: vec![String::new(); 3], setting: String::new(), runs: Vec::new() };
        for (server, values) in values.into_iter().enumerate() {
            for &value in values {
                let cost = Figure::new("cost", value).bounded(Bound::AtMost, 0.5, 0.2);
                outcome.add(run(server, Ok(vec![cost, Figure::rate("rate", value)])));
            }
        }
        outcome
    }

    fn run(server: usize, figures: Result<Vec<Figure>, String>) -> Run {
        Run { round: 1, row: Row::Benchmark, server, seconds: 0, other_cores: 0.0, figures }
    }

    #[test]
    fn the_baseline_is_the_best_median_of_each_figure() {
        let outcome = outcome([&[1.0, 20.0, 21.0], &[9.0, 10.0, 99.0], &[6.0]]);
        let medians: Vec<_> = outcome.lines().iter().map(Line::medians).collect();
        assert_eq!(medians, [(Some(10.0), Some(6.0)), (Some(20.0), Some(6.0))]);
        assert_eq!(outcome.failures(), 1);
    }

    #[test]
    fn a_ratio_needs_the_figure_of_one_etcd() {
        assert_eq!(outcome([&[], &[10.0], &[4.0]]).failures(), 0);
        assert_eq!(outcome([&[], &[], &[0.0]]).failures(), 1);
    }

    #[test]
    fn a_failed_run_is_a_failure_and_keeps_the_other_figures() {
        let mut outcome = outcome([&[], &[10.0], &[4.0]]);
        outcome.add(run(0, Err("no start".to_owned())));
        let table = outcome.table();
        assert!(table.contains("must holds") && table.contains("FAILED: no start"), "{table}");
        assert_eq!(outcome.failures(), 1);
    }
}
