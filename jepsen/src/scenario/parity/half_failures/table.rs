//! Summarises the runs, and compares Cairn's medians with the requirements.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use cairn_harness::figures::ms;

use super::case::{Case, Requirement};
use super::run::{INTERVAL, Sample};

/// The samples of each case and server.
#[derive(Debug, Default)]
pub struct Table(BTreeMap<Case, BTreeMap<&'static str, Vec<Sample>>>);

/// The medians of several runs. A median is `None` if at least half of the runs have no value.
struct Summary {
    gap: Duration,
    latency: Option<Duration>,
    new_leader: Option<Duration>,
    leases_lost: usize,
}

impl Table {
    pub(super) fn add(&mut self, case: Case, server: &'static str, sample: Sample) {
        self.0.entry(case).or_default().entry(server).or_default().push(sample);
    }

    /// Returns the runs of a case for `cairn` or `etcd`.
    pub fn samples(&self, case: Case, server: &str) -> &[Sample] {
        self.0.get(&case).and_then(|servers| servers.get(server)).map_or(&[], Vec::as_slice)
    }

    /// Returns a line for each case in which Cairn misses a requirement.
    pub fn misses(&self) -> Vec<String> {
        let missed = self.0.keys().filter(|case| self.is_met(**case) == Some(false));
        missed.map(|case| format!("{}: {}", case.title(), case.requirement())).collect()
    }

    /// Returns a line of figures for each case and server.
    pub(super) fn rows(&self) -> Vec<[String; 8]> {
        let mut rows = Vec::new();
        for (case, servers) in &self.0 {
            for (server, samples) in servers {
                let Some(summary) = Summary::of(samples) else { continue };
                let gaps = || samples.iter().map(|sample| sample.gap.as_secs_f64());
                let (shortest, longest) = (gaps().fold(f64::MAX, f64::min), gaps().fold(0.0, f64::max));
                let (required, verdict) = match (*server, self.is_met(*case)) {
                    ("cairn", Some(met)) => {
                        (case.requirement().to_string(), if met { "met" } else { "MISSED" })
                    }
                    ("cairn", None) => (case.requirement().to_string(), "not compared"),
                    _ => (String::new(), ""),
                };
                rows.push([
                    case.title().to_owned(),
                    (*server).to_owned(),
                    format!("{} ({shortest:.2} to {longest:.2})", seconds(summary.gap)),
                    summary.latency.map_or("no write".to_owned(), ms),
                    summary.new_leader.map_or("none".to_owned(), seconds),
                    format!("{} of {}", summary.leases_lost, samples.len()),
                    required,
                    verdict.to_owned(),
                ]);
            }
        }
        rows
    }

    /// Returns whether Cairn meets a case's requirement, or `None` if that depends on missing runs.
    fn is_met(&self, case: Case) -> Option<bool> {
        let cairn = Summary::of(self.samples(case, "cairn"))?;
        if cairn.leases_lost > 0 {
            return Some(false);
        }
        Some(match case.requirement() {
            // A difference below the measurement's resolution is none.
            Requirement::GapAsEtcd => cairn.gap <= Summary::of(self.samples(case, "etcd"))?.gap + INTERVAL,
            Requirement::Gap(limit) => cairn.gap < limit,
            Requirement::NewLeader(limit) => cairn.new_leader.is_some_and(|time| time <= limit),
            Requirement::LatencyAndNewLeader(limit) => {
                cairn.new_leader.is_some() && cairn.latency.is_some_and(|latency| latency < limit)
            }
        })
    }
}

impl Summary {
    fn of(samples: &[Sample]) -> Option<Self> {
        let median = |value: fn(&Sample) -> Option<Duration>| {
            let mut values: Vec<Duration> = samples.iter().filter_map(value).collect();
            values.sort_unstable();
            // The missing values are longer than all others.
            Some((*values.get(samples.len() / 2)? + values[(samples.len() - 1) / 2]) / 2)
        };
        Some(Self {
            gap: median(|sample| Some(sample.gap))?,
            latency: median(|sample| sample.latency),
            new_leader: median(|sample| sample.new_leader),
            leases_lost: samples.iter().filter(|sample| sample.lease_lost).count(),
        })
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GapAsEtcd => write!(f, "gap no worse than etcd's"),
            Self::Gap(limit) => write!(f, "gap under {limit:?}"),
            Self::NewLeader(limit) => write!(f, "new leader within {limit:?}"),
            Self::LatencyAndNewLeader(limit) => write!(f, "latency under {limit:?}, new leader"),
        }?;
        write!(f, ", lease kept")
    }
}

/// Formats the table in Markdown.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head =
            ["Fault", "Server", "Gap (range)", "Latency", "New leader", "Leases lost", "Required", "Verdict"];
        let mut rows = self.rows();
        rows.insert(0, head.map(str::to_owned));
        let widths: [usize; 8] =
            std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
        rows.insert(1, widths.map(|width| "-".repeat(width)));
        for row in rows {
            row.iter().zip(widths).try_for_each(|(cell, width)| write!(f, "| {cell:width$} "))?;
            writeln!(f, "|")?;
        }
        Ok(())
    }
}

fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(gap: u64, new_leader: Option<u64>) -> Sample {
        let millis = Duration::from_millis;
        Sample {
            gap: millis(gap),
            latency: Some(millis(3)),
            new_leader: new_leader.map(millis),
            lease_lost: false,
        }
    }

    fn is_met(case: Case, cairn: &[Sample], etcd: &[Sample]) -> Option<bool> {
        let mut table = Table::default();
        cairn.iter().for_each(|sample| table.add(case, "cairn", *sample));
        etcd.iter().for_each(|sample| table.add(case, "etcd", *sample));
        let met = table.is_met(case);
        assert_eq!(
            (table.misses().len() == 1, table.to_string().contains("MISSED")),
            (met == Some(false), met == Some(false))
        );
        met
    }

    #[test]
    fn medians_decide_and_a_single_lost_lease_fails() {
        let (quick, slow) = (sample(1_000, Some(1_000)), sample(2_200, None));
        assert_eq!(is_met(Case::LinkDown, &[quick, slow, quick], &[]), Some(true));
        assert_eq!(is_met(Case::LinkDown, &[quick, slow], &[]), Some(false));
        assert_eq!(
            is_met(Case::LinkDown, &[quick, quick, Sample { lease_lost: true, ..quick }], &[]),
            Some(false)
        );
        assert_eq!(is_met(Case::HungDisk, &[quick, slow, quick], &[]), Some(true));
        assert_eq!(is_met(Case::HungDisk, &[quick, slow], &[]), Some(false));
        assert_eq!(is_met(Case::SlowDisk, &[quick], &[]), Some(true));
        assert_eq!(is_met(Case::SlowDisk, &[slow], &[]), Some(false));
        assert_eq!(is_met(Case::SlowDisk, &[Sample { latency: None, ..quick }], &[]), Some(false));
    }

    #[test]
    fn a_comparison_needs_runs_of_etcd() {
        let (quick, slow) = (sample(1_000, None), sample(1_200, None));
        assert_eq!(is_met(Case::Frozen, &[quick], &[slow]), Some(true));
        assert_eq!(is_met(Case::Frozen, &[slow], &[quick]), Some(false));
        assert_eq!(is_met(Case::Frozen, &[slow], &[]), None);
    }
}
