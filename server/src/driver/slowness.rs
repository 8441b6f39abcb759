//! Detects a slow event loop: slow applies, late heartbeats, and requests whose clients gave up waiting. It
//! only counts and logs.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_client::observed;
use cairn_core::command::{Command, Op};
use cairn_core::node::{AppliedOps, Node, Role, Status};
use cairn_core::time::Time;
use cairn_net::respond::meter;
use cairn_net::respond::stages::Stages;
use cairn_net::respond::summarize_command;
use cairn_usage::{Action, Kind, Ticket};

use crate::config::Config;
use crate::log::{SAMPLED, Sampler, timestamp};
use crate::metrics::Metrics;

/// A command that takes this long is reported by `doctor`, even if it occurs only once.
const LONG_COMMAND: Duration = Duration::from_secs(1);

/// Names a command without its keys, because any user may read the report.
fn kind_of(op: &Op) -> &'static str {
    match op {
        Op::LeaseRevoke { .. } => "the end of a lease",
        Op::DeleteRange(_) => "a deletion",
        Op::Txn(_) => "a transaction",
        _ => "a command",
    }
}

/// Compares the event loop's timings with the configured thresholds.
pub(crate) struct SlownessMonitor {
    metrics: Arc<Metrics>,
    heartbeat: Duration,
    slow_apply: Duration,
    slow_request: Duration,
    applied: AppliedOps,
    started: Instant,
    requests: Sampler,
}

impl SlownessMonitor {
    pub(crate) fn new(metrics: Arc<Metrics>, config: &Config) -> Self {
        Self {
            metrics,
            heartbeat: Duration::from_millis(config.heartbeat_ms),
            slow_apply: config.warning_apply_duration,
            slow_request: config.warning_request_duration,
            applied: AppliedOps::default(),
            started: Instant::now(),
            requests: Sampler::default(),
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

    /// Logs a slow request that the gRPC services cannot report: one whose client has gone away, or one of the v2 API.
    pub(super) fn request(&self, ticket: Option<&Ticket>, stages: &Stages, is_awaited: bool) {
        let took = stages.total();
        if took <= self.slow_request {
            return;
        }
        let first = ticket.and_then(|ticket| ticket.operations().next()).unwrap_or_default();
        let is_v2 = matches!(first.kind, Kind::V2Key | Kind::V2Prefix);
        // A long poll is meant to wait.
        if first.action == Action::Notify || is_awaited && !is_v2 {
            return;
        }
        if !self.requests.admits(self.started) {
            return;
        }
        let client = ticket.map(Ticket::client);
        let time = |micros: u32| format!("{:?}", Duration::from_micros(micros.into()));
        tracing::warn!(
            target: SAMPLED,
            {
                "start time" = timestamp(SystemTime::now() - took),
                "time spent" = format!("{took:?}"),
                "remote" = client.map(|client| client.remote()),
                "response type" = is_v2.then_some("/v2/keys"),
                "request size" = is_v2.then_some(first.bytes),
                "request content" = ticket.map(meter::summarize),
                "user" = client.and_then(|client| meter::name_field(client.user)),
                "certificate" = client.and_then(|client| meter::name_field(client.certificate)),
                "queue" = time(stages.queue),
                "raft" = format!("{:?}", stages.raft()),
                "fsync" = time(stages.fsync),
                "apply" = time(stages.apply),
                "read" = time(stages.read),
            },
            "{}",
            if is_awaited { "request stats" } else { "request outlived its client" }
        );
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
            if took >= LONG_COMMAND
                && let Ok(command) = Command::decode(&costliest.data)
            {
                let reason = format!("{} took {} ms", kind_of(&command.op), took.as_millis());
                tracing::debug!(target: observed::LONG_COMMAND, reason, "applied a long command");
            }
            self.metrics.applied(&self.applied, applied, took, slow);
            self.applied = *applied;
        }
    }
}
