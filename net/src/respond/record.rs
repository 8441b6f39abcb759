//! Records a call: its metrics, and its details if it is slow or traced.
//!
//! Invariants:
//! - A started call is counted as handled exactly once. If its client leaves first, its code is `Cancelled`, as in etcd.
//! - A call that is neither slow nor traced costs one clock reading. Details are computed only after a call has ended.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use cairn_client::method::{Kind, Method};
use cairn_core::caller::User;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use tonic::{Code, Status};

use super::call_report::{Breakdown, Report};
use super::contents;
use super::framing::PREFIX_BYTES;
use super::responses::{Chunk, Content, Responses};
use super::stages::Timing;
use super::trace::{TraceContext, Tracer};
use crate::fair::Source;
use crate::head::Head;
use crate::{excerpt, refusals};

/// Counts calls and their messages. Sizes exclude the prefixes.
pub trait CallMetrics: Send + Sync {
    /// Records the start of a call.
    fn started(&self, method: Method, metadata: &HeaderMap);
    /// Records a request.
    fn received(&self, method: Method, bytes: usize);
    /// Records responses.
    fn sent(&self, method: Method, messages: usize, bytes: usize);
    /// Records the end of a call, with the message of its error.
    fn handled(&self, method: Method, code: Code, message: &str, took: Duration);
}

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

/// Where calls are recorded.
#[derive(Clone)]
pub struct Reports {
    /// Counts all calls.
    pub metrics: Arc<dyn CallMetrics>,
    /// A unary call that takes longer than this is slow.
    pub slow_after: Duration,
    /// Receives the reports.
    pub log: Arc<dyn CallLog>,
    /// Receives the sampled calls.
    pub tracer: Option<Tracer>,
}

/// The record of a call in progress.
pub(crate) struct Record {
    reports: Arc<Reports>,
    method: Method,
    started: Instant,
    sampled: Option<TraceContext>,
    address: Option<SocketAddr>,
    source: Option<Source>,
    user: Option<Arc<User>>,
    /// The encoded request of a unary call.
    request: Option<Bytes>,
    has_ended: bool,
}

impl Record {
    pub(crate) fn start(reports: Arc<Reports>, head: &Head<'_>) -> Self {
        reports.metrics.started(head.method, head.metadata);
        let tracer = reports.tracer.as_ref().filter(|_| head.method.row().kind == Kind::Unary);
        Self {
            sampled: tracer.and_then(|tracer| tracer.sample(head.metadata)),
            reports,
            method: head.method,
            started: head.arrived,
            address: head.connection.address,
            source: head.connection.source.clone(),
            user: None,
            request: None,
            has_ended: false,
        }
    }

    /// Counts the call's only request, and returns it.
    pub(crate) fn count_request(&mut self, message: Bytes) -> Bytes {
        self.reports.metrics.received(self.method, message.len());
        self.request = Some(message.clone());
        message
    }

    /// Counts the requests of a stream as they are read.
    pub(crate) fn count_requests(
        &self,
        messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<Bytes, Status>> {
        let (metrics, method) = (self.reports.metrics.clone(), self.method);
        messages.inspect_ok(move |message| metrics.received(method, message.len())).boxed()
    }

    pub(crate) fn set_user(&mut self, user: Option<&Arc<User>>) {
        self.user = user.cloned();
    }

    /// Ends the call with its result, and returns that result. A stream takes the record along, and ends it later.
    pub(crate) fn finish(
        mut self,
        result: Result<Responses, Status>,
        timing: Option<Timing>,
    ) -> Result<Responses, Status> {
        let mut responses = result.inspect_err(|status| {
            refusals::call(status, self.address);
            self.end(status.code(), status.message(), None, timing);
        })?;
        let is_stream = matches!(responses.content, Content::Stream(_));
        assert_eq!(is_stream, self.method.row().kind != Kind::Unary, "{:?} has another kind", self.method);
        if let Content::Stream(chunks) = responses.content {
            responses.content = Content::Stream(self.count_responses(chunks));
        } else {
            self.reports.metrics.sent(self.method, 1, message_len(&responses.content));
            self.end(Code::Ok, "", Some(&responses.content), timing);
        }
        Ok(responses)
    }

    fn count_responses(
        mut self,
        mut chunks: BoxStream<'static, Result<Chunk, Status>>,
    ) -> BoxStream<'static, Result<Chunk, Status>> {
        self.request = None;
        Box::pin(stream::poll_fn(move |context| {
            let next = if self.has_ended { None } else { ready!(chunks.poll_next_unpin(context)) };
            match &next {
                Some(Ok(Chunk { bytes, messages })) => {
                    self.reports.metrics.sent(self.method, *messages, bytes.len() - PREFIX_BYTES * messages);
                }
                Some(Err(status)) => self.end(status.code(), status.message(), None, None),
                None => self.end(Code::Ok, "", None, None),
            }
            Poll::Ready(next)
        }))
    }

    fn end(&mut self, code: Code, message: &str, response: Option<&Content>, timing: Option<Timing>) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        let (Reports { metrics, slow_after, log, tracer }, now) = (&*self.reports, Instant::now());
        let took = now - self.started;
        metrics.handled(self.method, code, message, took);
        if self.method.row().kind != Kind::Unary {
            return;
        }
        let breakdown = timing.map(|Timing { at, stages }| Breakdown {
            received: at.saturating_duration_since(self.started),
            stages,
            sent: now.saturating_duration_since(at).saturating_sub(stages.total()),
        });
        if let Some(breakdown) = breakdown {
            log.sent(breakdown.sent);
        }
        let is_slow = took > *slow_after;
        let is_logged = (is_slow || tracing::enabled!(tracing::Level::DEBUG)) && log.wants(is_slow);
        if !is_logged && self.sampled.is_none() {
            return;
        }
        let report = Report {
            method: self.method,
            address: self.address,
            user: self.user.as_ref().map(|user| excerpt::name(&user.name)),
            certificate: self.source.as_ref().and_then(Source::certificate_name).map(excerpt::name),
            started: SystemTime::now() - took,
            took,
            code,
            breakdown,
            contents: self.request.take().and_then(|request| {
                let mut contents = contents::of_call(self.method, request, encoded(response))?;
                contents.response_bytes = response.map_or(0, message_len);
                if let Some(Content::Rows(frames)) = response {
                    contents.response_count = frames.rows() as i64;
                }
                Some(contents)
            }),
        };
        if is_logged {
            log.ended(&report, is_slow);
        }
        if let (Some(tracer), Some(sampled)) = (tracer, self.sampled) {
            tracer.record(sampled, &report);
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.end(Code::Cancelled, "", None, None);
    }
}

/// Returns a single response without its prefix, if all of it has been read.
fn encoded(response: Option<&Content>) -> &[u8] {
    match response {
        Some(Content::Message(bytes)) => &bytes[PREFIX_BYTES..],
        _ => &[],
    }
}

fn message_len(response: &Content) -> usize {
    match response {
        Content::Rows(frames) => frames.message_len(),
        response => encoded(Some(response)).len(),
    }
}
