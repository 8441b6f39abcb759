//! Builds the spans of a call: one for the call, and one for each stage that it went through.
//!
//! The call's span has the same name and attributes as in etcd. The log sync is part of the time spent in
//! Raft, so its span is a child of the Raft span. Spans never contain values.

use std::time::{Duration, UNIX_EPOCH};

use cairn_client::proto::otlp::any_value::Value;
use cairn_client::proto::otlp::span::SpanKind;
use cairn_client::proto::otlp::status::StatusCode;
use cairn_client::proto::otlp::{AnyValue, KeyValue, Span, Status};
use tonic::Code;

use super::{TraceContext, random};
use crate::respond::call_report::Report;
use crate::respond::stages::micros;

/// One span for the call, and seven for stages.
const SPANS_MAX: usize = 8;
/// The W3C "sampled" flag, together with OTLP's flag that the remoteness of the parent is known.
const SAMPLED: u32 = 0x101;
const PARENT_IS_REMOTE: u32 = 0x200;

/// The names of the gRPC status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Builds all spans of a call; `None` if no random IDs can be generated.
pub(super) fn of(sampled: TraceContext, report: &Report) -> Option<Vec<Span>> {
    let ids: [u8; 8 * SPANS_MAX] = random()?;
    let mut ids = ids.chunks(8).map(<[u8]>::to_vec);
    let start = report.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut span = |name: &str, parent: &[u8], from: Duration, to: Duration| Span {
        trace_id: sampled.trace.to_vec().into(),
        span_id: ids.next().unwrap_or_default().into(),
        parent_span_id: parent.to_vec().into(),
        name: name.to_owned(),
        kind: SpanKind::Internal.into(),
        start_time_unix_nano: nanos(start + from),
        end_time_unix_nano: nanos(start + to),
        status: Some(Status::default()),
        flags: SAMPLED,
        ..Span::default()
    };
    let mut call = span(
        report.method.row().path.trim_start_matches('/'),
        sampled.parent.as_ref().map_or(&[][..], |parent| &parent[..]),
        Duration::ZERO,
        report.took,
    );
    call.kind = SpanKind::Server.into();
    call.flags |= PARENT_IS_REMOTE;
    call.attributes = attributes(report);
    if is_failure(report.code) {
        call.status = Some(Status { code: StatusCode::Error.into(), ..Status::default() });
    }
    let id = call.span_id.to_vec();
    let mut spans = vec![call];
    if let Some(breakdown) = &report.breakdown {
        let stages = &breakdown.stages;
        let queued = breakdown.received + micros(stages.queue);
        let appended = queued + micros(stages.propose);
        let durable = appended + micros(stages.fsync);
        let committed = durable + micros(stages.quorum);
        let applied = committed + micros(stages.apply);
        let read = applied + micros(stages.read);
        spans.push(span("queue", &id, breakdown.received, queued));
        if committed > queued {
            let raft = span("raft", &id, queued, committed);
            if durable > appended {
                spans.push(span("fsync", &raft.span_id, appended, durable));
            }
            spans.push(raft);
        }
        if applied > committed {
            spans.push(span("apply", &id, committed, applied));
        }
        if read > applied {
            spans.push(span("read", &id, applied, read));
        }
        spans.push(span("send", &id, report.took.saturating_sub(breakdown.sent), report.took));
    }
    Some(spans)
}

fn attributes(report: &Report) -> Vec<KeyValue> {
    let attribute =
        |key: &str, value| KeyValue { key: key.into(), value: Some(AnyValue { value: Some(value) }) };
    let text = |key, text: &str| attribute(key, Value::StringValue(text.to_owned()));
    let mut all = vec![
        text("rpc.system.name", "grpc"),
        text("rpc.method", report.method.row().path.trim_start_matches('/')),
        text("rpc.response.status_code", CODES[report.code as usize]),
    ];
    if let Some(address) = report.address {
        all.push(text("client.address", &address.ip().to_string()));
        all.push(attribute("client.port", Value::IntValue(address.port().into())));
    }
    if let Some(contents) = &report.contents {
        all.push(text("request", &contents.request));
        all.push(attribute("response_size", Value::IntValue(contents.response_bytes as i64)));
    }
    all
}

/// Returns whether a code indicates a server error rather than a client error.
fn is_failure(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
