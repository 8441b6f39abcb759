//! One greedy client sends far more than the server can process, while ordinary clients use the same server.
//!
//! The ordinary clients' throughput and latency are compared with a control phase, in which the greedy client
//! loads a second server on the same machine, so both phases have the same CPU contention. The phases
//! alternate, so that a slowdown of the machine affects both. Several leases are renewed throughout, and none
//! may expire.

mod flood;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_harness::client::Client;
use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Binary, Cluster, Error, Leader, Result, TIMEOUT};
use tokio::task::JoinSet;

use super::shared::LatencyBound;
use flood::{Flood, FloodStats};

/// How long the server's capacity is measured.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(2);
/// The time between starting the greedy client and measuring the ordinary clients.
const RAMP_UP: Duration = Duration::from_millis(500);

/// The flags of `overload`.
#[derive(Clone, Debug, clap::Args)]
pub struct Overload {
    /// The greedy client's request rate, as a multiple of the server's capacity.
    #[arg(long = "times", default_value_t = 20.0)]
    pub load_factor: f64,
    /// Number of ordinary clients; each alternates puts and gets and waits for every response.
    #[arg(long, default_value_t = 8)]
    pub clients: usize,
    /// Number of leases that are renewed throughout.
    #[arg(long, default_value_t = 10)]
    pub leases: usize,
    /// TTL of the leases in seconds; each lease is renewed three times per TTL.
    #[arg(long, default_value_t = 3)]
    pub ttl: i64,
    /// Number of rounds; each round has a control phase and an overload phase.
    #[arg(long, default_value_t = 4)]
    pub rounds: usize,
    /// Duration of a phase in milliseconds.
    #[arg(long = "phase", default_value_t = 4_000)]
    pub phase_ms: u64,
    /// Fraction of their throughput that the ordinary clients must keep.
    #[arg(long, default_value_t = 0.8)]
    pub throughput_min: f64,
    /// Fail if the ordinary clients' p99 exceeds that of the control phases by more than this factor; `none` skips
    /// this check.
    #[arg(long, default_value = "2")]
    pub p99_ratio_max: LatencyBound,
    /// Number of members.
    #[arg(long, default_value_t = 1)]
    pub members: usize,
}

/// The combined measurements of all phases of one kind.
#[derive(Default)]
struct Phases {
    latencies: Vec<Duration>,
    measured: Duration,
    greedy: Vec<FloodStats>,
}

impl Phases {
    fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.measured.as_secs_f64().max(1e-9)
    }

    fn greedy_rate(&self) -> f64 {
        self.greedy.iter().map(FloodStats::rate).sum::<f64>() / self.greedy.len().max(1) as f64
    }
}

impl Overload {
    /// Runs the scenario.
    ///
    /// # Errors
    /// The ordinary clients slow down too much or get an error, a lease expires, or the leader changes.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let cluster = Cluster::start(&binary.path, self.members, &[])?;
        let outcome = self.alternate(binary, &cluster).await;
        outcome.map_err(|error| error.with(cluster.log_tails()))
    }

    async fn alternate(&self, binary: &Binary, cluster: &Cluster) -> Result<Figures> {
        let second = Cluster::start(&binary.path, self.members, &[])?;
        let Leader { index: leader, id, term } = cluster.leader_async().await?;
        let other = second.leader_async().await?.index;
        let (url, other) = (&cluster.client_url(leader), &second.client_url(other));
        let stop = Arc::new(AtomicBool::new(false));
        let renewing = tokio::spawn(renew(Client::new(url, TIMEOUT), self.leases, self.ttl, stop.clone()));

        let measuring = Flood::start(other, None)?;
        tokio::time::sleep(CAPACITY_INTERVAL).await;
        let capacity = measuring.stop().rate();
        let rate = capacity * self.load_factor;
        let (mut control, mut overload) = (Phases::default(), Phases::default());
        for _ in 0..self.rounds {
            self.run_phase(url, other, rate, &mut control).await?;
            self.run_phase(url, url, rate, &mut overload).await?;
        }
        stop.store(true, Ordering::Relaxed);
        let lost = renewing.await??;
        let Leader { id: id_after, term: term_after, .. } = cluster.leader_async().await?;

        let mut figures = Figures::default();
        figures.add("server capacity, requests/s", format!("{capacity:.0}"));
        figures.add("greedy client: offered requests/s", format!("{rate:.0}"));
        let responses = (control.greedy_rate(), overload.greedy_rate());
        figures.add(
            "greedy client: responses/s (control, overload)",
            format!("{:.0}, {:.0}", responses.0, responses.1),
        );
        let kept = overload.rate() / control.rate().max(1e-9);
        let rates = format!("{:.0}, {:.0} ({kept:.2})", control.rate(), overload.rate());
        figures.add("others: requests/s (control, overload)", rates);
        let p50 = (percentile(&mut control.latencies, 50), percentile(&mut overload.latencies, 50));
        figures.add("others: p50 (control, overload)", format!("{}, {}", ms(p50.0), ms(p50.1)));
        let p99 = (percentile(&mut control.latencies, 99), percentile(&mut overload.latencies, 99));
        let ratio = p99.1.as_secs_f64() / p99.0.as_secs_f64().max(1e-9);
        figures.add("others: p99 (control, overload)", format!("{}, {} ({ratio:.2})", ms(p99.0), ms(p99.1)));
        figures.add("expired leases", format!("{lost} of {}", self.leases));
        figures.add("term before and after", format!("{term}, {term_after}"));

        let mut violations = Vec::new();
        if overload.greedy.iter().any(|greedy| greedy.closed) {
            violations.push("the server closed the greedy client's connection".to_owned());
        }
        if kept < self.throughput_min {
            violations.push(format!("the other clients keep only {kept:.2} of their throughput"));
        }
        if self.p99_ratio_max.is_exceeded(ratio, &mut figures) {
            violations.push(format!("the other clients' p99 is multiplied by {ratio:.2}"));
        }
        if lost > 0 {
            violations.push(format!("{lost} leases expired"));
        }
        if (id, term) != (id_after, term_after) {
            violations.push("there was an election".to_owned());
        }
        if !violations.is_empty() {
            return Err(Error::new(violations.join("; ")).with(figures.to_string()));
        }

        Ok(figures)
    }

    /// Measures the ordinary clients at `url` while the greedy client floods the server at `loaded`.
    async fn run_phase(&self, url: &str, loaded: &str, rate: f64, phases: &mut Phases) -> Result<()> {
        let greedy = Flood::start(loaded, Some(rate))?;
        tokio::time::sleep(RAMP_UP).await;
        let begin = Instant::now();
        let end = begin + Duration::from_millis(self.phase_ms);
        let mut clients = JoinSet::new();
        for number in 0..self.clients {
            clients.spawn(ordinary_client(Client::new(url, TIMEOUT), number, end));
        }
        while let Some(client) = clients.join_next().await {
            phases.latencies.extend(client??);
        }
        phases.measured += begin.elapsed();
        phases.greedy.push(greedy.stop());
        Ok(())
    }
}

/// Alternates puts and gets until `end`, and returns their latencies.
async fn ordinary_client(client: Client, number: usize, end: Instant) -> Result<Vec<Duration>> {
    let key = format!("overload/{number}");
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let begin = Instant::now();
        client.put(&key, "value").await.or_fail("a put during the overload")?;
        latencies.push(begin.elapsed());
        let begin = Instant::now();
        client.read(&key).await.or_fail("a get during the overload")?;
        latencies.push(begin.elapsed());
    }
    Ok(latencies)
}

/// Renews leases on one connection until `stop` is set, and returns how many expired.
async fn renew(client: Client, leases: usize, ttl: i64, stop: Arc<AtomicBool>) -> Result<usize> {
    let mut kept = JoinSet::new();
    for _ in 0..leases {
        let lease = client.grant(ttl).await.or_fail("grant a lease")?.id;
        let (client, stop) = (client.clone(), stop.clone());
        kept.spawn(async move {
            // Renewing an expired lease returns a TTL of zero.
            while client.renew(lease).await.or_fail("renew a lease")? > 0 {
                if stop.load(Ordering::Relaxed) {
                    return Ok(true);
                }
                tokio::time::sleep(Duration::from_millis(ttl.unsigned_abs() * 1000 / 3)).await;
            }
            Ok::<_, Error>(false)
        });
    }
    let mut lost = 0;
    while let Some(lease) = kept.join_next().await {
        lost += usize::from(!lease??);
    }
    Ok(lost)
}
