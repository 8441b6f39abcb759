//! Measures how connections that never finish their TLS handshake affect other clients.
//!
//! Half of these connections send nothing, and the other half send only a TLS record header. A connection
//! that the server closes is reopened at once, so their number stays constant. Phases with and without these
//! connections alternate, so that a slowdown of the machine affects both kinds. Two p99 latencies are
//! compared: puts on established connections, and new connections with one get.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_net::dial::Dialer;
use cairn_net::proto::etcdserverpb as pb;
use cairn_net::tls::{Connector, TlsOptions};
use pb::kv_client::KvClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::cluster::EVENTUALLY;
use crate::process::{Binary, POLL, Server, free_port};
use crate::scenario::{mib, ms, percentile};
use crate::{Failure, Figures, report};

/// A client's pause between two puts, and between two new connections.
const PACE: Duration = Duration::from_millis(2);
const CONNECT_PACE: Duration = Duration::from_millis(20);
/// The timeout for connecting and for a request.
const LIMIT: Duration = Duration::from_secs(20);
/// The header of a TLS handshake record whose body is never sent.
const HEAD: [u8; 5] = [0x16, 3, 1, 2, 0];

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
    #[arg(long, default_value_t = 4_000)]
    pub phase: u64,
    /// Fail if the half-open connections multiply a p99 by this factor or more.
    #[arg(long, default_value_t = 2.0)]
    pub p99_ratio_max: f64,
    /// Server memory that each half-open connection may use, in KiB.
    #[arg(long, default_value_t = 20)]
    pub kib_each: u64,
}

/// The latencies of puts and of new connections.
#[derive(Debug, Default)]
struct Times {
    puts: Vec<Duration>,
    connections: Vec<Duration>,
}

impl HalfOpen {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A latency or the server's memory exceeds its bound, or a request fails.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        // Raise the limit on open files. The server inherits the limit.
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
            .map_err(|error| Failure::new(format!("raising the limit on open files: {error}")))?;
        let root = TempDir::with_prefix("cairn-jepsen-")?;
        let mut server = Server::new(binary, root.path(), "etcd0");
        let address = format!("127.0.0.1:{}", free_port());
        let urls = format!("{},https://{address}", server.client_url);
        let extra = ["--listen-client-urls", &urls, "--auto-tls"].map(str::to_owned);
        server.configure(&format!("etcd0={}", server.peer_url), "new", &extra);
        server.start()?;
        server.healthy(EVENTUALLY).await?;
        let outcome = self.take_turns(&server, &address).await;
        outcome.map_err(|failure| failure.note(server.log_tail(20)))
    }

    async fn take_turns(&self, server: &Server, address: &str) -> Result<Figures, Failure> {
        // The certificate of `--auto-tls` is self-signed and cannot be verified.
        let tls = TlsOptions { skip_verification: true, ..TlsOptions::default() };
        let dialer: Dialer = Connector::open(&tls).map_err(|error| Failure::new(error.to_string()))?.into();
        let url = format!("https://{address}");
        let mut clients = Vec::new();
        for _ in 0..self.clients {
            clients.push(connect(&dialer, &url).await?);
        }
        // Warm up, so that buffers and threads exist before the first measured phase.
        self.phase(&clients, &dialer, &url, &mut Times::default()).await?;
        let (mut alone, mut beside, mut grown) = (Times::default(), Times::default(), 0);
        for _ in 0..self.rounds {
            self.phase(&clients, &dialer, &url, &mut alone).await?;
            let (before, _) = server.memory();
            let held = Held::open(address, self.connections).await?;
            self.phase(&clients, &dialer, &url, &mut beside).await?;
            grown = server.memory().0.saturating_sub(before).max(grown);
            held.check(self.connections)?;
        }
        let mut figures = Figures::default();
        let mut wrong = Vec::new();
        for (what, alone, beside) in [
            ("puts", &mut alone.puts, &mut beside.puts),
            ("new connections", &mut alone.connections, &mut beside.connections),
        ] {
            let (quiet, crowded) = (percentile(alone, 99), percentile(beside, 99));
            let ratio = crowded.as_secs_f64() / quiet.as_secs_f64();
            let counts = format!("{} and {}", alone.len(), beside.len());
            let text = format!("{} and {}, {ratio:.2} times ({counts} of them)", ms(quiet), ms(crowded));
            figures.add(format!("p99 of {what} without and with {} half-open", self.connections), &text);
            if ratio >= self.p99_ratio_max {
                wrong.push(format!("{what}: p99 {text}, allowed {} times", self.p99_ratio_max));
            }
        }
        figures.add("the server grew by", mib(grown));
        if grown > (self.connections as u64 * self.kib_each) << 10 {
            wrong.push(format!("the server grew by {}", mib(grown)));
        }
        match wrong.is_empty() {
            true => {
                let judged = beside.puts.len() + beside.connections.len();
                report::holds("other clients are served as before", judged as u64, "operations");
                Ok(figures)
            }
            false => Err(Failure::new(wrong.join("; ")).note(figures.to_string())),
        }
    }

    async fn phase(
        &self,
        clients: &[KvClient<Channel>],
        dialer: &Dialer,
        url: &str,
        times: &mut Times,
    ) -> Result<(), Failure> {
        let end = Instant::now() + Duration::from_millis(self.phase);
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
            client.range(range).await.map_err(|status| Failure::new(format!("get: {status}")))?;
            times.connections.push(begin.elapsed());
            tokio::time::sleep(CONNECT_PACE).await;
        }
        while let Some(putter) = putters.join_next().await {
            let putter = putter.map_err(|error| Failure::new(format!("a client panicked: {error}")))?;
            times.puts.extend(putter.map_err(|status| Failure::new(format!("put: {status}")))?);
        }
        Ok(())
    }
}

async fn connect(dialer: &Dialer, url: &str) -> Result<KvClient<Channel>, Failure> {
    let channel = dialer.channel(url, |endpoint| endpoint.connect_timeout(LIMIT).timeout(LIMIT)).await;
    channel.map(KvClient::new).map_err(|error| Failure::new(format!("connect to {url}: {error}")))
}

/// Connections that stay half open until this value is dropped.
struct Held {
    // Dropping the set aborts the tasks.
    _tasks: JoinSet<()>,
    open: Arc<AtomicUsize>,
}

impl Held {
    async fn open(address: &str, count: usize) -> Result<Self, Failure> {
        let open = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let (address, open) = (address.to_owned(), open.clone());
            tasks.spawn(async move {
                loop {
                    // `check` detects connections that could not be opened.
                    let Ok(mut stream) = TcpStream::connect(&address).await else { return };
                    let sent = if number % 2 == 0 { Ok(()) } else { stream.write_all(&HEAD).await };
                    open.fetch_add(usize::from(sent.is_ok()), Ordering::Relaxed);
                    let mut rest = Vec::new();
                    // The read returns when the server closes the connection. The result is irrelevant.
                    let _ = stream.read_to_end(&mut rest).await;
                    open.fetch_sub(usize::from(sent.is_ok()), Ordering::Relaxed);
                }
            });
        }
        let held = Self { _tasks: tasks, open };
        let deadline = Instant::now() + EVENTUALLY;
        while held.open.load(Ordering::Relaxed) < count {
            if Instant::now() > deadline {
                held.check(count)?;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(held)
    }

    /// Checks that the connections are open. A tenth of them may be reconnecting.
    fn check(&self, count: usize) -> Result<(), Failure> {
        match self.open.load(Ordering::Relaxed) {
            open if open >= count * 9 / 10 => Ok(()),
            open => Err(Failure::new(format!("only {open} of {count} connections are half open"))),
        }
    }
}
