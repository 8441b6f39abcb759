//! Measures how connections that never finish their TLS handshake affect other clients.
//!
//! Half of these connections send nothing, and the other half send only a TLS record header. A connection
//! that the server closes is reopened at once, so their number stays constant. Phases with and without these
//! connections alternate, so that a slowdown of the machine affects both kinds. Two p99 latencies are
//! compared: puts on established connections, and new connections with one get.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_harness::figures::{Figures, mib, ms, percentile};
use cairn_harness::{Binary, Deadline, Error, Member, Ports, Result, TIMEOUT, free_port};
use pb::kv_client::KvClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::shared::LatencyBound;

/// A client's pause between two puts, and between two new connections.
const PACE: Duration = Duration::from_millis(2);
const CONNECT_PACE: Duration = Duration::from_millis(20);
/// The timeout for connecting and for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The header of a TLS handshake record whose body is never sent.
const RECORD_HEADER: [u8; 5] = [0x16, 3, 1, 2, 0];

/// The flags of `half-open`.
#[derive(Clone, Debug, clap::Args)]
pub struct HalfOpen {
    /// Number of half-open connections.
    #[arg(long, default_value_t = 2_000)]
    pub connections: usize,
    /// Number of clients that send puts.
    #[arg(long, default_value_t = 8)]
    pub clients: usize,
    /// Number of rounds; each round has a phase without and a phase with half-open connections.
    #[arg(long, default_value_t = 4)]
    pub rounds: usize,
    /// Duration of a phase in milliseconds.
    #[arg(long = "phase", default_value_t = 4_000)]
    pub phase_ms: u64,
    /// Fail if the half-open connections multiply a p99 by this factor or more; `none` skips this check.
    #[arg(long, default_value = "2")]
    pub p99_ratio_max: LatencyBound,
    /// Member memory that each half-open connection may use, in KiB.
    #[arg(long = "kib-each", default_value_t = 20)]
    pub kib_per_connection: u64,
}

/// The latencies of puts and of new connections.
#[derive(Debug, Default)]
struct Latencies {
    puts: Vec<Duration>,
    connections: Vec<Duration>,
}

impl HalfOpen {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A latency or the server's memory exceeds its bound, or a request fails.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        // Raise the limit on open files. The server inherits the limit.
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
            .map_err(|error| Error::new(format!("raising the limit on open files: {error}")))?;
        let root = TempDir::with_prefix("cairn-bench-")?;
        let mut server = Member::new(&binary.path, root.path(), "m0", Ports::free());
        let address = format!("127.0.0.1:{}", free_port());
        let urls = format!("{},https://{address}", server.client_url());
        server.flags = ["--listen-client-urls", &urls, "--auto-tls"].map(str::to_owned).to_vec();
        server.start()?;
        let outcome = self.alternate(&server, &address).await;
        outcome.map_err(|error| error.with(server.log_tail()))
    }

    async fn alternate(&self, server: &Member, address: &str) -> Result<Figures> {
        // The certificate of `--auto-tls` is self-signed and cannot be verified.
        let tls = TlsOptions { skip_verification: true, ..TlsOptions::default() };
        let dialer: Dialer = Connector::open(&tls).map_err(|error| Error::new(error.to_string()))?.into();
        let url = format!("https://{address}");
        let mut clients = Vec::new();
        for _ in 0..self.clients {
            clients.push(connect(&dialer, &url).await?);
        }
        // Warm up, so that buffers and threads exist before the first measured phase.
        self.run_phase(&clients, &dialer, &url, &mut Latencies::default()).await?;
        let (mut control, mut loaded, mut grown) = (Latencies::default(), Latencies::default(), 0);
        for _ in 0..self.rounds {
            self.run_phase(&clients, &dialer, &url, &mut control).await?;
            let before = server.usage()?.rss_bytes;
            let stalled = StalledConnections::open(address, self.connections).await?;
            self.run_phase(&clients, &dialer, &url, &mut loaded).await?;
            grown = server.usage()?.rss_bytes.saturating_sub(before).max(grown);
            stalled.check(self.connections)?;
        }
        let mut figures = Figures::default();
        let mut violations = Vec::new();
        for (what, control, loaded) in [
            ("puts", &mut control.puts, &mut loaded.puts),
            ("new connections", &mut control.connections, &mut loaded.connections),
        ] {
            let (quiet, crowded) = (percentile(control, 99), percentile(loaded, 99));
            let ratio = crowded.as_secs_f64() / quiet.as_secs_f64();
            let counts = format!("{} and {}", control.len(), loaded.len());
            let text = format!("{} and {}, {ratio:.2} times ({counts} samples)", ms(quiet), ms(crowded));
            figures.add(format!("p99 of {what} without and with {} half-open", self.connections), &text);
            if let Some(max) = self.p99_ratio_max.0.filter(|max| ratio >= *max) {
                violations.push(format!("{what}: p99 {text}, allowed {max} times"));
            }
        }
        self.p99_ratio_max.report("the p99 ratio", &mut figures);
        figures.add("server memory growth", mib(grown));
        if grown > (self.connections as u64 * self.kib_per_connection) << 10 {
            violations.push(format!("the server's memory grew by {}", mib(grown)));
        }
        match violations.is_empty() {
            true => Ok(figures),
            false => Err(Error::new(violations.join("; ")).with(figures.to_string())),
        }
    }

    async fn run_phase(
        &self,
        clients: &[KvClient<Channel>],
        dialer: &Dialer,
        url: &str,
        times: &mut Latencies,
    ) -> Result<()> {
        let end = Instant::now() + Duration::from_millis(self.phase_ms);
        let mut putters = JoinSet::new();
        for (number, client) in clients.iter().enumerate() {
            let mut client = client.clone();
            putters.spawn(async move {
                let mut times = Vec::new();
                while Instant::now() < end {
                    let (key, value) = (format!("half-open/{number}").into(), "value".into());
                    let begin = Instant::now();
                    client.put(pb::PutRequest { key, value, ..Default::default() }).await?;
                    times.push(begin.elapsed());
                    tokio::time::sleep(PACE).await;
                }
                Ok::<_, tonic::Status>(times)
            });
        }
        while Instant::now() < end {
            let begin = Instant::now();
            let mut client = connect(dialer, url).await?;
            let range = pb::RangeRequest { key: "half-open/0".into(), ..Default::default() };
            client.range(range).await.map_err(|status| Error::new(format!("get: {status}")))?;
            times.connections.push(begin.elapsed());
            tokio::time::sleep(CONNECT_PACE).await;
        }
        while let Some(putter) = putters.join_next().await {
            times.puts.extend(putter?.map_err(|status| Error::new(format!("put: {status}")))?);
        }
        Ok(())
    }
}

async fn connect(dialer: &Dialer, url: &str) -> Result<KvClient<Channel>> {
    let channel = dialer
        .channel(url, |endpoint| endpoint.connect_timeout(REQUEST_TIMEOUT).timeout(REQUEST_TIMEOUT))
        .await;
    channel.map(KvClient::new).map_err(|error| Error::new(format!("connect to {url}: {error}")))
}

/// Connections that stay half open until this value is dropped.
struct StalledConnections {
    // Dropping the set aborts the tasks.
    _tasks: JoinSet<()>,
    open: Arc<AtomicUsize>,
}

impl StalledConnections {
    async fn open(address: &str, count: usize) -> Result<Self> {
        let open = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let (address, open) = (address.to_owned(), open.clone());
            tasks.spawn(async move {
                loop {
                    // `check` detects connections that could not be opened.
                    let Ok(mut stream) = TcpStream::connect(&address).await else { return };
                    let sent = if number % 2 == 0 { Ok(()) } else { stream.write_all(&RECORD_HEADER).await };
                    open.fetch_add(usize::from(sent.is_ok()), Ordering::Relaxed);
                    let mut rest = Vec::new();
                    // The read returns when the server closes the connection. The result is irrelevant.
                    let _ = stream.read_to_end(&mut rest).await;
                    open.fetch_sub(usize::from(sent.is_ok()), Ordering::Relaxed);
                }
            });
        }
        let stalled = Self { _tasks: tasks, open };
        let deadline = Deadline::after(TIMEOUT);
        while stalled.open.load(Ordering::Relaxed) < count {
            if deadline.pause_async("half-open connections").await.is_err() {
                stalled.check(count)?;
                break;
            }
        }
        Ok(stalled)
    }

    /// Checks that the connections are open. A tenth of them may be reconnecting.
    fn check(&self, count: usize) -> Result<()> {
        match self.open.load(Ordering::Relaxed) {
            open if open >= count * 9 / 10 => Ok(()),
            open => Err(Error::new(format!("only {open} of {count} connections are half open"))),
        }
    }
}
