//! Reads the time of the members' log syncs from their own metrics.

use cairn_harness::http::{Request, send_via};

use crate::error::BenchError;
use crate::testbed::Testbed;

const HISTOGRAM: &str = "etcd_disk_wal_fsync_duration_seconds";

/// The totals of all members' log syncs.
#[derive(Default)]
pub(crate) struct LogSyncs {
    count: f64,
    seconds: f64,
}

impl LogSyncs {
    pub(crate) async fn read(testbed: &Testbed) -> Result<Self, BenchError> {
        let mut syncs = Self::default();
        for url in testbed.cluster.client_urls() {
            let dialer = testbed.access.open(&url).await?.dialer;
            let page = send_via(&dialer, &Request::new("GET", &format!("{url}/metrics")))?.text();
            let total = |suffix: &str| {
                let series = format!("{HISTOGRAM}_{suffix} ");
                let value = page.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok());
                value.ok_or_else(|| BenchError::Failed(format!("{url}/metrics has no {HISTOGRAM}_{suffix}")))
            };
            syncs.count += total("count")?;
            syncs.seconds += total("sum")?;
        }
        Ok(syncs)
    }

    pub(crate) fn mean_ms_since(&self, before: &Self) -> f64 {
        (self.seconds - before.seconds) * 1e3 / (self.count - before.count)
    }
}
