//! The row of etcd's own `benchmark` tool, whose clients use all members.
//!
//! Invariant: a load fails if the tool lists an error, although the tool then exits with status 0.

use cairn_harness::programs;

use super::MEMBERS;
use super::options::TableOptions;
use crate::error::BenchError;
use crate::runner::{Bound, Figure, Server};
use crate::security::Security;
use crate::testbed::Testbed;

pub(super) const SATURATING: [&str; 2] = ["--conns=30", "--clients=500"];
const LISTS: u64 = 10;
/// A single client sends this many times fewer requests than the saturating clients.
const SINGLE_DIVISOR: u64 = 40;

pub(super) async fn measure(options: &TableOptions, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let testbed = Testbed::start(&server.binary.path, &options.dir, MEMBERS, Security::Open).await?;
    let tool = Tool { options, testbed: &testbed };
    let mut figures = Vec::new();
    for (load, must) in [(Load::Put, 0.3), (Load::Get, 0.4)] {
        let summary = tool.saturate(load).await?;
        let cpu = Figure::new(format!("{load:?}: CPU us"), summary.cpu_ms * 1e3);
        figures.push(cpu.bounded(Bound::AtMost, must, 0.2));
        figures.push(Figure::rate(format!("{load:?}: per second"), summary.rate));
        figures.push(Figure::new(format!("{load:?}: p99 ms"), summary.p99_ms));
    }
    let mut lists = Vec::new();
    for load in [Load::Range].into_iter().chain(server.has_range_stream().then_some(Load::RangeStream)) {
        let summary = tool.run(load, LISTS, &[]).await?;
        let cpu = Figure::new(format!("list by {load:?}: CPU ms"), summary.cpu_ms);
        lists.push(cpu.bounded(Bound::AtMost, 0.4, 0.2));
        lists.push(Figure::rate(format!("list by {load:?}: per second"), summary.rate));
        lists.push(Figure::new(format!("list by {load:?}: slowest, ms"), summary.p99_ms));
    }
    // These loads run last, because their puts would change the lists' database.
    for load in [Load::Get, Load::Put] {
        let summary = tool.run(load, options.requests / SINGLE_DIVISOR, &[]).await?;
        figures.push(Figure::new(format!("{load:?}, one client: mean us"), summary.mean_ms * 1e3));
    }
    figures.extend(lists);
    Ok(figures)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    Put,
    Get,
    Range,
    RangeStream,
}

/// The tool, aimed at a cluster.
pub(super) struct Tool<'a> {
    pub(super) options: &'a TableOptions,
    pub(super) testbed: &'a Testbed,
}

impl Tool<'_> {
    pub(super) async fn saturate(&self, load: Load) -> Result<Summary, BenchError> {
        self.run(load, self.options.requests, &SATURATING).await
    }

    async fn run(&self, load: Load, total: u64, flags: &[&str]) -> Result<Summary, BenchError> {
        let before = self.testbed.usage()?;
        let report =
            load.report(self.options, &self.testbed.cluster.client_urls().join(","), total, flags).await?;
        let cpu = self.testbed.usage()?.cpu - before.cpu;
        let summary = Summary::parse(&report, cpu.as_secs_f64() * 1e3 / total as f64);
        summary.map_err(|error| BenchError::Failed(format!("{load:?}: {error}")))
    }
}

impl Load {
    /// Runs the tool, and returns its output.
    pub(super) async fn report(
        self,
        options: &TableOptions,
        endpoints: &str,
        total: u64,
        flags: &[&str],
    ) -> Result<String, BenchError> {
        let keys = format!("--key-space-size={}", options.requests);
        let mut command = tokio::process::Command::from(programs::command(&options.benchmark));
        match self {
            Self::Put => command.args(["put", "--key-size=8", "--val-size=256", "--sequential-keys", &keys]),
            Self::Get => command.args(["range", "foo"]),
            Self::Range => command.args(["range", "", "--prefix"]),
            Self::RangeStream => command.args(["range", "", "--prefix", "--stream"]),
        };
        command.args(["--precise", "--endpoints", endpoints, "--total", &total.to_string()]).args(flags);
        let output =
            command.kill_on_drop(true).output().await.map_err(BenchError::io("running etcd's benchmark"))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(BenchError::Failed(format!("{self:?}: {}: {errors}", output.status)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct Summary {
    /// The CPU time of all members per request.
    cpu_ms: f64,
    rate: f64,
    mean_ms: f64,
    /// With fewer than 100 requests, the time of the slowest.
    p99_ms: f64,
}

impl Summary {
    pub(super) fn parse(report: &str, cpu_ms: f64) -> Result<Self, String> {
        if let Some((_, errors)) = report.split_once("Error distribution:") {
            return Err(format!("requests failed: {}", errors.trim()));
        }
        let number = |label: &str| {
            let rest = report.lines().find_map(|line| line.trim_start().strip_prefix(label));
            let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse::<f64>().ok());
            number.ok_or_else(|| format!("the report lacks {label:?}: {report}"))
        };
        let p99 = number("99% in").or_else(|_| number("Slowest:"))?;
        Ok(Self {
            cpu_ms,
            rate: number("Requests/sec:")?,
            mean_ms: number("Average:")? * 1e3,
            p99_ms: p99 * 1e3,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str =
        "Summary:\n  Slowest:\t2 secs.\n  Average:\t6.25e-02 secs.\n  Requests/sec:\t8207.5\n";

    #[test]
    fn the_p99_of_a_short_load_is_its_slowest_request() {
        let short = Summary { cpu_ms: 1.0, rate: 8207.5, mean_ms: 62.5, p99_ms: 2000.0 };
        assert_eq!(Summary::parse(REPORT, 1.0), Ok(short));
        let long = format!("{REPORT}  99% in 0.5 secs.\n  99.9% in 1 secs.\n");
        assert_eq!(Summary::parse(&long, 1.0).unwrap().p99_ms, 500.0);
    }

    #[test]
    fn a_report_with_errors_or_without_figures_is_rejected() {
        let failed = format!("{REPORT}\nError distribution:\n  [3]\ttimed out\n");
        assert!(Summary::parse(&failed, 1.0).unwrap_err().contains("timed out"));
        assert!(Summary::parse("", 1.0).is_err());
    }
}
