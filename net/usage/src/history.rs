//! The last hour: the total rates of each period, and the largest rows in spans that grow with their age.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::counts::Counts;
use crate::summary::{Dimension, Summary};

/// The interval at which the tables start afresh.
pub const PERIOD: Duration = Duration::from_secs(10);
const PERIODS_MAX: usize = 360;
/// Six periods join into a minute, and five minutes into one span, as soon as that many newer spans exist.
const JOINED: [usize; 2] = [6, 5];
/// The number of spans of five minutes.
const OLD_SPANS_MAX: usize = 11;
/// The rows that a span keeps by their load.
const ROWS_MAX: usize = 32;
/// The same for the writers, of which only the largest can fill a database.
const WRITERS_MAX: usize = 16;

/// The [`Counts`] of all requests per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Rates {
    pub requests: f32,
    pub writes: f32,
    pub failed: f32,
    pub received_bytes: f32,
    pub sent_bytes: f32,
    pub micros: f32,
}

impl Rates {
    /// Adds the rates of another member.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.writes += other.writes;
        self.failed += other.failed;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.micros += other.micros;
    }

    fn of(counts: &Counts, time: Duration) -> Self {
        // One request at the start of a period is no peak.
        let rate = |count: u64| count as f32 / time.as_secs_f32().max(1.0);
        Self {
            requests: rate(counts.requests),
            writes: rate(counts.writes),
            failed: rate(counts.failed),
            received_bytes: rate(counts.received_bytes),
            sent_bytes: rate(counts.sent_bytes),
            micros: rate(counts.micros),
        }
    }
}

/// All queues begin with their newest element.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The end of the last period.
    end: Duration,
    rates: VecDeque<Rates>,
    /// The spans of a period, of a minute and of five minutes.
    levels: [VecDeque<Span>; 3],
}

#[derive(Debug, Default)]
struct Span {
    start: Duration,
    by_dimension: [Summary; 4],
}

impl History {
    /// Adds the period that ends at `now`.
    pub(crate) fn push(&mut self, now: Duration, total: Counts, ended: impl Fn(Dimension) -> Summary) {
        let start = std::mem::replace(&mut self.end, now);
        self.rates.push_front(Rates::of(&total, now.saturating_sub(start)));
        self.rates.truncate(PERIODS_MAX);
        let by_dimension = Dimension::ALL.map(|dimension| {
            let mut summary = ended(dimension);
            summary.trim(dimension, rows_max(dimension));
            summary
        });
        self.levels[0].push_front(Span { start, by_dimension });
        for (level, count) in JOINED.into_iter().enumerate() {
            if self.levels[level].len() == 2 * count {
                let joined = join(self.levels[level].drain(count..));
                self.levels[level + 1].push_front(joined);
            }
        }
        self.levels[JOINED.len()].truncate(OLD_SPANS_MAX);
    }

    /// Merges the spans that overlap the last `window`.
    pub(crate) fn summary(&self, dimension: Dimension, window: Duration, now: Duration) -> Summary {
        let mut summary = Summary::default();
        let mut covered = now.saturating_sub(self.end);
        for span in self.levels.iter().flatten() {
            if covered >= window {
                break;
            }
            summary.merge(span.by_dimension[dimension as usize].clone());
            covered = now.saturating_sub(span.start);
        }
        Summary { seconds: covered.as_secs_f64(), ..summary }
    }

    pub(crate) fn rates(&self, current: &Counts, now: Duration) -> Vec<Rates> {
        let current = Rates::of(current, now.saturating_sub(self.end));
        std::iter::once(current).chain(self.rates.iter().copied()).collect()
    }
}

fn rows_max(dimension: Dimension) -> usize {
    if dimension == Dimension::Writers { WRITERS_MAX } else { ROWS_MAX }
}

fn join(newest_first: impl Iterator<Item = Span>) -> Span {
    let mut joined = Span::default();
    for span in newest_first {
        joined.start = span.start;
        for (sum, summary) in joined.by_dimension.iter_mut().zip(span.by_dimension) {
            sum.merge(summary);
        }
    }
    for (sum, dimension) in joined.by_dimension.iter_mut().zip(Dimension::ALL) {
        sum.trim(dimension, rows_max(dimension));
    }
    joined
}
