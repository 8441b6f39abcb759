//! Turns samples of a member's counters into recent figures.
//!
//! A figure needs several samples that agree, so one slow sync or one burst of writes changes nothing. It also follows
//! a repair within a few samples.
//!
//! Invariant: a trend keeps the samples of the last minute, and one sample for each minute of the last hour.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const MINUTE: f64 = 60.0;
const HOUR: f64 = 3600.0;
/// The windows over which growth must last, in seconds. The short one finds a runaway client, and the long one finds bursts.
const SHORT_WINDOW: f64 = 20.0;
const LONG_WINDOW: f64 = 10.0 * MINUTE;
/// Growth over the short window has ended once it pauses for this many seconds.
const PAUSE_MAX: f64 = 6.0;
/// A typical duration is the median of at most this many intervals.
const INTERVALS_MAX: usize = 5;

/// The number and the total duration of some operations since the start.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Timing {
    pub count: u64,
    pub seconds: f64,
}

/// A member's counters at one moment.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Sample {
    /// The seconds on a monotonic clock.
    pub at: f64,
    pub syncs: Timing,
    pub commits: Timing,
    pub queue: Timing,
    pub reads: Timing,
    /// The round trips to each peer.
    pub round_trips: BTreeMap<String, Timing>,
    pub committed: u64,
    pub compacted: i64,
    pub keys: i64,
    pub puts: u64,
    pub put_bytes: u64,
    pub db_size_in_use: u64,
    pub disk_used: Option<u64>,
    pub leases: u64,
    pub leader_changes: u64,
    /// The requests that a rate limit or the lack of memory for responses has refused.
    pub refused: u64,
}

impl Sample {
    /// Estimates the bytes that have become history since `earlier`: those of the puts that added no key.
    pub fn replaced_bytes(&self, earlier: &Self) -> u64 {
        let puts = self.puts.saturating_sub(earlier.puts);
        let added = u64::try_from(self.keys.saturating_sub(earlier.keys)).unwrap_or(0);
        let bytes = self.put_bytes.saturating_sub(earlier.put_bytes);
        bytes.checked_div(puts).unwrap_or(0) * puts.saturating_sub(added)
    }
}

/// A member's recent figures. Durations are in seconds, and rates are per second.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Recent {
    /// The typical sync of the log.
    pub sync: Option<f64>,
    /// The typical commit of the database.
    pub commit: Option<f64>,
    /// The typical wait of a request for the event loop.
    pub queue: Option<f64>,
    /// The typical read of keys.
    pub read: Option<f64>,
    /// The typical round trip to each peer. A report from metrics has the mean since the start.
    pub round_trips: BTreeMap<String, f64>,
    /// The rate of committed entries.
    pub entry_rate: f64,
    /// The lasting growth of the database's bytes in use.
    pub db_growth: f64,
    /// The lasting growth of the volume's bytes in use.
    pub disk_growth: f64,
    /// An estimate of the bytes that have become history since the last compaction or the start.
    pub history_bytes: u64,
    /// The age of the last compaction since the start.
    pub compaction_age: Option<f64>,
    /// The most by which new leases outnumber new keys, since any moment of the last hour.
    pub surplus_leases: u64,
    /// Whether the number of leases has risen for ten minutes.
    pub leases_keep_rising: bool,
    /// The changes of the leader within 15 minutes.
    pub elections: u64,
    /// The changes of the leader within a minute.
    pub latest_elections: u64,
    /// The rate of refused requests.
    pub refusal_rate: f64,
}

/// The samples of one member.
#[derive(Debug, Default)]
pub struct Trend {
    /// Oldest first.
    samples: Vec<Sample>,
    history_bytes: u64,
    compacted_at: Option<f64>,
}

impl Trend {
    /// Adds a sample that is newer than all others.
    pub fn add(&mut self, sample: Sample) {
        let now = sample.at;
        match self.samples.last() {
            Some(last) if sample.compacted > last.compacted => {
                self.compacted_at = Some(now);
                self.history_bytes = 0;
            }
            Some(last) => self.history_bytes = self.history_bytes.saturating_add(sample.replaced_bytes(last)),
            None => {}
        }
        self.samples.push(sample);
        self.thin_out(now);
    }

    /// Merges the old samples of each minute into its first one, which keeps the minute's peaks.
    fn thin_out(&mut self, now: f64) {
        let minute = |sample: &Sample| (sample.at / MINUTE) as u64;
        self.samples.retain(|sample| now - sample.at <= HOUR);
        self.samples.dedup_by(|sample, first| {
            let is_merged = now - sample.at > MINUTE && minute(sample) == minute(first);
            if is_merged {
                first.db_size_in_use = first.db_size_in_use.max(sample.db_size_in_use);
                first.disk_used = first.disk_used.max(sample.disk_used);
                // Otherwise the keys that preceded a leak within its minute would count as the keys of its leases.
                if sample.leases <= first.leases {
                    first.keys = first.keys.max(sample.keys);
                }
            }
            is_merged
        });
    }

    /// Returns the figures at the time of the last sample.
    pub fn recent(&self) -> Recent {
        let Some(last) = self.samples.last() else { return Recent::default() };
        let since = |age: f64| self.samples.iter().find(|sample| last.at - sample.at <= age).unwrap_or(last);
        let rate = |counter: fn(&Sample) -> u64| {
            let first = since(SHORT_WINDOW);
            counter(last).saturating_sub(counter(first)) as f64 / (last.at - first.at).max(1.0)
        };
        let growth = |level: fn(&Sample) -> Option<u64>| {
            let over = |window| self.growth(window, level).unwrap_or(0.0);
            let latest_rise = level(last).unwrap_or(0).saturating_sub(level(since(PAUSE_MAX)).unwrap_or(0));
            // Other clients keep writing a little after an import, so the rise must be worth a second of the growth.
            let short = Some(over(SHORT_WINDOW)).filter(|rate| latest_rise as f64 >= *rate);
            short.unwrap_or(0.0).max(over(LONG_WINDOW))
        };
        // The first leader after a start is no change.
        let elections = |age| last.leader_changes.saturating_sub(since(age).leader_changes.max(1));
        let round_trip = |peer: &String| {
            let typical = self.typical(|sample| sample.round_trips.get(peer).copied().unwrap_or_default())?;
            Some((peer.clone(), typical))
        };
        let surplus_leases = |earlier: &Sample| {
            let new_keys = u64::try_from(last.keys.saturating_sub(earlier.keys)).unwrap_or(0);
            last.leases.saturating_sub(earlier.leases).saturating_sub(new_keys)
        };
        Recent {
            sync: self.typical(|sample| sample.syncs),
            commit: self.typical(|sample| sample.commits),
            queue: self.typical(|sample| sample.queue),
            read: self.typical(|sample| sample.reads),
            round_trips: last.round_trips.keys().filter_map(round_trip).collect(),
            entry_rate: rate(|sample| sample.committed),
            db_growth: growth(|sample| Some(sample.db_size_in_use)),
            // A member that starts allocates its log and its reserve.
            disk_growth: growth(|sample| sample.disk_used.filter(|_| sample.at >= MINUTE)),
            history_bytes: self.history_bytes,
            compaction_age: self.compacted_at.map(|at| last.at - at),
            surplus_leases: self.samples.iter().map(surplus_leases).max().unwrap_or(0),
            leases_keep_rising: self.growth(LONG_WINDOW, |it| Some(it.leases)).is_some_and(|it| it > 0.1),
            elections: elections(15.0 * MINUTE),
            latest_elections: elections(MINUTE),
            refusal_rate: rate(|sample| sample.refused),
        }
    }

    /// Returns the lower median of the mean durations in the last intervals that had operations. The median of the operations
    /// themselves would hide a slow disk, which completes few of them.
    fn typical(&self, timing: impl Fn(&Sample) -> Timing) -> Option<f64> {
        let now = self.samples.last()?.at;
        let newest_first = self.samples.iter().rev().take_while(|sample| now - sample.at <= MINUTE);
        let timings: Vec<Timing> = newest_first.map(timing).collect();
        let mut means: Vec<f64> = timings
            .windows(2)
            .filter(|pair| pair[0].count > pair[1].count)
            .map(|pair| (pair[0].seconds - pair[1].seconds) / (pair[0].count - pair[1].count) as f64)
            .take(INTERVALS_MAX)
            .collect();
        means.sort_by(f64::total_cmp);
        (means.len() >= 2).then(|| means[(means.len() - 1) / 2])
    }

    /// Returns the lower of the rates at which a level has exceeded its earlier peak in the two halves of a window. The rise
    /// between two regular compactions exceeds no peak.
    fn growth(&self, window: f64, level: fn(&Sample) -> Option<u64>) -> Option<f64> {
        let last = self.samples.last()?;
        let peak = |age: f64| {
            let older = self.samples.iter().filter(|sample| last.at - sample.at >= age);
            Some((older.clone().next_back()?.at, older.filter_map(level).max()?))
        };
        let points = [peak(window)?, peak(window / 2.0)?, (last.at, level(last)?)];
        let rate = |it: &[(f64, u64)]| it[1].1.saturating_sub(it[0].1) as f64 / (it[1].0 - it[0].0).max(1.0);
        points.windows(2).map(rate).reduce(f64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a sample for every two of `seconds`, each after `change`.
    fn advance(trend: &mut Trend, seconds: u32, change: impl Fn(&mut Sample)) -> Recent {
        for _ in 0..seconds / 2 {
            let mut sample = trend.samples.last().cloned().unwrap_or_default();
            sample.at += 2.0;
            change(&mut sample);
            trend.add(sample);
        }
        trend.recent()
    }

    #[test]
    fn a_sync_time_ignores_a_spike_and_follows_a_change_within_three_samples() {
        let syncs = |count: u64| {
            move |sample: &mut Sample| {
                sample.syncs.count += count;
                sample.syncs.seconds += 2.0;
            }
        };
        let trend = &mut Trend::default();
        assert_eq!(advance(trend, 4, syncs(1)).sync, None);
        assert_eq!(advance(trend, 60, syncs(2000)).sync, Some(0.001));
        assert_eq!(advance(trend, 4, syncs(5)).sync, Some(0.001));
        assert_eq!(advance(trend, 2, syncs(5)).sync, Some(0.4));
        assert_eq!(advance(trend, 6, syncs(2000)).sync, Some(0.001));
        assert_eq!(advance(trend, 60, |_| {}).sync, None);
    }

    #[test]
    fn growth_must_last_and_ends_with_its_cause() {
        let trend = &mut Trend::default();
        advance(trend, 7200, |_| {});
        assert!(trend.samples.len() <= 92);
        assert_eq!(advance(trend, 8, |sample| sample.db_size_in_use += 2000).db_growth, 0.0);
        assert_eq!(advance(trend, 12, |sample| sample.db_size_in_use += 2000).db_growth, 1000.0);
        assert_eq!(advance(trend, 6, |sample| sample.db_size_in_use += 1).db_growth, 0.0);
    }

    #[test]
    fn the_disk_grows_only_after_the_first_minute() {
        let trend = &mut Trend::default();
        let fill = |sample: &mut Sample| sample.disk_used = Some(sample.disk_used.unwrap_or(0) + 2000);
        for _ in 0..30 {
            assert_eq!(advance(trend, 2, fill).disk_growth, 0.0);
        }
        assert_eq!(advance(trend, 24, fill).disk_growth, 1000.0);
    }

    #[test]
    fn the_rise_between_regular_compactions_is_no_growth() {
        let trend = &mut Trend::default();
        let sawtooth = |sample: &mut Sample| sample.db_size_in_use = (sample.at as u64 + 7) % 300 * 1000;
        advance(trend, 900, sawtooth);
        for _ in 0..2000 {
            assert_eq!(advance(trend, 2, sawtooth).db_growth, 0.0);
        }
    }

    #[test]
    fn earlier_keys_do_not_hide_leaked_leases() {
        let trend = &mut Trend::default();
        advance(trend, 20, |sample| sample.keys += 1000);
        assert_eq!(advance(trend, 20, |sample| sample.leases += 100).surplus_leases, 1000);
        assert_eq!(advance(trend, 300, |_| {}).surplus_leases, 1000);
        assert_eq!(advance(trend, 2, |sample| sample.leases = 0).surplus_leases, 0);
    }

    #[test]
    fn only_replaced_values_are_history_until_a_compaction() {
        let puts = |new_keys: i64| {
            move |sample: &mut Sample| {
                sample.puts += 10;
                sample.put_bytes += 1000;
                sample.keys += new_keys;
            }
        };
        let trend = &mut Trend::default();
        assert_eq!(advance(trend, 20, puts(10)).history_bytes, 0);
        assert_eq!(advance(trend, 20, puts(1)).history_bytes, 9000);
        let recent = advance(trend, 6, |sample| sample.compacted = 5);
        assert_eq!((recent.history_bytes, recent.compaction_age), (0, Some(4.0)));
    }
}
