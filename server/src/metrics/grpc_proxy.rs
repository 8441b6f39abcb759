//! The metrics that the gRPC proxy has in common with a member: calls, health checks and the process.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::grpc::{GrpcMetrics, GrpcMetricsLayer};
use super::text::{Counter, Page};

/// The counters of one proxy.
#[derive(Debug)]
pub(crate) struct GrpcProxyMetrics {
    calls: Arc<GrpcMetrics>,
    healthy: Counter,
    unhealthy: Counter,
}

impl GrpcProxyMetrics {
    pub(crate) fn new() -> Self {
        Self {
            calls: Arc::new(GrpcMetrics::new(false)),
            healthy: Counter::default(),
            unhealthy: Counter::default(),
        }
    }

    /// Returns the layer that counts the calls.
    pub(crate) fn layer(&self) -> GrpcMetricsLayer {
        GrpcMetricsLayer::new(self.calls.clone())
    }

    /// Records a health check.
    pub(crate) fn checked(&self, is_healthy: bool) {
        let counter = if is_healthy { &self.healthy } else { &self.unhealthy };
        counter.inc();
    }

    /// Renders the metrics. Must be called inside the runtime.
    pub(crate) fn encode(&self) -> String {
        let mut page = Page::default();
        self.calls.encode(&mut page);
        // The other families of the calls describe a member's work.
        let calls = page.finish();
        let calls: String =
            calls.split_inclusive('\n').filter(|line| line.contains("grpc_server_")).collect();
        let mut page = Page::default();
        page.counter("etcd_server_health_success", "Health checks that succeeded.", &[], &self.healthy);
        page.counter("etcd_server_health_failures", "Health checks that failed.", &[], &self.unhealthy);
        super::process::encode(&mut page, &[Handle::current()]);
        calls + &page.finish()
    }
}
