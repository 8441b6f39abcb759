//! Reports finished calls: the send latency of every call, and the details of slow or traced calls.
//!
//! Invariant: a call that is neither slow nor traced costs one clock reading, which its metrics need anyway.
//! Details are computed only after a call has ended.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_core::caller::User;
use http::HeaderMap;
use tonic::Code;

use crate::call_report::{Breakdown, Contents, Report};
use crate::excerpt;
use crate::stages::Timing;
use crate::trace::{TraceContext, Tracer};

/// Receives the reports of calls.
pub trait CallLog: Send + Sync {
    /// Records the time from the member's reply until the response was encoded.
    fn sent(&self, time: Duration);
    /// Returns whether [`CallLog::ended`] should be called for a call that has just ended. Called once for
    /// each slow call, or for every call at the debug log level.
    fn wants(&self, slow: bool) -> bool;
    /// Logs a call.
    fn ended(&self, report: &Report, slow: bool);
    /// Records the time taken to write one batch of watch responses.
    fn watched(&self, responses: WatchResponses, took: Duration);
}

/// The kind of a batch of watch responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchResponses {
    /// Responses with this many events.
    Events(usize),
    /// A watcher was created or cancelled.
    Control,
    /// A progress notification.
    Progress,
}

/// The configuration of call logging and tracing.
#[derive(Clone)]
pub struct Reports {
    /// A call that takes longer than this is slow.
    pub slow_after: Duration,
    /// Receives the reports.
    pub log: Arc<dyn CallLog>,
    /// Receives the sampled calls.
    pub tracer: Option<Tracer>,
}

/// A call in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveCall {
    pub(super) started: Instant,
    sampled: Option<TraceContext>,
}

/// What a log line or a trace says about a call besides its times.
pub(super) struct Description<'a> {
    pub(super) path: &'a str,
    pub(super) address: Option<SocketAddr>,
    pub(super) user: Option<Arc<User>>,
    pub(super) certificate: Option<&'a str>,
    pub(super) contents: Option<Contents>,
}

impl Reports {
    pub(super) fn start(&self, started: Instant, headers: &HeaderMap) -> ActiveCall {
        ActiveCall { started, sampled: self.tracer.as_ref().and_then(|tracer| tracer.sample(headers)) }
    }

    /// Reports a finished call, and returns its duration. `describe` is called only if the call is logged or traced.
    pub(super) fn end<'a>(
        &self,
        call: ActiveCall,
        code: Code,
        timing: Option<Timing>,
        describe: impl FnOnce() -> Description<'a>,
    ) -> Duration {
        let now = Instant::now();
        let took = now - call.started;
        let sent = timing
            .map(|Timing { at, stages }| now.saturating_duration_since(at).saturating_sub(stages.total()));
        if let Some(sent) = sent {
            self.log.sent(sent);
        }
        let slow = took > self.slow_after;
        let logged = (slow || tracing::enabled!(tracing::Level::DEBUG)) && self.log.wants(slow);
        if logged || call.sampled.is_some() {
            let Description { path, address, user, certificate, contents } = describe();
            let path = excerpt::name(path);
            let user = user.map(|user| excerpt::name(&user.name));
            let certificate = certificate.map(excerpt::name);
            let breakdown = timing.map(|timing| Breakdown {
                received: timing.at.saturating_duration_since(call.started),
                stages: timing.stages,
                sent: sent.unwrap_or_default(),
            });
            let started = SystemTime::now() - took;
            let report =
                Report { path, address, user, certificate, started, took, code, breakdown, contents };
            if logged {
                self.log.ended(&report, slow);
            }
            if let (Some(tracer), Some(sampled)) = (&self.tracer, call.sampled) {
                tracer.record(sampled, &report);
            }
        }
        took
    }
}
