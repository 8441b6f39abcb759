//! Replays a recording on three members, and measures its bytes and the CPU time of its writes and reads.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse};
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, http};
use clap::Args;
use futures::future::try_join_all;
use tonic::Status;

use super::{Write, read_recording};
use crate::connection::{Access, Connections, RANGE};
use crate::disk::synced_disk_bytes;
use crate::error::BenchError;
use crate::security::Security;
use crate::testbed::Testbed;
use crate::unary::UnaryClient;
use crate::workload::PUT;

const CLIENTS: usize = 16;
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
/// The page size of Kubernetes' clients.
const PAGE_ROWS: i64 = 500;
const LISTS: usize = 10;

/// The flags of `replay`.
#[derive(Args, Clone, Debug)]
pub struct Replay {
    /// A file from benches/record-kubernetes.
    pub recording: PathBuf,
    /// How often to replay it, each time with other keys.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    pub copies: u8,
    /// Parent of the data directories [default: the temporary directory].
    #[arg(long)]
    pub dir: Option<PathBuf>,
}

impl Replay {
    /// Runs the measurement.
    ///
    /// # Errors
    /// The recording cannot be read, or a request fails or returns another value than the last one written.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let recording = read_recording(&self.recording)?;
        let copy = |copy: u8| {
            let rename = move |write: &Write| [&[copy], &write.key[..]].concat().into();
            recording.iter().map(move |write| Write { key: rename(write), value: write.value.clone() })
        };
        let writes: Vec<Write> = (1..=self.copies).flat_map(copy).collect();
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let testbed = Testbed::start(&binary.path, &parent, 3, Security::Open).await?;
        let urls = testbed.cluster.client_urls();
        let members = Connections::<UnaryClient>::open(&urls, urls.len(), &Access::default()).await?;
        let (mut figures, count) = (Figures::default(), writes.len() as f64);

        testbed.settle().await?;
        let (disk_before, peers_before) = (synced_disk_bytes(&parent), peer_bytes(&urls).await?);
        let cpu = cpu_us(&testbed, in_parallel(&members, &writes, write)).await?;
        figures.add("CPU per write", format!("{:.1} us", cpu / count));
        let in_use = http::metric(&urls[0], "etcd_mvcc_db_total_size_in_use_in_bytes")?;
        figures.add("database in use", format!("{:.2} MB", in_use / 1e6));
        if let Some((before, after)) = disk_before.zip(synced_disk_bytes(&parent)) {
            figures.add("disk per write", format!("{:.0} B", (after - before) as f64 / count));
        }
        figures.add("peers per write", format!("{:.0} B", (peer_bytes(&urls).await? - peers_before) / count));

        let mut latest = BTreeMap::from_iter(writes.iter().map(|write| (write.key.clone(), write.clone())));
        latest.retain(|_, write| !write.value.is_empty());
        let gets = Vec::from_iter(latest.values().cycle().take(writes.len()).cloned());
        let cpu = cpu_us(&testbed, in_parallel(&members, &gets, get)).await?;
        figures.add("CPU per get", format!("{:.1} us", cpu / count));
        let lists = async { try_join_all((0..LISTS).map(|client| list(members.of(client)))).await.map(drop) };
        let cpu = cpu_us(&testbed, lists).await?;
        figures.add("CPU per listed key", format!("{:.2} us", cpu / (LISTS * latest.len()) as f64));
        Ok(figures)
    }
}

/// Returns the members' CPU time for some requests and the work that those leave behind.
async fn cpu_us(
    testbed: &Testbed,
    requests: impl Future<Output = Result<(), Status>>,
) -> Result<f64, BenchError> {
    let before = testbed.usage()?.cpu;
    requests.await.map_err(BenchError::prepare("a request"))?;
    testbed.settle().await?;
    Ok((testbed.usage()?.cpu - before).as_secs_f64() * 1e6)
}

/// Sends a request for each write. One client has all writes of a key, so they keep their order.
async fn in_parallel(
    members: &Connections<UnaryClient>,
    writes: &[Write],
    send: impl AsyncFn(&UnaryClient, &Write) -> Result<(), Status>,
) -> Result<(), Status> {
    let client_of = |write: &Write| write.key.iter().map(|byte| usize::from(*byte)).sum::<usize>() % CLIENTS;
    let run = async |client: usize| {
        let member = members.of(client);
        for write in writes.iter().filter(|write| client_of(write) == client) {
            send(&member, write).await?;
        }
        Ok::<_, Status>(())
    };
    try_join_all((0..CLIENTS).map(run)).await.map(drop)
}

async fn write(member: &UnaryClient, write: &Write) -> Result<(), Status> {
    let Write { key, value } = write.clone();
    if value.is_empty() {
        member.call(DELETE, &DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await.map(drop)
    } else {
        member.call(PUT, &PutRequest { key, value, ..PutRequest::default() }).await.map(drop)
    }
}

async fn get(member: &UnaryClient, write: &Write) -> Result<(), Status> {
    let request = RangeRequest { key: write.key.clone(), ..RangeRequest::default() };
    match &member.request::<RangeResponse>(RANGE, &request).await?.kvs[..] {
        [found] if found.value == write.value => Ok(()),
        _ => Err(Status::data_loss("a get has returned another value")),
    }
}

async fn list(member: UnaryClient) -> Result<(), Status> {
    let all = Bytes::from_static(b"\0");
    let mut request =
        RangeRequest { key: all.clone(), range_end: all, limit: PAGE_ROWS, ..RangeRequest::default() };
    while let Some(last) = member.request::<RangeResponse>(RANGE, &request).await?.kvs.pop() {
        request.key = [&last.key[..], b"\0"].concat().into();
    }
    Ok(())
}

async fn peer_bytes(urls: &[String]) -> Result<f64, BenchError> {
    let mut total = 0.0;
    for url in urls {
        let page = http::get_async(&format!("{url}/metrics"), cairn_harness::TIMEOUT).await?;
        let series = page.lines().filter(|line| line.starts_with("etcd_network_peer_sent_bytes_total{"));
        total += series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(total)
}
