//! The measurements that a scenario reports, and their formatting.

use std::fmt;
use std::time::Duration;

/// Named measurements in the order in which they were taken.
#[derive(Debug, Default)]
pub struct Figures(Vec<(String, String)>);

impl Figures {
    /// Adds one measurement.
    pub fn add(&mut self, name: impl Into<String>, value: impl fmt::Display) {
        self.0.push((name.into(), value.to_string()));
    }

    /// Returns all measurements as pairs of name and value.
    pub fn all(&self) -> &[(String, String)] {
        &self.0
    }

    /// Adds all measurements of `other`.
    pub fn extend(&mut self, other: Figures) {
        self.0.extend(other.0);
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in &self.0 {
            writeln!(f, "{name:<44} {value}")?;
        }
        Ok(())
    }
}

/// Sorts the samples and returns the value below which `percent` of them lie, or zero if there are none.
pub fn percentile(samples: &mut [Duration], percent: usize) -> Duration {
    samples.sort_unstable();
    let index = (samples.len() * percent / 100).min(samples.len().saturating_sub(1));
    samples.get(index).copied().unwrap_or_default()
}

/// Formats bytes as MiB with one decimal.
pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Formats a duration as milliseconds with one decimal.
pub fn ms(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1e3)
}
