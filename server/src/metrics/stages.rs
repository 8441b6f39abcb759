//! Histograms of the time that requests spend in each stage.
//!
//! The event loop accumulates its measurements in [`StageCounts`] and adds them a few times per second. The
//! send stage is recorded directly.

use std::time::Duration;

use cairn_diagnosis::Timing;

use super::text::{Histogram, Page};

/// Upper bounds, in microseconds.
const BOUNDS: [u32; 13] =
    [10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_000_000, 10_000_000];

/// A stage in the handling of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waiting for the node to accept the request.
    Queue,
    /// Waiting for a quorum, excluding this member's WAL sync.
    Raft,
    /// Waiting for this member's WAL sync.
    Fsync,
    /// Applying the command.
    Apply,
    /// Reading the keys.
    Read,
    /// Encoding the response and handing it to the connection.
    Send,
}

impl Stage {
    /// All stages, indexed by their discriminants.
    pub(crate) const ALL: [Self; 6] =
        [Self::Queue, Self::Raft, Self::Fsync, Self::Apply, Self::Read, Self::Send];

    fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Raft => "raft",
            Self::Fsync => "fsync",
            Self::Apply => "apply",
            Self::Read => "read",
            Self::Send => "send",
        }
    }
}

/// Non-atomic counts, which accumulate until [`super::Metrics::add_stages`] takes them.
#[derive(Debug, Default)]
pub(crate) struct StageCounts([Counts; Stage::ALL.len()]);

#[derive(Debug, Default)]
struct Counts {
    buckets: [u64; BOUNDS.len() + 1],
    micros: u64,
}

impl StageCounts {
    /// Records the time that one request spent in a stage.
    pub(crate) fn count(&mut self, stage: Stage, micros: u32) {
        let counts = &mut self.0[stage as usize];
        counts.buckets[BOUNDS.partition_point(|bound| *bound < micros)] += 1;
        counts.micros += u64::from(micros);
    }
}

#[derive(Debug)]
pub(super) struct StageMetrics([Histogram; Stage::ALL.len()]);

impl StageMetrics {
    pub(super) fn new() -> Self {
        let bounds = BOUNDS.map(|micros| f64::from(micros) / 1e6);
        Self(std::array::from_fn(|_| Histogram::new(bounds.to_vec())))
    }

    pub(super) fn observe(&self, stage: Stage, time: Duration) {
        self.0[stage as usize].seconds(time);
    }

    pub(super) fn add(&self, counts: &StageCounts) {
        for (seconds, counts) in self.0.iter().zip(&counts.0) {
            seconds.add(&counts.buckets, counts.micros as f64 / 1e6);
        }
    }

    pub(super) fn timing(&self, stage: Stage) -> Timing {
        self.0[stage as usize].timing()
    }

    pub(super) fn encode(&self, page: &mut Page) {
        for (stage, seconds) in Stage::ALL.into_iter().zip(&self.0) {
            let help = "Time that requests spent in each stage, in seconds.";
            page.histogram("cairn_request_stage_seconds", help, &[("stage", stage.name())], seconds);
        }
    }
}
