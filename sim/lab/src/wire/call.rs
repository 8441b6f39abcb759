//! What the messages of a call mean.

use super::message::{Field, Message};
use crate::step::{self, Method, Side};

const QUOTED_BYTES_MAX: usize = 60;
/// The description of a transaction has this many of its comparisons, and of its operations.
const PARTS_MAX: usize = 3;
const HEADER: Field = (1, "header");
const KEY: Field = (1, "key");

/// A request or a response.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) side: Side,
    /// `None` for an error, and for a request at which no fault is aimed.
    pub(crate) method: Option<Method>,
    pub(crate) text: String,
    pub(crate) fact: Option<Fact>,
}

/// What the lab learns from a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    Granted { lease: i64, seconds: i64 },
    Revoking { lease: i64 },
    ComparisonFailed,
    WatchCompacted,
}

/// A request with its response, or a stream of them.
#[derive(Clone)]
pub(super) struct Call {
    method: Option<Method>,
    name: String,
}

impl Call {
    /// The last part of the path is nearly the same in gRPC and in the gateway.
    pub(super) fn new(path: &str) -> Self {
        let last = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
        let method = match last.strip_prefix("lease").unwrap_or(&last) {
            _ if path.starts_with("/v2/") || path.starts_with("/v3/auth/") => None,
            "range" | "rangestream" => Some(Method::Get),
            "deleterange" => Some(Method::Delete),
            "compaction" => Some(Method::Compact),
            other => clap::ValueEnum::from_str(other, false).ok(),
        };
        let name = method.as_ref().map_or_else(|| path.chars().take(QUOTED_BYTES_MAX).collect(), step::name);
        Self { method, name }
    }

    /// Describes a message, which is `None` if it is compressed or too long.
    pub(super) fn describe(&self, side: Side, message: Option<Message<'_>>) -> Exchange {
        let mut exchange = Exchange { side, method: self.method, text: self.name.clone(), fact: None };
        let details = match (self.method.zip(message), side) {
            (Some((method, request)), Side::Before) => describe_request(method, request, &mut exchange),
            (Some((method, response)), Side::After) => describe_response(method, response, &mut exchange),
            (None, _) => String::new(),
        };
        exchange.text.push_str(&details);
        exchange
    }

    pub(super) fn fail(&self, reason: &str) -> Exchange {
        let text = format!("{}: error {}", self.name, quoted(reason.as_bytes()));
        Exchange { side: Side::After, method: None, text, fact: None }
    }
}

fn describe_request(method: Method, request: Message<'_>, exchange: &mut Exchange) -> String {
    match method {
        Method::Get | Method::Delete => format!(" {}", range(request)),
        Method::Put => format!(" {}", assignment(request)),
        Method::Txn => transaction(request),
        Method::Compact => format!(" up to revision {}", request.number((1, "revision"))),
        Method::Watch => match request.first((1, "createrequest")) {
            Some(create) => match create.number((3, "startrevision")) {
                0 => format!(" {} from now on", range(create)),
                revision => format!(" {} from revision {revision}", range(create)),
            },
            None => {
                exchange.method = None;
                ", to cancel it or to ask for its progress".to_owned()
            }
        },
        Method::Grant => format!(" with a TTL of {} s", request.number((1, "ttl"))),
        Method::Keepalive | Method::Revoke => {
            let lease = request.number((1, "id"));
            exchange.fact = (method == Method::Revoke).then_some(Fact::Revoking { lease });
            format!(" of lease {lease:x}")
        }
        Method::Lock | Method::Campaign => format!(" {}", quoted(&request.bytes((1, "name")))),
        Method::Unlock => format!(" {}", quoted(&request.bytes(KEY))),
        Method::Event | Method::Proclaim | Method::Resign => String::new(),
    }
}

fn describe_response(method: Method, response: Message<'_>, exchange: &mut Exchange) -> String {
    let revision = response.first(HEADER).map_or(0, |header| header.number((3, "revision")));
    let (lease, seconds) = (response.number((2, "id")), response.number((3, "ttl")));
    let result = match method {
        Method::Get => format!("count {} at revision {revision}", response.number((4, "count"))),
        Method::Txn if response.number((2, "succeeded")) == 0 => {
            exchange.fact = Some(Fact::ComparisonFailed);
            format!("a comparison is false at revision {revision}")
        }
        Method::Watch => watch_result(response, revision, exchange),
        Method::Grant => {
            exchange.fact = Some(Fact::Granted { lease, seconds });
            format!("lease {lease:x}, with a TTL of {seconds} s")
        }
        Method::Keepalive if seconds > 0 => format!("lease {lease:x} is renewed"),
        Method::Keepalive => format!("lease {lease:x} does not exist"),
        _ => format!("done at revision {revision}"),
    };
    format!(": {result}")
}

fn watch_result(response: Message<'_>, revision: i64, exchange: &mut Exchange) -> String {
    let events = response.all((11, "events"));
    let pairs: Vec<Message<'_>> = events.iter().filter_map(|event| event.first((2, "kv"))).collect();
    let oldest = response.number((5, "compactrevision"));
    exchange.method = None;
    if let Some(pair) = pairs.first() {
        exchange.method = Some(Method::Event);
        let more = if pairs.len() > 1 { ", and further events" } else { "" };
        format!(
            "{} has changed at revision {}{more}",
            quoted(&pair.bytes(KEY)),
            pair.number((3, "modrevision"))
        )
    } else if oldest > 0 {
        exchange.fact = Some(Fact::WatchCompacted);
        format!("the history before revision {oldest} is compacted")
    } else if response.number((4, "canceled")) != 0 {
        "cancelled".to_owned()
    } else if response.number((3, "created")) != 0 {
        exchange.method = Some(Method::Watch);
        format!("created at revision {revision}")
    } else {
        format!("progress up to revision {revision}")
    }
}

fn transaction(request: Message<'_>) -> String {
    let mut parts = Vec::new();
    for comparison in request.all((1, "compare")).iter().take(PARTS_MAX) {
        parts.push(format!("compare {}", quoted(&comparison.bytes((3, "key")))));
    }
    for operation in request.all((2, "success")).iter().take(PARTS_MAX) {
        parts.extend(operation.first((1, "requestrange")).map(|get| format!("get {}", range(get))));
        parts.extend(operation.first((2, "requestput")).map(|put| format!("put {}", assignment(put))));
        parts
            .extend(operation.first((3, "requestdeleterange")).map(|keys| format!("delete {}", range(keys))));
    }
    format!(" ({})", parts.join(", "))
}

fn range(request: Message<'_>) -> String {
    let start = quoted(&request.bytes(KEY));
    let end = request.bytes((2, "rangeend"));
    if end.is_empty() { start } else { format!("{start} to {}", quoted(&end)) }
}

fn assignment(put: Message<'_>) -> String {
    format!("{} = {}", quoted(&put.bytes(KEY)), quoted(&put.bytes((2, "value"))))
}

/// Returns the start of a key or a value, as printable text.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let start = &bytes[..bytes.len().min(QUOTED_BYTES_MAX)];
    let rest = if start.len() < bytes.len() { "..." } else { "" };
    format!("{:?}{rest}", String::from_utf8_lossy(start))
}
