//! Collects the runs, and renders them as text.

use std::fmt::Write as _;
use std::time::Duration;

use super::judge::{self, Line};
use super::{Bound, Figure, Plot, SHARE_MAX, Schedule, Server, costs};
use crate::machine::Machine;
use crate::report::plain_table;

/// All runs so far.
#[derive(Debug, Default)]
pub struct Outcome {
    pub(super) command: &'static str,
    pub(super) setting: String,
    pub(super) machine: Machine,
    /// The names of the servers. Cairn is the last.
    pub(super) servers: Vec<String>,
    baselines: usize,
    /// The name and the description of each row.
    pub(super) rows: Vec<(String, String)>,
    /// The median time of a 4 KiB write and its fdatasync before each round, in microseconds.
    pub(super) sync_us: Vec<u64>,
    pub(super) runs: Vec<Run>,
    /// The number of runs that were discarded because other processes disturbed them.
    pub(super) repeated: usize,
    pub(super) plot: Option<Plot>,
}

/// One row on one server.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) round: usize,
    pub(super) row: String,
    /// `None` for the plot, which runs all servers at once.
    pub(super) server: Option<usize>,
    pub(super) took: Duration,
    /// The cores that other processes used meanwhile.
    pub(super) other_cores: f64,
    pub(super) figures: Result<Vec<Figure>, String>,
}

impl Run {
    pub(super) fn is_disturbed(&self) -> bool {
        self.other_cores > SHARE_MAX
    }
}

impl Outcome {
    pub(super) fn new(schedule: &Schedule<'_>) -> Self {
        Self {
            command: schedule.command,
            setting: format!("--rounds {} {}", schedule.rounds, schedule.setting),
            machine: schedule.machine.clone(),
            servers: schedule.servers.iter().map(Server::name).collect(),
            baselines: schedule.baselines,
            rows: schedule.jobs.iter().map(|job| (job.row.clone(), job.work.clone())).collect(),
            ..Self::default()
        }
    }

    /// Returns the number of missed `must` bounds plus the number of failed runs.
    pub fn failures(&self) -> usize {
        self.lines().iter().filter(|line| !line.holds(line.figure.must)).count() + self.failed_runs()
    }

    /// Returns the number of failed runs.
    pub fn failed_runs(&self) -> usize {
        self.runs.iter().filter(|run| run.figures.is_err()).count()
    }

    /// Renders the outcome as text. `plot-table` reads the columns up to `ratio`.
    pub fn table(&self) -> String {
        let lines = self.lines();
        let (costs, others): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.figure.cost.is_some());
        let mut text = String::new();
        if !others.is_empty() {
            text += &self.figures(&others);
        }
        if !costs.is_empty() {
            text += &costs::table(&costs, &self.servers);
        }
        text.extend(self.rows.iter().map(|(row, work)| format!("{row:17} {work}\n")));
        let held = |bound: fn(&Figure) -> Bound| {
            let bounded = || lines.iter().filter(|line| bound(line.figure) != Bound::Free);
            let held = bounded().filter(|line| line.holds(bound(line.figure)));
            format!("{} of {}", held.count(), bounded().count())
        };
        let (must, aim) = (held(|figure| figure.must), held(|figure| figure.aim));
        let busy = self.runs.iter().filter(|run| run.is_disturbed()).count();
        let Self { setting, sync_us, repeated, .. } = self;
        let Machine { date, time, commit, processor, memory_gib, kernel, .. } = &self.machine;
        let _ = write!(
            text,
            "\nmust: {must} hold; aim: {aim} hold\n\
             {date} {time} UTC, commit {commit}; {processor}, {memory_gib} GiB, Linux {kernel}\n\
             a write of 4 KiB and its sync take {sync_us:?} us\n{setting}\n\
             medians (min-max); the ratio is to the best etcd; the clients share the cores\n\
             busy: {busy} runs during which other processes used more than {SHARE_MAX} cores; \
             {repeated} more runs were repeated\n"
        );
        let outside_table = self.runs.iter().filter(|run| run.figures.is_err() || run.server.is_none());
        text.extend(outside_table.map(|run| self.describe(run)));
        text
    }

    fn figures(&self, lines: &[&Line<'_>]) -> String {
        let mut header = vec!["row", "figure"];
        header.extend(self.servers.iter().map(String::as_str));
        header.extend(["ratio", "must", "aim", "verdict", "runs", "busy"]);
        let mut table = plain_table(&header);
        for row in lines.chunk_by(|line, next| line.row == next.row) {
            table.add_row(cells(row[0]).into_iter().chain(self.run_counts(row[0].row)));
            table.add_rows(row[1..].iter().copied().map(cells));
        }
        format!("{table}\n\n")
    }

    pub(super) fn lines(&self) -> Vec<Line<'_>> {
        judge::lines(&self.runs, self.servers.len(), self.baselines)
    }

    pub(super) fn server_of(&self, run: &Run) -> &str {
        run.server.map_or("all servers", |server| &self.servers[server])
    }

    pub(super) fn describe(&self, run: &Run) -> String {
        let Run { round, row, other_cores, .. } = run;
        let (server, seconds) = (self.server_of(run), run.took.as_secs());
        let line = |figure: &Figure| format!("{:>10}  {}\n", number(figure.value), figure.name);
        let body = match &run.figures {
            Ok(figures) => figures.iter().map(line).collect(),
            Err(error) => format!("FAILED: {error}\n"),
        };
        format!(
            "round {round}, {row}, {server}: {seconds} s; other processes used {other_cores:.2} cores\n{body}"
        )
    }

    /// Formats a row's `runs` and `busy` cells: the successful runs of each server, and how many were disturbed.
    fn run_counts(&self, row: &str) -> [String; 2] {
        let runs = || self.runs.iter().filter(|run| run.row == row && run.figures.is_ok());
        let count = |server| runs().filter(|run| run.server == Some(server)).count().to_string();
        let counts: Vec<String> = (0..self.servers.len()).map(count).collect();
        let busy = runs().filter(|run| run.is_disturbed()).count();
        [counts.join("/"), if busy == 0 { String::new() } else { busy.to_string() }]
    }
}

fn cells(line: &Line<'_>) -> Vec<String> {
    let Figure { name, must, aim, .. } = line.figure;
    let mut cells = vec![line.row.to_owned(), name.to_string()];
    cells.extend(line.values.iter().map(|rounds| {
        let extreme = |pick: fn(f64, f64) -> f64| number(rounds.iter().copied().fold(f64::NAN, pick));
        match line.summary(rounds) {
            None => "-".to_owned(),
            Some(value) if rounds.len() == 1 => number(value),
            Some(value) => format!("{} ({}-{})", number(value), extreme(f64::min), extreme(f64::max)),
        }
    }));
    let ratio = line.ratio().map_or("-".to_owned(), |ratio| format!("{ratio:.3}"));
    cells.extend([ratio, must.to_string(), aim.to_string(), line.verdict().to_owned()]);
    cells
}

/// Formats a number with at least three digits.
pub(super) fn number(number: f64) -> String {
    match number {
        number if number < 10.0 => format!("{number:.2}"),
        number if number < 100.0 => format!("{number:.1}"),
        number => format!("{number:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::{Cost, results};

    fn outcome(servers: &[&str], runs: Vec<Run>) -> Outcome {
        Outcome {
            servers: servers.iter().map(|name| (*name).to_owned()).collect(),
            baselines: servers.len() - 1,
            runs,
            ..Outcome::default()
        }
    }

    fn run(row: &str, server: usize, figures: Result<Vec<Figure>, String>) -> Run {
        let (row, server) = (row.to_owned(), Some(server));
        Run { round: 1, row, server, took: Duration::ZERO, other_cores: 0.1, figures }
    }

    fn rate(value: f64) -> Figure {
        Figure::rate("ops/s", value).bounded(Bound::AtLeast, 2.0, 2.5)
    }

    /// Returns the cells of the first line that contains `part`.
    fn cells_with<'a>(table: &'a str, part: &str) -> Vec<&'a str> {
        let line = table.lines().find(|line| line.contains(part)).unwrap();
        line.trim_matches('|').split('|').map(str::trim).collect()
    }

    #[test]
    fn a_failed_run_is_a_failure_and_keeps_the_other_figures() {
        let runs = vec![
            run("txn", 0, Err("no start".to_owned())),
            run("txn", 1, Ok(vec![rate(10.0)])),
            run("txn", 2, Ok(vec![rate(20.0)])),
        ];
        let outcome = outcome(&["old", "new", "cairn"], runs);
        let table = outcome.table();
        assert!(table.contains("must holds") && table.contains("0/1/1"), "{table}");
        assert!(table.contains("round 1, txn, old") && table.contains("FAILED: no start"), "{table}");
        assert_eq!((outcome.failures(), outcome.failed_runs()), (1, 1));
    }

    #[test]
    fn a_row_that_failed_on_its_only_etcd_misses_its_ratios() {
        let runs = vec![
            run("txn", 0, Err("no start".to_owned())),
            run("txn", 1, Ok(vec![rate(9_000.0)])),
            run("stm", 0, Ok(vec![rate(1_000.0)])),
            run("stm", 1, Ok(vec![rate(3_000.0)])),
        ];
        let outcome = outcome(&["etcd", "cairn"], runs);
        let table = outcome.table();
        assert!(cells_with(&table, "| txn").contains(&"MISSED"), "{table}");
        assert!(table.contains("must: 1 of 2 hold"), "{table}");
        assert_eq!((outcome.failures(), outcome.failed_runs()), (2, 1));
    }

    #[test]
    fn costs_are_listed_worst_first_and_the_last_release_is_no_baseline() {
        let costs = |[get, put, bytes]: [f64; 3]| {
            let figures = [("get", Cost::Cpu, get), ("put", Cost::Cpu, put), ("put", Cost::Bytes, bytes)];
            Ok(figures.map(|(load, cost, value)| Figure::cost(load, cost, value)).into())
        };
        let values = [[100.0, 100.0, 1_000.0], [10.0, 150.0, 500.0], [20.0, 80.0, 1_500.0]];
        let runs = values.into_iter().enumerate().map(|(server, values)| run("tls", server, costs(values)));
        let outcome = Outcome { baselines: 1, ..outcome(&["etcd", "old", "new"], runs.collect()) };
        let table = outcome.table();
        assert!(table.find("tls/put") < table.find("tls/get"), "{table}");
        let put = ["tls/put", "0.80", "100; 150; 80.0", "", "", "1.50", "1000; 500; 1500", "disk B/op"];
        assert_eq!(cells_with(&table, "tls/put"), put);
        assert!(
            table.contains("CPU us/op, old: 1 up to 0.25, 0 up to 0.5, 0 up to 1, 0 up to 1.2, 1 above"),
            "{table}"
        );
        assert!(
            table.contains("CPU us/op, new: 1 up to 0.25, 0 up to 0.5, 1 up to 1, 0 up to 1.2, 0 above"),
            "{table}"
        );
        assert_eq!(outcome.failures(), 1);
    }

    #[test]
    fn the_results_have_medians_ratios_and_disturbed_runs() {
        let cost = Figure::new("cost", 5.0).bounded(Bound::AtMost, 0.5, 0.2);
        let rounds = [(0, 1_000.0), (1, 2_200.0), (0, 1_100.0), (1, 2_300.0)];
        let mut runs = rounds.map(|(server, value)| run("put", server, Ok(vec![rate(value), cost.clone()])));
        runs[2].other_cores = 0.3;
        let outcome = Outcome { command: "table", ..outcome(&["etcd 3.7.1", "cairn 0.4.0"], runs.into()) };
        // The cost equals etcd's.
        assert_eq!(outcome.failures(), 1);

        let directory = tempfile::tempdir().unwrap();
        let stem = results::write(&outcome, directory.path()).unwrap();
        let read = |extension: &str| std::fs::read_to_string(stem.with_extension(extension)).unwrap();
        let text = read("txt");
        assert_eq!(cells_with(&text, "figure")[..5], ["row", "figure", "etcd 3.7.1", "cairn 0.4.0", "ratio"]);
        let cells = cells_with(&text, "ops/s");
        assert_eq!(cells[..5], ["put", "ops/s", "1050 (1000-1100)", "2250 (2200-2300)", "2.143"]);
        assert_eq!(cells[5..], [">= 2.00x", ">= 2.50x", "must holds", "2/2", "1"]);
        assert_eq!(cells_with(&text, "cost")[0], "put");
        let json: serde_json::Value = serde_json::from_str(&read("json")).unwrap();
        assert_eq!(json["figures"][0]["values"][1][1], 2_300.0);
    }
}
