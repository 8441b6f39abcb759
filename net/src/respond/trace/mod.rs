//! Distributed tracing: samples calls, and exports their spans to a collector.
//!
//! A client controls sampling with the W3C `traceparent` header. As in etcd, calls without that header are
//! sampled at a configured rate. A sampled call produces one span for itself and one for each stage that it
//! went through.
//!
//! Invariant: a call never waits for the collector. If the queue is full, its trace is dropped and counted.

mod export;
mod spans;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::rand;
use cairn_client::proto::otlp::Span;
use http::HeaderMap;
use tokio::sync::mpsc;

use crate::respond::call_report::Report;

pub use export::{Exporter, InvalidCollector};

/// The maximum number of traces queued for the collector.
const QUEUE_MAX: usize = 2048;
/// The sampling rate is given per this many calls.
const RATE_UNIT: u64 = 1_000_000;

/// The tracing flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// The collector's host and port. The protocol is OTLP over gRPC, without TLS.
    pub address: String,
    /// The service name in the traces.
    pub service_name: String,
    /// This member's name in the traces; may be empty.
    pub instance_id: String,
    /// Calls without a `traceparent` are sampled at this rate per million.
    pub sampling_rate: u64,
}

/// Samples calls and queues their traces. Clones share their state.
#[derive(Clone, Debug)]
pub struct Tracer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    sampling_rate: u64,
    traces: mpsc::Sender<Vec<Span>>,
    dropped: AtomicU64,
}

/// The trace context of a sampled call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceContext {
    trace: [u8; 16],
    /// The client's span.
    parent: Option<[u8; 8]>,
}

impl Tracer {
    /// Creates a tracer and its exporter, which the caller must run.
    ///
    /// # Errors
    /// The collector's address is invalid.
    pub fn new(options: &TraceOptions) -> Result<(Self, Exporter), InvalidCollector> {
        let (traces, queue) = mpsc::channel(QUEUE_MAX);
        let shared = Shared { sampling_rate: options.sampling_rate, traces, dropped: AtomicU64::new(0) };
        let tracer = Self(Arc::new(shared));
        let exporter = Exporter::new(options, queue, Arc::downgrade(&tracer.0))?;
        Ok((tracer, exporter))
    }

    /// Returns the number of traces dropped because the collector did not accept them in time.
    pub fn dropped(&self) -> u64 {
        self.0.dropped.load(Ordering::Relaxed)
    }

    /// Decides whether to trace a call.
    pub(crate) fn sample(&self, headers: &HeaderMap) -> Option<TraceContext> {
        let parent = headers.get("traceparent").and_then(|parent| parse_parent(parent.as_bytes()));
        if let Some((sampled, wanted)) = parent {
            return wanted.then_some(sampled);
        }
        if self.0.sampling_rate == 0 {
            return None;
        }
        let trace: [u8; 16] = random()?;
        let [.., a, b, c, d, e, f, g, h] = trace;
        let draw = u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1;
        let bound = u128::from(self.0.sampling_rate) * (1 << 63) / u128::from(RATE_UNIT);
        (u128::from(draw) < bound).then_some(TraceContext { trace, parent: None })
    }

    /// Queues the trace of a finished call.
    pub(crate) fn record(&self, sampled: TraceContext, report: &Report) {
        let sent = spans::of(sampled, report).map(|spans| self.0.traces.try_send(spans).is_ok());
        if sent != Some(true) {
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns random bytes; `None` if the system's generator fails.
fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).ok()?;
    Some(bytes)
}

/// Parses `version-trace-parent-flags`. Also returns whether the sampled flag is set.
fn parse_parent(text: &[u8]) -> Option<(TraceContext, bool)> {
    let mut parts = text.split(|byte| *byte == b'-');
    let [version] = hex(parts.next()?)?;
    let (trace, parent, [flags]) = (hex(parts.next()?)?, hex(parts.next()?)?, hex(parts.next()?)?);
    // Later versions may have more parts.
    let well_formed = version != 0xff && (version > 0 || parts.next().is_none());
    let valid = well_formed && trace != [0; 16] && parent != [0; 8];
    valid.then_some((TraceContext { trace, parent: Some(parent) }, flags & 1 == 1))
}

/// Parses exactly `N` bytes of lower-case hexadecimal.
fn hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; N];
    if text.len() != 2 * N {
        return None;
    }
    for (byte, digits) in bytes.iter_mut().zip(text.chunks(2)) {
        *byte = digit(digits[0])? << 4 | digit(digits[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer(sampling_rate: u64) -> Tracer {
        let options = TraceOptions {
            address: "collector:4317".into(),
            service_name: "etcd".into(),
            instance_id: String::new(),
            sampling_rate,
        };
        Tracer::new(&options).unwrap().0
    }

    fn parent(text: &str) -> HeaderMap {
        HeaderMap::from_iter([(http::HeaderName::from_static("traceparent"), text.parse().unwrap())])
    }

    #[test]
    fn the_traceparent_header_controls_sampling() {
        let ids = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";
        let sampled = tracer(0).sample(&parent(&format!("00-{ids}-01"))).unwrap();
        assert_eq!((sampled.trace[0], sampled.parent.unwrap()[7]), (0x4b, 0xb7));
        assert_eq!(tracer(RATE_UNIT).sample(&parent(&format!("00-{ids}-00"))), None, "not wanted");
        assert!(tracer(0).sample(&parent(&format!("01-{ids}-03-more"))).is_some(), "a later version");
        let zeros = "00-00000000000000000000000000000000-00f067aa0ba902b7-01".to_owned();
        for invalid in
            [zeros, format!("ff-{ids}-01"), format!("00-{ids}-01-more"), "00-4B-1".into(), "x".into()]
        {
            assert_eq!(tracer(0).sample(&parent(&invalid)), None, "{invalid}");
            assert_eq!(tracer(RATE_UNIT).sample(&parent(&invalid)).unwrap().parent, None, "{invalid}");
        }
    }

    #[test]
    fn other_calls_are_sampled_at_the_rate() {
        let none = HeaderMap::new();
        let count = |rate| {
            let tracer = tracer(rate);
            (0..10_000).filter(|_| tracer.sample(&none).is_some()).count()
        };
        assert_eq!((count(0), count(RATE_UNIT)), (0, 10_000));
        assert!((4_500..5_500).contains(&count(RATE_UNIT / 2)));
    }
}
