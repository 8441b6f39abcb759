//! The rows that saturate a server with one load of the generator, and what all rows share.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use super::TableOptions;
use crate::disk::synced_disk_bytes;
use crate::error::BenchError;
use crate::load;
use crate::options::{Consistency, Kind, LoadOptions};
use crate::report::{Report, Summary, mebibytes};
use crate::runner::{Figure, Measurement, Server};
use crate::security::Security;
use crate::testbed::Testbed;

/// The number of puts that precede the measurement of the `after-puts` row.
const PUTS_BEFORE: u64 = 100_000;
/// The offered rates of the plot's points, in puts per second.
const RATES: [f64; 10] =
    [500.0, 2_000.0, 5_000.0, 10_000.0, 15_000.0, 20_000.0, 25_000.0, 30_000.0, 40_000.0, 50_000.0];

pub(super) const LINEARIZABLE: Kind = Kind::Range { consistency: Consistency::L, rows: 1 };

/// The idle time after which both servers have passed their deferred writes to the kernel.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The quantities that are measured for every load.
const COLUMNS: [&str; 7] =
    ["ops/s", "p50 us", "p99 us", "p99.9 us", "server CPU us/op", "server RSS MiB", "disk B/op"];

/// The values of [`COLUMNS`]. A value is `None` if it does not apply to the load.
pub(super) type Columns = [Option<f64>; COLUMNS.len()];

/// The measurements of one run of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The values of the figures that the row declares, in their order.
    pub(super) values: Vec<f64>,
    /// The figures that follow them.
    pub(super) others: Vec<Figure>,
}

impl Sample {
    /// Adds the columns of the loads that were run, under their names.
    pub(super) fn with_loads(values: Vec<f64>, loads: Vec<(&str, Columns)>) -> Self {
        let figures = |(load, columns): (&str, Columns)| {
            let figure = move |(name, value): (&str, Option<f64>)| {
                Some(Figure::new(format!("{load}: {name}"), value?))
            };
            Vec::from_iter(COLUMNS.into_iter().zip(columns).filter_map(figure))
        };
        Self { values, others: loads.into_iter().flat_map(figures).collect() }
    }

    /// Creates the sample of a row that declares no figures.
    pub(super) fn of_figures(others: Vec<Figure>) -> Self {
        Self { values: Vec::new(), others }
    }
}

impl From<Vec<f64>> for Sample {
    fn from(values: Vec<f64>) -> Self {
        Self { values, others: Vec::new() }
    }
}

/// A server under test, with the flags of the run.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) server: &'a Server,
    pub(super) options: &'a TableOptions,
}

impl<'a> Target<'a> {
    pub(super) fn binary(&self) -> &'a Path {
        &self.server.binary.path
    }

    /// Returns the binary of a cluster. An older etcd stands in for the v2 API.
    pub(super) fn binary_for(&self, security: Security) -> &'a Path {
        let is_replaced = security == Security::OpenWithV2 && !self.server.binary.cairn;
        if is_replaced { &self.options.etcd_v2 } else { self.binary() }
    }

    /// Returns the parent of the data directories.
    pub(super) fn parent(&self) -> &'a Path {
        &self.options.dir
    }

    pub(super) async fn start(&self, members: usize) -> Result<Testbed, BenchError> {
        Testbed::start(self.binary(), self.parent(), members, Security::Open).await
    }

    /// Returns the options of a load on the first member with the configured duration.
    pub(super) fn load(&self, testbed: &Testbed, conns: usize, clients: usize) -> LoadOptions {
        LoadOptions {
            endpoints: vec![testbed.endpoint()],
            conns,
            clients,
            duration: Some(self.options.duration),
            server_pids: testbed.pids(),
            access: testbed.access.clone(),
            ..LoadOptions::default()
        }
    }

    /// Writes the keys that the load needs, then runs the load. Returns the report and its columns.
    /// Writing the keys is not measured.
    pub(super) async fn measure(
        &self,
        kind: Kind,
        load: &LoadOptions,
    ) -> Result<(Report, Columns), BenchError> {
        load::fill(kind, load).await?;
        let before = match kind.writes_keys() {
            true => self.settled_disk_bytes().await,
            false => None,
        };
        let load = LoadOptions { filled: true, ..load.clone() };
        let report = check_report(load::run(kind, &load).await?)?;
        let mut columns = columns(&report);
        if let Some(before) = before
            && let Some(after) = self.settled_disk_bytes().await
        {
            columns[6] = Some(after.saturating_sub(before) as f64 / report.operations.max(1) as f64);
        }
        Ok((report, columns))
    }

    /// Returns the bytes written to the disk after an idle period and a sync, so that a server's deferred
    /// writes are included.
    async fn settled_disk_bytes(&self) -> Option<u64> {
        tokio::time::sleep(IDLE_TIME).await;
        synced_disk_bytes(self.parent())
    }

    /// Runs a short put load, so that the measurement excludes first-use costs of connections and files.
    pub(super) async fn warm_up(&self, load: &LoadOptions) -> Result<(), BenchError> {
        let duration = Some(self.options.duration.min(Duration::from_secs(1)));
        let warm_up = LoadOptions { conns: 10, clients: 100, duration, rate: None, ..load.clone() };
        load::run(Kind::Put, &warm_up).await.map(drop)
    }
}

/// Returns a report's columns, without the bytes written to the disk.
pub(super) fn columns(report: &Report) -> Columns {
    let latency = report.watch_us.unwrap_or(report.latency_us);
    let mut columns = [None; COLUMNS.len()];
    columns[0] = Some(report.throughput);
    columns[1] = Some(latency.p50 as f64);
    columns[2] = Some(latency.p99 as f64);
    columns[3] = Some(latency.p999 as f64);
    columns[4] = report.server.map(|used| used.cpu_us_per_op);
    columns[5] = report.server.map(|used| mebibytes(used.rss_bytes));
    columns
}

/// Returns the report if no operation failed, and the first error otherwise.
pub(super) fn check_report(report: Report) -> Result<Report, BenchError> {
    match report.errors.iter().next() {
        None => Ok(report),
        Some((text, count)) => {
            Err(BenchError::Failed(format!("{count} operations of the load {} failed: {text}", report.load)))
        }
    }
}

pub(super) fn cpu_us(report: &Report) -> f64 {
    report.server.map_or(0.0, |used| used.cpu_us_per_op)
}

pub(super) fn rate(report: &Report) -> f64 {
    report.throughput
}

/// One load on a new cluster. Its clients use the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) kind: Kind,
    pub(super) conns: usize,
    pub(super) clients: usize,
    pub(super) members: usize,
    pub(super) security: Security,
    pub(super) keys: u64,
    /// Operations per second, or `None` for a closed loop.
    pub(super) rate: Option<f64>,
}

impl Load {
    pub(super) const fn new(kind: Kind, conns: usize, clients: usize) -> Self {
        Self { kind, conns, clients, members: 1, security: Security::Open, keys: 10_000, rate: None }
    }

    /// Runs the load, and takes the row's values from its report.
    pub(super) fn run<'a>(
        self,
        target: Target<'a>,
        values: &'static [fn(&Report) -> f64],
    ) -> Measurement<'a, Sample> {
        Box::pin(async move {
            let Self { kind, conns, clients, members, security, keys, rate } = self;
            let testbed =
                Testbed::start(target.binary_for(security), target.parent(), members, security).await?;
            let leader = if members > 1 { testbed.cluster.leader_async().await?.index } else { 0 };
            let endpoints = vec![testbed.cluster.client_url(leader)];
            let load = LoadOptions { endpoints, keys, rate, ..target.load(&testbed, conns, clients) };
            if matches!(kind, Kind::Put | Kind::Txn { .. } | Kind::Stm | Kind::Http(_)) {
                target.warm_up(&load).await?;
            }
            let (report, columns) = target.measure(kind, &load).await?;
            Ok(Sample::with_loads(
                values.iter().map(|value| value(&report)).collect(),
                vec![(kind.name(), columns)],
            ))
        })
    }
}

pub(super) async fn after_puts(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = target.load(&testbed, 100, 1000);
    let puts = LoadOptions { duration: None, total: Some(PUTS_BEFORE), ..load.clone() };
    check_report(load::run(Kind::Put, &puts).await?)?;
    let (gets, get_columns) = target.measure(LINEARIZABLE, &load).await?;
    let load = LoadOptions { conns: 10, clients: 100, ..load };
    let (txns, txn_columns) = target.measure(Kind::Txn { reads: 0, writes: 1 }, &load).await?;
    let loads = vec![("get", get_columns), ("txn", txn_columns)];
    Ok(Sample::with_loads(vec![gets.throughput, txns.throughput], loads))
}

/// Latency at one offered rate of puts.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Point {
    /// Puts offered per second.
    pub(super) offered: f64,
    /// Puts completed per second.
    pub(super) done: f64,
    /// The median time from a put's scheduled start to its response, in microseconds.
    pub(super) p50_us: u64,
    /// The 99th percentile of that time.
    pub(super) p99_us: u64,
    /// The 99.9th percentile of that time.
    pub(super) p999_us: u64,
}

/// Measures latency at increasing offered rates, until each server can no longer keep up. Both servers run
/// throughout and are measured alternately at each rate. The idle server uses almost no CPU time.
pub(super) async fn offered(targets: [Target<'_>; 2]) -> Result<[Vec<Point>; 2], BenchError> {
    let mut points = [Vec::new(), Vec::new()];
    let mut testbeds = Vec::new();
    for target in &targets {
        let testbed = target.start(1).await?;
        target.warm_up(&target.load(&testbed, 100, 1000)).await?;
        testbeds.push(testbed);
    }
    let mut keep_up = [true; 2];
    for rate in RATES {
        for (server, target) in targets.iter().enumerate() {
            if !keep_up[server] {
                continue;
            }
            let load = LoadOptions { rate: Some(rate), ..target.load(&testbeds[server], 100, 1000) };
            let report = load::run(Kind::Put, &load).await?;
            let Summary { p50, p99, p999, .. } = report.latency_us;
            let done = report.throughput;
            points[server].push(Point { offered: rate, done, p50_us: p50, p99_us: p99, p999_us: p999 });
            keep_up[server] = done >= rate * 0.9;
        }
    }
    Ok(points)
}
