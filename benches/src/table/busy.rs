//! The rows that measure storage maintenance on a host whose cores other processes keep busy.
//!
//! The puts run exactly as long as the maintenance, so their p99 has no share of quiet time.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{DefragmentRequest, PutRequest};
use cairn_harness::Process;
use tonic::{Code, Status};

use super::loads::{Sample, Target};
use crate::connection::{Access, Connection, Connections, connect};
use crate::drive::{Plan, Worker, drive_until};
use crate::error::BenchError;
use crate::maintenance::snapshot;
use crate::median::median;
use crate::steady::Objects;
use crate::unary::UnaryClient;
use crate::workload::PUT;

const BUSY_PROCESSES: usize = 4;
/// Puts per second.
const PUT_RATE: f64 = 200.0;
const PUTTERS: usize = 100;
const PUT_ATTEMPTS: usize = 20;
/// The maintenance counts as starved after this time.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) async fn backup(target: Target<'_>) -> Result<Sample, BenchError> {
    measure(target, |maintenance| async { snapshot(maintenance).await.map(drop) }).await
}

pub(super) async fn defragment(target: Target<'_>) -> Result<Sample, BenchError> {
    measure(
        target,
        |mut maintenance| async move { maintenance.defragment(DefragmentRequest {}).await.map(drop) },
    )
    .await
}

/// Repeats `work` for the duration of a load. Returns its median time and the puts' p99, both in milliseconds.
async fn measure<W: Future<Output = Result<(), Status>>>(
    target: Target<'_>,
    work: impl Fn(MaintenanceClient<Connection>) -> W,
) -> Result<Sample, BenchError> {
    let testbed = target.start(1).await?;
    let members = Connections::open(&[testbed.endpoint()], 1, &Access::default()).await?;
    // 75,000 objects of each kind have 260 MB.
    Objects::create(&members, target.options.keys as usize * 3 / 40).await?;
    let maintenance = MaintenanceClient::new(connect(&testbed.endpoint(), &Access::default()).await?);
    let spin = |_| {
        Process::start(Path::new("sh"), testbed.cluster.directory(), "busy", &["-c", "while :; do :; done"])
    };
    let _busy = (0..BUSY_PROCESSES).map(spin).collect::<Result<Vec<_>, _>>()?;

    let (mut times, mut result) = (Vec::new(), Err(Status::deadline_exceeded("timed out")));
    let repeated = async {
        let start = Instant::now();
        result = loop {
            let requested = Instant::now();
            let result = work(maintenance.clone()).await;
            times.push(requested.elapsed().as_secs_f64() * 1e3);
            if result.is_err() || start.elapsed() >= target.options.duration {
                break result;
            }
        };
    };
    let putters = (0..PUTTERS).map(|_| Putter(members.of(0))).collect();
    let duration = Some(target.options.duration + MAINTENANCE_TIMEOUT);
    let plan = Plan { total: None, duration, rate: Some(PUT_RATE) };
    let puts = drive_until(putters, |client| members.runtime(client), plan, repeated).await;
    result.map_err(BenchError::prepare("storage maintenance"))?;
    let puts = puts.checked()?;
    Ok(vec![median(&times), puts.latency.value_at_quantile(0.99) as f64 / 1e3].into())
}

struct Putter(UnaryClient);

impl Worker for Putter {
    /// etcd's defragmentation can block a put until it times out. The put is then repeated, so that its wait counts.
    async fn operate(&mut self, number: u64) -> Result<(), Status> {
        let (key, value) = (format!("light/{}", number % 1_000).into(), number.to_string().into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        for _ in 1..PUT_ATTEMPTS {
            match self.0.call(PUT, &put).await {
                Err(status) if status.code() == Code::Unavailable => {}
                result => return result.map(drop),
            }
        }
        self.0.call(PUT, &put).await.map(drop)
    }
}
