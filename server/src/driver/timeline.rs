//! Attributes each request's latency to stages: queue, Raft, WAL sync, apply and read.
//!
//! The node has no clock, so the driver takes two timestamps per batch of events: [`BatchTimes::started_at`] and
//! [`BatchTimes::finished_at`]. It also remembers each WAL append until its entries are applied. The stages are derived
//! from these times, so requests in the same batch share them.
//!
//! Invariant: the timings influence no decision, and a request costs neither a clock read nor an allocation.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::api::Request;
use cairn_core::mvcc::is_read_only;
use cairn_core::time::Time;
use cairn_core::types::Index;
use cairn_core::wal::Append;
use cairn_net::respond::stages::Stages;

use crate::metrics::{Metrics, RequestStage as Stage, StageCounts};

/// The maximum number of appends to remember while no quorum commits them.
const APPENDS_MAX: usize = 1024;

/// The timestamps of one batch of events.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchTimes {
    /// When the first event was accepted.
    pub(super) started_at: Time,
    /// When the node had finished processing the events.
    pub(super) finished_at: Time,
}

impl BatchTimes {
    /// Returns the times of a batch that starts now, for a driver that has run since `started`.
    pub(super) fn now(started: Instant) -> Self {
        let now = Time(nanos(started.elapsed()));
        Self { started_at: now, finished_at: now }
    }
}

/// The timestamps of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTimes {
    arrived: Time,
    accepted: Time,
    writes: bool,
    /// A hash or a snapshot takes long by design, and members ask each other for hashes.
    is_maintenance: bool,
    /// When the read was handed to the read pool.
    read_started: Option<Time>,
}

impl RequestTimes {
    pub(super) fn new(started: Instant, arrived: Instant, batch: BatchTimes, request: &Request) -> Self {
        let arrived = Time(nanos(arrived.saturating_duration_since(started)));
        let is_maintenance = matches!(request, Request::Hash | Request::HashKv { .. } | Request::Snapshot);
        Self {
            arrived,
            accepted: batch.started_at,
            writes: writes(request),
            is_maintenance,
            read_started: None,
        }
    }

    /// Records that the read was handed to the read pool.
    pub(super) fn start_read(&mut self, batch: BatchTimes) {
        self.read_started = Some(batch.started_at.max(self.accepted));
    }

    /// Returns the stages of a read that completes in `batch`.
    pub(super) fn read_stages(self, batch: BatchTimes) -> Stages {
        let confirmed = self.read_started.unwrap_or(batch.started_at).max(self.accepted);
        Stages {
            queue: micros(self.accepted, self.arrived),
            quorum: micros(confirmed, self.accepted),
            read: micros(batch.finished_at, confirmed),
            ..Stages::default()
        }
    }
}

/// A WAL append that contains entries.
#[derive(Clone, Copy, Debug)]
struct PendingAppend {
    seq: u64,
    last: Index,
    submitted: Time,
    durable: Option<Time>,
}

/// Tracks the appends in flight, and accumulates the stage times of completed requests.
pub(super) struct Timeline {
    metrics: Arc<Metrics>,
    appends: VecDeque<PendingAppend>,
    counts: StageCounts,
}

impl Timeline {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics, appends: VecDeque::new(), counts: StageCounts::default() }
    }

    /// Records that an append was submitted to the WAL.
    pub(super) fn append(&mut self, batch: BatchTimes, seq: u64, append: &Append) {
        let Some(last) = append.entries.last() else { return };
        if self.appends.len() == APPENDS_MAX {
            self.appends.pop_front();
        }
        self.appends.push_back(PendingAppend {
            seq,
            last: last.index,
            submitted: batch.finished_at,
            durable: None,
        });
    }

    /// Records that the WAL is durable up to this append.
    pub(super) fn appended(&mut self, now: Time, seq: u64) {
        let covered = self.appends.iter_mut().rev().skip_while(|append| append.seq > seq);
        covered.take_while(|append| append.durable.is_none()).for_each(|append| append.durable = Some(now));
    }

    /// Computes the stages of a request that completes in the current batch.
    pub(super) fn complete(&mut self, times: RequestTimes, batch: BatchTimes) -> Stages {
        let RequestTimes { arrived, accepted, writes, .. } = times;
        if !writes {
            let stages = times.read_stages(batch);
            self.count_read(times, stages);
            return stages;
        }
        let mut stages = Stages { queue: micros(accepted, arrived), ..Stages::default() };
        self.counts.count(Stage::Queue, stages.queue);
        // A leader appends a command in the batch that accepts it. A follower appends it when the leader
        // replicates it.
        let logged = self.appends.iter().find(|append| append.submitted >= accepted);
        let (submitted, durable) = match logged {
            None => (accepted, accepted),
            Some(append) => {
                (append.submitted, append.durable.unwrap_or(batch.started_at).max(append.submitted))
            }
        };
        let committed = batch.started_at.max(durable);
        stages.propose = micros(submitted, accepted);
        stages.fsync = micros(durable, submitted);
        stages.quorum = micros(committed, durable);
        stages.apply = micros(batch.finished_at, committed);
        self.counts.count(Stage::Raft, stages.propose.saturating_add(stages.quorum));
        self.counts.count(Stage::Fsync, stages.fsync);
        self.counts.count(Stage::Apply, stages.apply);
        stages
    }

    pub(super) fn count_read(&mut self, times: RequestTimes, stages: Stages) {
        if times.is_maintenance {
            return;
        }
        self.counts.count(Stage::Queue, stages.queue);
        self.counts.count(Stage::Raft, stages.quorum);
        self.counts.count(Stage::Read, stages.read);
    }

    /// Ends the batch and forgets the appends up to the `applied` index.
    pub(super) fn end(&mut self, applied: impl FnOnce() -> Index) {
        if !self.appends.is_empty() {
            let applied = applied();
            while self.appends.pop_front_if(|append| append.last <= applied).is_some() {}
        }
    }

    /// Adds the accumulated counts to the metrics.
    pub(super) fn publish(&mut self) {
        self.metrics.add_stages(&mut self.counts);
    }
}

/// Returns whether the response waits for a log entry.
fn writes(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => !is_read_only(txn),
        Request::Range(_)
        | Request::LeaseTimeToLive { .. }
        | Request::LeaseLeases
        | Request::LeaseKeepAlive { .. }
        | Request::MemberList { .. }
        | Request::Status
        | Request::Hash
        | Request::HashKv { .. }
        | Request::Prefix(cairn_core::api::PrefixRequest::List)
        | Request::Snapshot => false,
        _ => true,
    }
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn micros(later: Time, earlier: Time) -> u32 {
    u32::try_from(later.0.saturating_sub(earlier.0) / 1000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use cairn_core::api::{PutRequest, RangeRequest};
    use cairn_core::wal::LogEntry;

    use super::*;

    fn batch(started_at: u64, finished_at: u64) -> BatchTimes {
        BatchTimes { started_at: Time(started_at * 1000), finished_at: Time(finished_at * 1000) }
    }

    fn append(index: Index) -> Append {
        Append { entries: vec![LogEntry { index, ..LogEntry::default() }], ..Append::default() }
    }

    fn timeline() -> Timeline {
        Timeline::new(Arc::new(Metrics::for_tests()))
    }

    fn arrived(at: u64, batch: BatchTimes, request: &Request) -> RequestTimes {
        let started = Instant::now();
        RequestTimes::new(started, started + Duration::from_micros(at), batch, request)
    }

    #[test]
    fn the_stages_of_a_write_follow_each_other_without_a_gap() {
        let mut timeline = timeline();
        let put = Request::Put(PutRequest::default());
        let accepted = batch(30, 35);
        let times = arrived(10, accepted, &put);
        timeline.append(accepted, 1, &append(Index(7)));
        timeline.end(|| Index(6));
        // The next put arrives while the first is being written.
        let next = batch(40, 44);
        let second = arrived(39, next, &put);
        timeline.append(next, 2, &append(Index(8)));
        timeline.end(|| Index(6));
        timeline.appended(Time(135_000), 1);
        timeline.end(|| Index(6));
        let applied = batch(200, 207);
        let stages = timeline.complete(times, applied);
        let expected = Stages { queue: 20, propose: 5, fsync: 100, quorum: 65, apply: 7, read: 0 };
        assert_eq!(stages, expected);
        assert_eq!(stages.total(), Duration::from_micros(207 - 10));
        timeline.end(|| Index(7));
        timeline.appended(Time(300_000), 2);
        let stages = timeline.complete(second, batch(300, 301));
        assert_eq!((stages.fsync, stages.quorum, stages.apply), (256, 0, 1));
        timeline.end(|| Index(8));
        assert!(timeline.appends.is_empty());
    }

    #[test]
    fn a_read_has_no_write_stages_inline_or_on_the_pool() {
        let mut timeline = timeline();
        let range = Request::Range(RangeRequest::default());
        let mut times = arrived(1, batch(3, 4), &range);
        timeline.append(batch(3, 4), 1, &append(Index(7)));
        let here = timeline.complete(times, batch(10, 12));
        assert_eq!(here, Stages { queue: 2, quorum: 7, read: 2, ..Stages::default() });
        times.start_read(batch(10, 12));
        let elsewhere = timeline.complete(times, batch(90, 90));
        assert_eq!(elsewhere, Stages { queue: 2, quorum: 7, read: 80, ..Stages::default() });
    }

    #[test]
    fn a_hash_is_no_read_of_a_client() {
        let mut timeline = timeline();
        for (request, count) in
            [(Request::HashKv { revision: 0 }, 0), (Request::Range(RangeRequest::default()), 1)]
        {
            timeline.complete(arrived(1, batch(3, 4), &request), batch(10, 900_000));
            timeline.publish();
            let line = format!("cairn_request_stage_seconds_count{{stage=\"read\"}} {count}\n");
            assert!(timeline.metrics.encode().contains(&line), "{request:?}");
        }
    }

    #[test]
    fn uncommitted_appends_are_bounded() {
        let mut timeline = timeline();
        for index in 1..=2 * APPENDS_MAX as u64 {
            timeline.append(batch(index, index), index, &append(Index(index)));
        }
        assert_eq!(timeline.appends.len(), APPENDS_MAX);
    }
}
