//! Exports traces to a collector in batches.
//!
//! If the collector is unavailable, traces are dropped, and a warning reports their number at most once a
//! minute.

use std::pin::Pin;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_client::dial::{Dialer, Target};
use cairn_client::proto::otlp::any_value::Value;
use cairn_client::proto::otlp::trace_service_client::TraceServiceClient;
use cairn_client::proto::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Resource, ResourceSpans, ScopeSpans,
    Span,
};
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};

use super::{Shared, TraceOptions};

/// The maximum number of traces in a batch.
const BATCH_MAX: usize = 512;
/// How long the first trace of a batch waits for more.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The timeout for connecting and for each export.
const TIMEOUT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Sends a [`super::Tracer`]'s traces to the collector.
#[derive(Debug)]
pub struct Exporter {
    address: String,
    resource: Resource,
    traces: mpsc::Receiver<Vec<Span>>,
    /// The tracer whose counter of dropped traces is updated.
    tracer: Weak<Shared>,
    /// The channel reconnects by itself once it has been opened.
    collector: Option<Channel>,
    warned: Option<Instant>,
}

/// An address at which no collector can listen.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a valid collector address: give --distributed-tracing-address as HOST:PORT")]
pub struct InvalidCollector(String);

impl Exporter {
    pub(super) fn new(
        options: &TraceOptions,
        traces: mpsc::Receiver<Vec<Span>>,
        tracer: Weak<Shared>,
    ) -> Result<Self, InvalidCollector> {
        Target::parse(&format!("http://{}", options.address))
            .map_err(|_| InvalidCollector(options.address.clone()))?;
        let named = [("service.instance.id", &options.instance_id), ("service.name", &options.service_name)];
        let attributes = named.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| {
            let value = Some(Value::StringValue(value.clone()));
            KeyValue { key: key.to_owned(), value: Some(AnyValue { value }) }
        });
        Ok(Self {
            address: options.address.clone(),
            resource: Resource { attributes: attributes.collect() },
            traces,
            tracer,
            collector: None,
            warned: None,
        })
    }

    /// Exports traces until `stopped` completes, and then exports the remaining traces.
    pub fn run(mut self, mut stopped: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut batch, mut open) = (Vec::new(), true);
            while self.receive(&mut batch, &mut open, stopped.as_mut()).await {
                self.send(std::mem::take(&mut batch)).await;
            }
        })
    }

    /// Collects a batch. Returns false when no more traces will arrive.
    async fn receive(
        &mut self,
        batch: &mut Vec<Vec<Span>>,
        open: &mut bool,
        mut stopped: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> bool {
        let mut end = None;
        while batch.len() < BATCH_MAX {
            let room = BATCH_MAX - batch.len();
            let delay = async {
                match end {
                    Some(end) => tokio::time::sleep_until(end).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut stopped, if *open => {
                    *open = false;
                    self.traces.close();
                }
                more = self.traces.recv_many(batch, room) => {
                    if more == 0 {
                        break;
                    }
                    end = end.or_else(|| Some(tokio::time::Instant::now() + BATCH_DELAY));
                }
                () = delay => break,
            }
        }
        !batch.is_empty()
    }

    async fn connect(&mut self) -> Result<Channel, tonic::Status> {
        if let Some(channel) = &self.collector {
            return Ok(channel.clone());
        }
        let configure = |endpoint: Endpoint| endpoint.connect_timeout(TIMEOUT).timeout(TIMEOUT);
        let opened = Dialer::default().channel(&format!("http://{}", self.address), configure).await;
        Ok(self.collector.insert(opened.map_err(tonic::Status::unavailable)?).clone())
    }

    async fn send(&mut self, traces: Vec<Vec<Span>>) {
        let count = traces.len() as u64;
        let scope = InstrumentationScope { name: "cairn".into(), version: env!("CARGO_PKG_VERSION").into() };
        let scope_spans =
            vec![ScopeSpans { scope: Some(scope), spans: traces.into_iter().flatten().collect() }];
        let resource_spans = vec![ResourceSpans { resource: Some(self.resource.clone()), scope_spans }];
        let request = ExportTraceServiceRequest { resource_spans };
        let exported = async { TraceServiceClient::new(self.connect().await?).export(request).await };
        let error = match exported.await {
            Ok(response) => match response.into_inner().partial_success {
                Some(partial) if partial.rejected_spans > 0 => partial.error_message,
                _ => return,
            },
            Err(status) => status.to_string(),
        };
        let Some(tracer) = self.tracer.upgrade() else { return };
        let lost = tracer.dropped.fetch_add(count, Ordering::Relaxed) + count;
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(address = self.address, error, lost, "cannot export traces; they are dropped");
        }
    }
}
