//! The rows that run a load. Each function starts a server, prepares its data, runs the load and selects the
//! row's figures.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use super::CompareOptions;
use crate::disk::disk_bytes;
use crate::drive::Measurements;
use crate::error::BenchError;
use crate::load;
use crate::options::{Consistency, HttpCall, Kind, LoadOptions};
use crate::report::{Report, Summary, mebibytes};
use crate::runner::Server;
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
pub(super) const COLUMNS: [&str; 7] =
    ["ops/s", "p50 us", "p99 us", "p99.9 us", "server CPU us/op", "server RSS MiB", "disk B/op"];

/// The values of [`COLUMNS`]. A value is `None` if it does not apply to the load.
pub(super) type Columns = [Option<f64>; COLUMNS.len()];

/// The measurements of one run of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The row's figures, in the order of the row's definition.
    pub(super) values: Vec<f64>,
    /// The loads that were run, by name.
    pub(super) loads: Vec<(&'static str, Columns)>,
}

impl From<Vec<f64>> for Sample {
    fn from(values: Vec<f64>) -> Self {
        Self { values, loads: Vec::new() }
    }
}

/// A server under test and the directory for its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) server: &'static str,
    pub(super) binary: &'a Path,
    pub(super) parent: &'a Path,
    pub(super) options: &'a CompareOptions,
}

impl<'a> Target<'a> {
    pub(super) fn new(server: &'a Server, parent: &'a Path, options: &'a CompareOptions) -> Self {
        Self { server: server.binary.label(), binary: &server.binary.path, parent, options }
    }

    pub(super) async fn start(&self, members: usize) -> Result<Testbed, BenchError> {
        Testbed::start(self.binary, self.parent, members, Security::Open).await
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
        let sync = tokio::process::Command::new("sync").arg("-f").arg(self.parent).status().await;
        sync.ok().filter(std::process::ExitStatus::success)?;
        disk_bytes(self.parent)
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

/// Like [`check_report`], for a load without a report.
pub(crate) fn check_measurements(measured: Measurements) -> Result<Measurements, BenchError> {
    match measured.errors.first_key_value() {
        None => Ok(measured),
        Some((text, count)) => Err(BenchError::Failed(format!("{count} operations failed: {text}"))),
    }
}

pub(super) fn cpu_us(report: &Report) -> f64 {
    report.server.map_or(0.0, |used| used.cpu_us_per_op)
}

pub(super) async fn put(target: Target<'_>, members: usize) -> Result<Sample, BenchError> {
    let testbed = target.start(members).await?;
    let endpoints = vec![testbed.cluster.client_url(testbed.cluster.leader_async().await?.index)];
    let load = LoadOptions { endpoints, ..target.load(&testbed, 100, 1000) };
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Put, &load).await?;
    let values = vec![cpu_us(&report), report.throughput, report.latency_us.p99 as f64];
    Ok(Sample { values, loads: vec![("put", columns)] })
}

pub(super) async fn put_alone(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = target.load(&testbed, 1, 1);
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Put, &load).await?;
    Ok(Sample { values: vec![report.throughput], loads: vec![("put", columns)] })
}

pub(super) async fn get(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = LoadOptions { keys: 100, ..target.load(&testbed, 100, 1000) };
    let (report, columns) = target.measure(LINEARIZABLE, &load).await?;
    Ok(Sample { values: vec![cpu_us(&report), report.throughput], loads: vec![("get", columns)] })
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
    Ok(Sample { values: vec![gets.throughput, txns.throughput], loads })
}

pub(super) async fn range(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = target.load(&testbed, 1, 1);
    let kind = Kind::Range { consistency: Consistency::S, rows: 10_000 };
    let (report, columns) = target.measure(kind, &load).await?;
    Ok(Sample { values: vec![report.latency_us.p50 as f64], loads: vec![("range", columns)] })
}

pub(super) async fn txn(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = target.load(&testbed, 10, 100);
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Txn { reads: 0, writes: 10 }, &load).await?;
    Ok(Sample { values: vec![report.throughput], loads: vec![("txn", columns)] })
}

pub(super) async fn stm(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = LoadOptions { keys: 1_000, ..target.load(&testbed, 10, 100) };
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Stm, &load).await?;
    Ok(Sample { values: vec![report.throughput], loads: vec![("stm", columns)] })
}

/// Measures requests over HTTP/1.1. Each client has its own connection.
pub(super) async fn http(target: Target<'_>, call: HttpCall) -> Result<Sample, BenchError> {
    let v2 = matches!(call, HttpCall::V2Get | HttpCall::V2Set);
    let (binary, security) = match target.server {
        "etcd" if v2 => (target.options.etcd_v2.as_path(), Security::OpenWithV2),
        _ if v2 => (target.binary, Security::OpenWithV2),
        _ => (target.binary, Security::Open),
    };
    let testbed = Testbed::start(binary, target.parent, 1, security).await?;
    let load = LoadOptions { keys: 100, ..target.load(&testbed, 2, 100) };
    target.warm_up(&load).await?;
    let (report, columns) = target.measure(Kind::Http(call), &load).await?;
    Ok(Sample { values: vec![cpu_us(&report), report.throughput], loads: vec![("http", columns)] })
}

pub(super) async fn lease(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let (report, columns) = target.measure(Kind::Lease { ttl: 60 }, &target.load(&testbed, 10, 100)).await?;
    Ok(Sample { values: vec![cpu_us(&report)], loads: vec![("keepalive", columns)] })
}

pub(super) async fn watch(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = LoadOptions { rate: Some(100.0), ..target.load(&testbed, 10, 10) };
    let (report, columns) = target.measure(Kind::Watch { streams: 10, watchers: 10 }, &load).await?;
    let p99 = report.watch_us.map_or(0.0, |watch| watch.p99 as f64);
    Ok(Sample { values: vec![p99], loads: vec![("put to event", columns)] })
}

pub(super) async fn watch_many(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let load = LoadOptions { keys: 1, rate: Some(1.0), ..target.load(&testbed, 10, 1) };
    let (report, columns) = target.measure(Kind::Watch { streams: 10, watchers: 1_000 }, &load).await?;
    let last = report.watch_us.map_or(0.0, |watch| watch.max as f64);
    Ok(Sample { values: vec![last], loads: vec![("put to event", columns)] })
}

pub(super) async fn fan_out(target: Target<'_>) -> Result<Sample, BenchError> {
    const WATCHERS: usize = 1_000;
    let testbed = target.start(1).await?;
    let load = target.load(&testbed, 10, 10);
    let kind = Kind::Watch { streams: 10, watchers: WATCHERS / 10 };
    let (report, columns) = target.measure(kind, &load).await?;
    Ok(Sample {
        values: vec![WATCHERS as f64 * 1e6 / cpu_us(&report)],
        loads: vec![("put to event", columns)],
    })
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
