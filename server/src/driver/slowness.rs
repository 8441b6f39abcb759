//! Detects a slow event loop: slow applies, late heartbeats, and requests whose clients gave up waiting. It
//! only counts and logs.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cairn_core::command::Command;
use cairn_core::node::{AppliedOps, Node, Role, Status};
use cairn_core::time::Time;
use cairn_net::services::summarize_command;
use cairn_net::stages::Stages;

use crate::config::Config;
use crate::log::timestamp;
use crate::metrics::Metrics;

/// Compares the event loop's timings with the configured thresholds.
pub(crate) struct SlownessMonitor {
    metrics: Arc<Metrics>,
    heartbeat: Duration,
    slow_apply: Duration,
    slow_request: Duration,
    applied: AppliedOps,
}

impl SlownessMonitor {
    pub(crate) fn new(metrics: Arc<Metrics>, config: &Config) -> Self {
        Self {
            metrics,
            heartbeat: Duration::from_millis(config.heartbeat_ms),
            slow_apply: config.warning_apply_duration,
            slow_request: config.warning_request_duration,
            applied: AppliedOps::default(),
        }
    }

    /// Records a heartbeat tick that fired `late`.
    pub(super) fn tick(&self, late: Duration, status: &Status) {
        if late > self.heartbeat && status.role == Role::Leader && status.members.len() > 1 {
            self.metrics.heartbeat_late();
            tracing::warn!(
                "exceeded-duration" = format!("{late:?}"),
                "heartbeat-interval" = format!("{:?}", self.heartbeat),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely \
                 from slow disk"
            );
        }
    }

    /// Records a request that completed after its client had gone away.
    pub(super) fn outlived(&self, stages: &Stages) {
        let took = stages.total();
        if took > self.slow_request {
            let time = |micros: u32| format!("{:?}", Duration::from_micros(micros.into()));
            tracing::warn!(
                "start time" = timestamp(SystemTime::now() - took),
                "time spent" = format!("{took:?}"),
                "queue" = time(stages.queue),
                "raft" = format!("{:?}", stages.raft()),
                "fsync" = time(stages.fsync),
                "apply" = time(stages.apply),
                "read" = time(stages.read),
                "request outlived its client"
            );
        }
    }

    /// Records a batch's duration. A batch that completes a command from another thread includes the time there.
    pub(super) fn batch(&mut self, node: &mut Node, started_at: Time, now: Time) {
        let Some(costliest) = node.take_costliest_command() else { return };
        let applied = node.applied_ops();
        if *applied != self.applied {
            let took = now.since(costliest.offloaded_at.unwrap_or(started_at));
            let slow = took > self.slow_apply;
            if slow {
                let request =
                    || Command::decode(&costliest.data).map(|command| summarize_command(command.op));
                tracing::warn!(
                    "took" = format!("{took:?}"),
                    "expected-duration" = format!("{:?}", self.slow_apply),
                    "prefix" = "",
                    "request" = request().unwrap_or_default(),
                    "apply request took too long"
                );
            }
            self.metrics.applied(&self.applied, applied, took, slow);
            self.applied = *applied;
        }
    }
}
