//! Atomic counters, gauges and histograms, and an encoder for Prometheus text format 0.0.4.
//!
//! etcd's names predate OpenMetrics: some gauges and histograms end in `_total` and some counters do not, so
//! OpenMetrics encoders would rename them. This encoder writes names unchanged. Updates never block or
//! allocate.
//!
//! Invariant: the encoded buckets of a histogram are cumulative, and its count equals the last bucket.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use cairn_diagnosis::Timing;

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub(crate) fn inc(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Returns the current value.
    pub(crate) fn value(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A value that can go up and down.
#[derive(Debug, Default)]
pub(crate) struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the value, saturating at `i64::MAX`.
    pub(crate) fn set(&self, value: impl TryInto<i64>) {
        self.0.store(value.try_into().unwrap_or(i64::MAX), Relaxed);
    }

    /// Adds `count`, which may be negative.
    pub(crate) fn add(&self, count: i64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Returns the current value.
    pub(crate) fn value(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// A distribution of observations over buckets.
#[derive(Debug)]
pub(crate) struct Histogram {
    bounds: Vec<f64>,
    /// One count per bound, and a last count for larger values.
    counts: Vec<AtomicU64>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Histogram {
    /// Creates a histogram with these ascending upper bounds.
    pub(crate) fn new(bounds: Vec<f64>) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    /// Creates `count` buckets, whose bounds start at `start` and grow by `factor`.
    pub(crate) fn exponential(start: f64, factor: f64, count: usize) -> Self {
        Self::new(std::iter::successors(Some(start), |bound| Some(bound * factor)).take(count).collect())
    }

    /// Counts one observation.
    pub(crate) fn observe(&self, value: f64) {
        self.observe_many(value, 1);
    }

    /// Counts `count` observations of the same value.
    pub(crate) fn observe_many(&self, value: f64, count: u64) {
        if count == 0 {
            return;
        }
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(count, Relaxed);
        let more = value * count as f64;
        let _ = self.sum.try_update(Relaxed, Relaxed, |bits| Some((f64::from_bits(bits) + more).to_bits()));
    }

    /// Adds observations that were counted elsewhere, with one count per bucket.
    pub(super) fn add(&self, counts: &[u64], sum: f64) {
        for (bucket, count) in self.counts.iter().zip(counts).filter(|(_, count)| **count > 0) {
            bucket.fetch_add(*count, Relaxed);
        }
        let _ = self.sum.try_update(Relaxed, Relaxed, |bits| Some((f64::from_bits(bits) + sum).to_bits()));
    }

    /// Replaces the contents with observations that were counted elsewhere, with one count per bucket.
    pub(super) fn load(&self, counts: &[u64], sum: f64) {
        assert_eq!(counts.len(), self.counts.len(), "each bucket must have one count");
        for (bucket, count) in self.counts.iter().zip(counts) {
            bucket.store(*count, Relaxed);
        }
        self.sum.store(sum.to_bits(), Relaxed);
    }

    /// Returns the number of observations.
    pub(super) fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Returns the number and the sum of the observations.
    pub(super) fn timing(&self) -> Timing {
        Timing { count: self.count(), seconds: f64::from_bits(self.sum.load(Relaxed)) }
    }

    /// Counts one duration in seconds.
    pub(crate) fn seconds(&self, duration: Duration) {
        self.observe(duration.as_secs_f64());
    }
}

/// Label names with their values.
pub(super) type Labels<'a> = [(&'a str, &'a str)];

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The output of one scrape. Families are sorted by name, as in etcd.
#[derive(Debug, Default)]
pub(super) struct Page {
    families: BTreeMap<&'static str, String>,
}

impl Page {
    /// Returns a family's output buffer, and writes the family's header on first use.
    fn family(&mut self, name: &'static str, kind: Kind, help: &str) -> &mut String {
        self.families
            .entry(name)
            .or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.name()))
    }

    pub(super) fn sample(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &str,
        labels: &Labels<'_>,
        value: impl fmt::Display,
    ) {
        let out = self.family(name, kind, help);
        let _ = writeln!(out, "{name}{} {value}", Braces(labels, None));
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str, labels: &Labels<'_>, counter: &Counter) {
        self.sample(name, Kind::Counter, help, labels, counter.value());
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str, labels: &Labels<'_>, gauge: &Gauge) {
        self.sample(name, Kind::Gauge, help, labels, gauge.value());
    }

    pub(super) fn histogram(
        &mut self,
        name: &'static str,
        help: &str,
        labels: &Labels<'_>,
        histogram: &Histogram,
    ) {
        let out = self.family(name, Kind::Histogram, help);
        let mut count = 0;
        for (index, bucket) in histogram.counts.iter().enumerate() {
            count += bucket.load(Relaxed);
            let bound = histogram.bounds.get(index).map_or("+Inf".to_owned(), |bound| go_number(*bound));
            let _ = writeln!(out, "{name}_bucket{} {count}", Braces(labels, Some(&bound)));
        }
        let sum = f64::from_bits(histogram.sum.load(Relaxed));
        let _ = writeln!(out, "{name}_sum{} {sum}", Braces(labels, None));
        let _ = writeln!(out, "{name}_count{} {count}", Braces(labels, None));
    }

    pub(super) fn finish(self) -> String {
        self.families.into_values().collect()
    }
}

/// Formats a number like Go's `%g`, because queries compare bucket bounds as strings.
fn go_number(number: f64) -> String {
    let shortest = format!("{number:e}");
    match shortest.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => number.to_string(),
    }
}

/// Formats labels in braces, followed by a bucket's bound if given. Writes nothing if there are neither.
struct Braces<'a>(&'a Labels<'a>, Option<&'a str>);

impl fmt::Display for Braces<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = self.1.map(|bound| ("le", bound));
        for (index, (name, value)) in self.0.iter().copied().chain(bound).enumerate() {
            f.write_char(if index == 0 { '{' } else { ',' })?;
            write!(f, "{name}=\"")?;
            for character in value.chars() {
                match character {
                    '\\' => f.write_str("\\\\")?,
                    '"' => f.write_str("\\\"")?,
                    '\n' => f.write_str("\\n")?,
                    other => f.write_char(other)?,
                }
            }
            f.write_char('"')?;
        }
        if self.0.is_empty() && bound.is_none() { Ok(()) } else { f.write_char('}') }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_in_prometheus_text_format() {
        let mut page = Page::default();
        let histogram = Histogram::exponential(0.5, 2.0, 2);
        for value in [0.5, 0.75, 9.0] {
            histogram.observe(value);
        }
        page.histogram("h", "spread", &[("To", "1f")], &histogram);
        let counter = Counter::default();
        counter.add(3);
        page.counter("a_success", "no ending", &[], &counter);
        let gauge = Gauge::default();
        gauge.set(u64::MAX);
        gauge.set(-2_i64);
        page.gauge("g_total", "a gauge", &[("x", "q\"\\\n")], &gauge);
        let expected = "# HELP a_success no ending\n# TYPE a_success counter\na_success 3\n\
            # HELP g_total a gauge\n# TYPE g_total gauge\ng_total{x=\"q\\\"\\\\\\n\"} -2\n\
            # HELP h spread\n# TYPE h histogram\n\
            h_bucket{To=\"1f\",le=\"0.5\"} 1\nh_bucket{To=\"1f\",le=\"1\"} 2\n\
            h_bucket{To=\"1f\",le=\"+Inf\"} 3\nh_sum{To=\"1f\"} 10.25\nh_count{To=\"1f\"} 3\n";
        assert_eq!(page.finish(), expected);
    }

    #[test]
    fn a_gauge_saturates_on_overflow() {
        let gauge = Gauge::default();
        gauge.set(u64::MAX);
        assert_eq!(gauge.value(), i64::MAX);
    }
}
