//! Summarises a history's availability and latency over time, for the charts of the report.

use serde::Serialize;

use crate::history::{NEVER, Operation, Outcome};

/// The largest number of intervals.
const INTERVALS_MAX: u64 = 2_000;
/// The shortest interval. A shorter one would often be empty under a light load.
const INTERVAL_MIN: u64 = 300_000_000;

/// Consecutive intervals of equal length, starting at time zero.
#[derive(Debug, Serialize)]
pub(crate) struct Series {
    /// The length of an interval.
    step: u64,
    intervals: Vec<Interval>,
}

/// The operations that ended in an interval. An operation that never ended counts at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct Interval {
    succeeded: usize,
    /// The operations that were refused or have an unknown outcome.
    failed: usize,
    /// The median and the longest latency of the successful operations.
    median: u64,
    longest: u64,
}

impl Series {
    pub(crate) fn of(ops: &[Operation]) -> Self {
        let end = |op: &Operation| if op.ret == NEVER { op.call } else { op.ret };
        let last = ops.iter().map(end).max().unwrap_or(0);
        let step = (last / INTERVALS_MAX + 1).next_multiple_of(INTERVAL_MIN);
        let mut intervals = vec![Interval::default(); (last / step) as usize + 1];
        let mut latencies = vec![Vec::new(); intervals.len()];
        for op in ops {
            let index = (end(op) / step) as usize;
            match op.outcome {
                Outcome::Ok { .. } => latencies[index].push(end(op).saturating_sub(op.call)),
                Outcome::Refused { .. } | Outcome::Unknown { .. } => intervals[index].failed += 1,
            }
        }
        for (interval, mut latencies) in intervals.iter_mut().zip(latencies) {
            latencies.sort_unstable();
            interval.succeeded = latencies.len();
            interval.median = latencies.get(latencies.len() / 2).copied().unwrap_or(0);
            interval.longest = latencies.last().copied().unwrap_or(0);
        }
        Self { step, intervals }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Body};

    const MS: u64 = 1_000_000;

    fn op(call: u64, ret: u64) -> Operation {
        let outcome = match ret {
            NEVER => Outcome::Unknown { why: String::new() },
            _ => Outcome::Ok { revision: 1, body: Body::Other },
        };
        Operation { number: 0, client: 0, member: 0, boot: 0, call, ret, action: Action::HashKv, outcome }
    }

    #[test]
    fn operations_count_where_they_end() {
        let ops = [op(0, MS), op(0, 2 * MS), op(0, 9 * MS), op(350 * MS, NEVER), op(201 * MS, 601 * MS)];
        let expected = [
            Interval { succeeded: 3, failed: 0, median: 2 * MS, longest: 9 * MS },
            Interval { failed: 1, ..Interval::default() },
            Interval { succeeded: 1, failed: 0, median: 400 * MS, longest: 400 * MS },
        ];
        assert_eq!(Series::of(&ops).intervals, expected);
        assert!(Series::of(&[op(0, NEVER - 1)]).intervals.len() as u64 <= INTERVALS_MAX);
    }
}
