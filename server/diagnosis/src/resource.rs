//! The resources that clients can exhaust: their use in a member's report, its trend, and what `cairnctl top` adds.
//!
//! Invariant: a report has only numbers. The holders' names come from `cairnctl top`, under its access rules.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// The times over which a holding must keep growing, in seconds. The long one finds slow leaks.
const WINDOWS: [f64; 2] = [20.0, 600.0];
/// Samples within this many seconds are all kept. Older ones are kept at this distance.
const DENSE: f64 = 30.0;
/// A queue is full only if it stays so for this many samples.
const LASTING_SAMPLES: usize = 3;

/// A resource. The serialized names are API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum Resource {
    Connections,
    Streams,
    ConnectionStreams,
    Watchers,
    UnsentEvents,
    Leases,
    ResponseMemory,
    Requests,
    LargeReads,
    LongPolls,
    Logins,
    PasswordCpu,
    Cpu,
    Quota,
    /// A resource of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The unit of a resource's amounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Unit {
    Count,
    Bytes,
    Millicores,
}

impl Resource {
    /// Returns the serialized name.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// Returns the resource with a serialized name.
    pub fn named(name: &str) -> Self {
        serde_json::from_value(name.into()).unwrap_or_default()
    }

    /// Returns the unit of the amounts.
    pub fn unit(self) -> Unit {
        match self {
            Self::UnsentEvents | Self::ResponseMemory | Self::Quota => Unit::Bytes,
            Self::PasswordCpu | Self::Cpu => Unit::Millicores,
            _ => Unit::Count,
        }
    }

    /// Returns the amount that is unusually large for one client, if clients can keep the resource for long.
    pub fn large_holding(self) -> Option<u64> {
        match self {
            Self::Connections => Some(500),
            Self::Streams | Self::Watchers | Self::Leases | Self::LongPolls => Some(1000),
            Self::UnsentEvents => Some(1 << 20),
            _ => None,
        }
    }
}

/// The use of a resource at one member.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceUse {
    /// The resource.
    pub resource: Resource,
    /// The amount in use.
    pub used: u64,
    /// The least amount in use over the last few seconds.
    pub lasting: u64,
    /// `None` if only the member's memory limits the resource.
    pub limit: Option<u64>,
    /// The largest amount that one client holds.
    pub held: u64,
    /// The lasting growth of that amount per second.
    pub growth: f64,
}

/// A row of `cairnctl top resources`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct Holder {
    pub name: Resource,
    /// The member's name.
    pub member: Option<String>,
    pub used: u64,
    pub held: u64,
    pub client: Option<String>,
    pub prefix: Option<String>,
}

/// The totals of a scan of the store, as in `cairnctl top space`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Space {
    pub live_bytes: u64,
    pub history_bytes: u64,
    pub keys: u64,
    pub old_versions: u64,
}

/// The censuses of the last ten minutes, each with its time in seconds, oldest first.
#[derive(Debug, Default)]
pub struct ResourceTrend(VecDeque<(f64, Vec<ResourceUse>)>);

impl ResourceTrend {
    /// Adds a census, and returns it with `lasting` and `growth`. Each census must list the same resources in one order.
    pub fn add(&mut self, now: f64, mut uses: Vec<ResourceUse>) -> Vec<ResourceUse> {
        for (at, sample) in std::mem::take(&mut self.0) {
            match self.0.back_mut() {
                _ if now - at > WINDOWS[1] + 2.0 * DENSE => {}
                // The kept sample inherits the peak, or a holding that rises and falls could pass for a leak.
                Some((kept_at, kept)) if now - at > DENSE && at - *kept_at < DENSE => {
                    for (peak, it) in kept.iter_mut().zip(sample) {
                        peak.held = peak.held.max(it.held);
                    }
                }
                _ => self.0.push_back((at, sample)),
            }
        }
        self.0.push_back((now, uses.clone()));
        for it in &mut uses {
            let latest = self.samples(it.resource).rev().map(|(_, sample)| sample.used).chain([0]);
            it.lasting = latest.take(LASTING_SAMPLES).min().unwrap_or(0);
            it.growth = WINDOWS.iter().filter_map(|window| self.growth(it, now, *window)).fold(0.0, f64::max);
        }
        uses
    }

    fn samples(&self, resource: Resource) -> impl DoubleEndedIterator<Item = (f64, &ResourceUse)> + Clone {
        self.0
            .iter()
            .filter_map(move |(at, uses)| Some((*at, uses.iter().find(|it| it.resource == resource)?)))
    }

    /// Returns the rate at which the largest holding has grown, if it has exceeded its earlier peak in each third of a
    /// window. A program that starts grows only once, and one that reconnects exceeds no peak.
    fn growth(&self, latest: &ResourceUse, now: f64, window: f64) -> Option<f64> {
        let peak = |age: f64| {
            let older = self.samples(latest.resource).filter(|(at, _)| now - at >= age);
            older.map(|(_, sample)| sample.held).max()
        };
        let levels = [peak(window)?, peak(window * 2.0 / 3.0)?, peak(window / 3.0)?, latest.held];
        // A small change of a large holding is ordinary.
        let rises = levels.windows(2).all(|pair| pair[1] > pair[0] + pair[0] / 100);
        rises.then(|| (levels[3] - levels[0]) as f64 / window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the figures after `seconds`, with a sample every two seconds.
    fn after(seconds: u64, level: impl Fn(u64) -> u64) -> ResourceUse {
        let mut trend = ResourceTrend::default();
        let mut add = |at: u64| {
            let sample = ResourceUse { used: level(at), held: level(at), ..ResourceUse::default() };
            trend.add(at as f64, vec![sample])[0]
        };
        let all: Vec<ResourceUse> = (0..=seconds).step_by(2).map(&mut add).collect();
        assert!(trend.0.len() < 45);
        all[all.len() - 1]
    }

    #[test]
    fn only_a_holding_that_keeps_growing_is_a_leak() {
        assert_eq!(after(30, |at| 50 * at).growth, 50.0);
        assert!(after(3600, |at| 1000 + at / 4).growth > 0.2, "a slow leak");
        for seconds in (2..900).step_by(14) {
            assert_eq!(after(seconds, |at| 1000 * at.min(6)).growth, 0.0, "a start");
            assert_eq!(after(900 + seconds, |at| at % 60 * 100).growth, 0.0, "regular reconnections");
        }
    }

    #[test]
    fn a_burst_is_no_lasting_use() {
        let level = |at| if at >= 10 { 900 } else { 1 };
        assert_eq!([after(12, level).lasting, after(14, level).lasting], [1, 900]);
    }
}
