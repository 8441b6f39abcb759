//! The report of a load, as a text table or as JSON. Times are in microseconds.

use std::collections::BTreeMap;

use cairn_harness::usage::Usage;
use comfy_table::{CellAlignment, Table, presets};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::drive::Measurements;
use crate::options::{Kind, LoadOptions};
use crate::watch::WatchMeasurements;

/// The number of reported quantiles per halving of the distance to 100%.
const QUANTILE_TICKS: u32 = 5;

/// Summary statistics of a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[allow(missing_docs)]
pub struct Summary {
    pub count: u64,
    pub mean: f64,
    pub min: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub p9999: u64,
    pub max: u64,
}

impl From<&Histogram<u64>> for Summary {
    fn from(histogram: &Histogram<u64>) -> Self {
        if histogram.is_empty() {
            return Self::default();
        }
        let at = |quantile| histogram.value_at_quantile(quantile);
        Self {
            count: histogram.len(),
            mean: histogram.mean(),
            min: histogram.min(),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: histogram.max(),
        }
    }
}

/// The resources that a process used during the load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct ResourceUsage {
    /// User and system microseconds per successful operation.
    pub cpu_us_per_op: f64,
    /// Page cache dirtied per successful operation; see [`Usage::dirtied_bytes`].
    pub dirtied_bytes_per_op: f64,
    /// Resident memory at the end of the load.
    pub rss_bytes: u64,
    /// Peak resident memory of the process.
    pub rss_peak_bytes: u64,
}

impl ResourceUsage {
    /// Computes the usage between two readings.
    pub fn new(before: Usage, after: Usage, operations: u64) -> Self {
        let operations = operations.max(1) as f64;
        Self {
            cpu_us_per_op: after.cpu.saturating_sub(before.cpu).as_micros() as f64 / operations,
            dirtied_bytes_per_op: after.dirtied_bytes.saturating_sub(before.dirtied_bytes) as f64
                / operations,
            rss_bytes: after.rss_bytes,
            rss_peak_bytes: after.rss_peak_bytes,
        }
    }
}

/// The result of one load.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The name of the load.
    pub load: String,
    /// `closed` or `open`.
    #[serde(rename = "loop")]
    pub pace: &'static str,
    /// The number of HTTP/2 connections.
    pub conns: usize,
    /// The number of clients.
    pub clients: usize,
    /// The number of successful operations.
    pub operations: u64,
    /// The number of failures by error message.
    pub errors: BTreeMap<String, u64>,
    /// The duration of the load.
    pub seconds: f64,
    /// Successful operations per second.
    pub throughput: f64,
    /// The time from an operation's due time (in a closed loop, from sending) to its response.
    pub latency_us: Summary,
    /// The time from sending an operation to its response.
    pub service_us: Summary,
    /// For a closed loop, the latency corrected for coordinated omission. HdrHistogram adds the operations
    /// that a client would have sent during a slow operation, at intervals of the median latency.
    pub corrected_us: Option<Summary>,
    /// The complete histogram of `latency_us`, as pairs of quantile and latency.
    pub latency_quantiles: Vec<(f64, u64)>,
    /// The time from sending a put to receiving its event at a watcher.
    pub watch_us: Option<Summary>,
    /// The number of successful operations in each second.
    pub per_second: Vec<u64>,
    /// The generator's resource usage.
    pub generator: ResourceUsage,
    /// The servers' resource usage.
    pub server: Option<ResourceUsage>,
}

impl Report {
    /// Creates the report of a finished load.
    pub fn new(
        kind: Kind,
        options: &LoadOptions,
        measured: &Measurements,
        used: (ResourceUsage, Option<ResourceUsage>),
    ) -> Self {
        let seconds = measured.elapsed.as_secs_f64();
        let latency = &measured.latency;
        let closed = options.rate.is_none() && !latency.is_empty();
        let quantiles = latency.iter_quantiles(QUANTILE_TICKS);
        Self {
            load: kind.name().to_owned(),
            pace: if options.rate.is_some() { "open" } else { "closed" },
            conns: options.conns,
            clients: options.clients,
            operations: measured.done(),
            errors: measured.errors.clone(),
            seconds,
            throughput: if seconds > 0.0 { measured.done() as f64 / seconds } else { 0.0 },
            latency_us: latency.into(),
            service_us: (&measured.service).into(),
            corrected_us: closed
                .then(|| (&latency.clone_correct(latency.value_at_quantile(0.5).max(1))).into()),
            latency_quantiles: quantiles
                .map(|at| (at.quantile_iterated_to(), at.value_iterated_to()))
                .collect(),
            watch_us: None,
            per_second: measured.per_second.clone(),
            generator: used.0,
            server: used.1,
        }
    }

    /// Adds the watchers' measurements.
    pub fn add_watched(&mut self, watched: WatchMeasurements) {
        self.watch_us = Some((&watched.latency).into());
        self.errors.extend(watched.errors);
    }

    /// Returns the number of failed operations and lost events.
    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Renders the report as text.
    pub fn table(&self) -> String {
        let mut text = format!(
            "{}, {} loop, {} connections, {} clients: {} operations in {:.2} s, {:.0}/s, {} errors\n",
            self.load,
            self.pace,
            self.conns,
            self.clients,
            self.operations,
            self.seconds,
            self.throughput,
            self.failures()
        );
        let mut table = plain_table(&["us", "mean", "min", "p50", "p90", "p99", "p99.9", "p99.99", "max"]);
        let mut row = |name: &str, summary: &Summary| {
            let Summary { mean, min, p50, p90, p99, p999, p9999, max, .. } = *summary;
            let numbers = [min, p50, p90, p99, p999, p9999, max].map(|number| number.to_string());
            table.add_row([name.to_owned(), format!("{mean:.0}")].into_iter().chain(numbers));
        };
        row("latency", &self.latency_us);
        if self.pace == "open" {
            row("service", &self.service_us);
        }
        if let Some(corrected) = &self.corrected_us {
            row("corrected", corrected);
        }
        if let Some(watch) = &self.watch_us {
            row("watch", watch);
        }
        align_right(&mut table);
        text.push_str(&format!("{table}\n"));
        if let [.., _] = self.per_second[..]
            && let Some(whole) = self.per_second.get(..self.per_second.len() - 1)
            && let (Some(least), Some(most)) = (whole.iter().min(), whole.iter().max())
        {
            text.push_str(&format!("per second: min {least}, max {most}\n"));
        }
        for (name, used) in [("generator", Some(self.generator)), ("server", self.server)] {
            if let Some(used) = used {
                text.push_str(&format!(
                    "{name}: {:.1} us CPU/op, {:.0} B dirtied/op, RSS {:.1} MiB (peak {:.1})\n",
                    used.cpu_us_per_op,
                    used.dirtied_bytes_per_op,
                    mebibytes(used.rss_bytes),
                    mebibytes(used.rss_peak_bytes)
                ));
            }
        }
        for (error, count) in &self.errors {
            text.push_str(&format!("error: {count} x {error}\n"));
        }
        text
    }
}

/// Converts bytes to MiB.
pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Creates an empty Markdown table.
pub fn plain_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(header);
    table
}

/// Right-aligns all columns of a finished table except the first.
pub fn align_right(table: &mut Table) {
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::drive::{histogram, record};

    #[test]
    fn a_report_renders_as_text_and_json() {
        let mut latency = histogram();
        for micros in 1..=1000 {
            record(&mut latency, Duration::from_micros(micros));
        }
        let measured = Measurements {
            service: latency.clone(),
            latency,
            errors: BTreeMap::from([("Unavailable: x".to_owned(), 2)]),
            elapsed: Duration::from_secs(2),
            per_second: vec![600, 400],
        };
        let before = Usage::default();
        let after = Usage { cpu: Duration::from_millis(50), rss_bytes: 3 << 20, ..before };
        let server = ResourceUsage::new(before, after, measured.done());
        let options = LoadOptions::default();
        let report = Report::new(Kind::Put, &options, &measured, (ResourceUsage::default(), Some(server)));
        assert_eq!(report.throughput, 500.0);
        assert_eq!((report.latency_us.p50, report.latency_us.p99), (500, 990));
        let table = report.table();
        for part in ["500/s", "2 errors", "50.0 us CPU/op", "RSS 3.0 MiB", "2 x Unavailable: x", "min 600"] {
            assert!(table.contains(part), "{part} is not in {table}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["latency_us"]["max"], 1000);
        assert_eq!(json["loop"], "closed");
        assert_eq!(json["latency_quantiles"].as_array().unwrap().last().unwrap()[1], 1000);
    }

    #[test]
    fn a_closed_loop_is_corrected_for_coordinated_omission() {
        let mut latency = histogram();
        for _ in 0..999 {
            record(&mut latency, Duration::from_millis(1));
        }
        record(&mut latency, Duration::from_secs(1));
        let (errors, elapsed) = (BTreeMap::new(), Duration::from_secs(2));
        let measured =
            Measurements { service: latency.clone(), latency, errors, elapsed, per_second: vec![500, 500] };
        let used = || (ResourceUsage::default(), None);
        let closed = Report::new(Kind::Put, &LoadOptions::default(), &measured, used());
        // The one-second stall suppressed a thousand operations, which would have waited half a second on
        // average.
        assert_eq!(closed.latency_us.p99, 1_000);
        let corrected = closed.corrected_us.unwrap();
        assert!((1_900..2_100).contains(&corrected.count), "{corrected:?}");
        assert!((900_000..=1_000_000).contains(&corrected.p99), "{corrected:?}");
        let open = LoadOptions { rate: Some(500.0), ..LoadOptions::default() };
        assert_eq!(Report::new(Kind::Put, &open, &measured, used()).corrected_us, None);
    }
}
