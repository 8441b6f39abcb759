//! Summarises the runs of a fault, and compares the medians with the limits.

use std::fmt;
use std::time::Duration;

use cairn_harness::figures::ms;

use super::case::{Case, SLOW_SYNC};
use super::run::{INTERVAL, Sample};

const LIMIT: Duration = Duration::from_millis(1_500);
/// Stands for a write that never succeeds, or a leader that never changes.
const NEVER: Duration = Duration::MAX;

/// The medians of one server's runs.
pub(super) struct Medians {
    gap: Duration,
    latency: Duration,
    new_leader: Duration,
    leases_lost: usize,
}

impl Medians {
    /// There must be a sample.
    pub(super) fn of(samples: &[Sample]) -> Self {
        let median = |value: fn(&Sample) -> Option<Duration>| {
            let mut values: Vec<Duration> = samples.iter().map(|it| value(it).unwrap_or(NEVER)).collect();
            values.sort_unstable();
            values[values.len() / 2].checked_add(values[(values.len() - 1) / 2]).map_or(NEVER, |sum| sum / 2)
        };
        Self {
            gap: median(|sample| Some(sample.gap)),
            latency: median(|sample| sample.latency),
            new_leader: median(|sample| sample.new_leader),
            leases_lost: samples.iter().filter(|sample| sample.lease_lost).count(),
        }
    }

    /// Returns the limits that Cairn misses. etcd's known behaviour shows that a fault has its intended effect.
    #[rustfmt::skip]
    pub(super) fn misses(&self, etcd: &Self, case: Case) -> Vec<String> {
        use Case::*;
        let millis = Duration::from_millis;
        let limits: [(&[Case], bool, &str); 8] = [
            // A difference below the measurement's resolution is none.
            (&[Frozen, Isolated, CannotReceive],                    self.gap <= etcd.gap + INTERVAL,  "a gap as short as etcd's"),
            (&[LinkDown, QuorumLoss, ConstrainedElection, Chained], self.gap < LIMIT,                 "a gap under 1.5 s"),
            (&[HungDisk],                                           self.new_leader <= LIMIT,         "a new leader within 1.5 s"),
            (&[SlowDisk],                                           self.latency < SLOW_SYNC / 10,    "a latency under 30 ms"),
            (&[Frozen, Isolated, HungDisk, SlowDisk], self.new_leader.max(self.latency) < NEVER,      "writes at a new leader"),
            // The followers still hear the leader, so their election timeout starts only when it has stepped down.
            (&[CannotReceive],                                      etcd.new_leader > millis(1_700),  "a late election of etcd"),
            (&[LinkDown],                         etcd.gap > millis(7_000) && etcd.leases_lost > 0,   "an outage of etcd"),
            (&[SlowDisk],                                           etcd.latency > millis(100),       "slow writes of etcd"),
        ];
        let missed = limits.into_iter().filter(|(cases, is_met, _)| cases.contains(&case) && !is_met);
        let missed = missed.map(|(.., limit)| limit).chain((self.leases_lost > 0).then_some("no lost lease"));
        missed.map(|limit| format!("expected {limit}")).collect()
    }
}

impl fmt::Display for Medians {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [gap, latency, leader] = [self.gap, self.latency, self.new_leader]
            .map(|it| if it == NEVER { "none".to_owned() } else { ms(it) });
        write!(f, "gap {gap}, latency {latency}, new leader {leader}, {} leases lost", self.leases_lost)
    }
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

    #[test]
    fn medians_decide_and_a_single_lost_lease_fails() {
        let (quick, slow) = (sample(1_000, Some(1_000)), sample(2_200, None));
        let etcd = Sample { latency: None, ..sample(1_200, None) };
        let cases: [(Case, &[Sample], bool); 11] = [
            (Case::Chained, &[quick, slow, quick], true),
            (Case::Chained, &[quick, slow], false),
            (Case::Chained, &[quick, quick, Sample { lease_lost: true, ..quick }], false),
            (Case::HungDisk, &[quick, slow, quick], true),
            (Case::HungDisk, &[quick, slow], false),
            (Case::SlowDisk, &[quick], true),
            (Case::SlowDisk, &[slow], false),
            (Case::SlowDisk, &[Sample { latency: None, ..quick }], false),
            (Case::Frozen, &[quick], true),
            (Case::Frozen, &[sample(1_300, Some(1_300))], false),
            // The fault has had no effect on etcd.
            (Case::LinkDown, &[quick], false),
        ];
        for (case, samples, is_met) in cases {
            let misses = Medians::of(samples).misses(&Medians::of(&[etcd]), case);
            assert_eq!(misses.is_empty(), is_met, "{case} {samples:?}: {misses:?}");
        }
    }
}
