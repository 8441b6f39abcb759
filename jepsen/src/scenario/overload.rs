//! One greedy client sends far more than the server can process, while ordinary clients use the same server.
//!
//! The ordinary clients' throughput and latency are compared with a control phase, in which the greedy client
//! loads a second server on the same machine and so uses the same CPU time. Both kinds of phase alternate, so
//! that a slowdown of the machine affects both. Several leases are renewed throughout, and none may expire.

mod flood;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::client::Client;
use crate::cluster::{Cluster, EVENTUALLY};
use crate::process::Binary;
use crate::scenario::{ms, percentile};
use crate::{Failure, Figures, report};
use flood::{Flood, Flooded};

/// How long the server's capacity is measured.
const MEASURED: Duration = Duration::from_secs(2);
/// The time between starting the greedy client and measuring the ordinary clients.
const SETTLED: Duration = Duration::from_millis(500);

/// The flags of `overload`.
#[derive(Clone, Debug, clap::Args)]
pub struct Overload {
    /// The greedy client's request rate, as a multiple of the server's capacity.
    #[arg(long, default_value_t = 20.0)]
    pub times: f64,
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
    #[arg(long, default_value_t = 4_000)]
    pub phase: u64,
    /// Fraction of their throughput that the ordinary clients must keep.
    #[arg(long, default_value_t = 0.8)]
    pub throughput_min: f64,
    /// Fail if the ordinary clients' p99 exceeds that of the control phases by more than this factor.
    #[arg(long, default_value_t = 2.0)]
    pub p99_ratio_max: f64,
    /// Number of members.
    #[arg(long, default_value_t = 1)]
    pub members: usize,
}

/// The combined measurements of all phases of one kind.
#[derive(Default)]
struct Phases {
    took: Vec<Duration>,
    measured: Duration,
    greedy: Vec<Flooded>,
}

impl Phases {
    fn rate(&self) -> f64 {
        self.took.len() as f64 / self.measured.as_secs_f64().max(1e-9)
    }

    fn greedy_rate(&self) -> f64 {
        self.greedy.iter().map(Flooded::rate).sum::<f64>() / self.greedy.len().max(1) as f64
    }
}

impl Overload {
    /// Runs the scenario.
    ///
    /// # Errors
    /// The ordinary clients slow down too much or get an error, a lease expires, or the leader changes.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, Failure> {
        let cluster = Cluster::start(binary, self.members, &[]).await?;
        let outcome = self.take_turns(binary, &cluster).await;
        outcome.map_err(|failure| cluster.explain(failure))
    }

    async fn take_turns(&self, binary: &Binary, cluster: &Cluster) -> Result<Figures, Failure> {
        let second = Cluster::start(binary, self.members, &[]).await?;
        let (leader, id, term) = cluster.leader(EVENTUALLY).await?;
        let (other, ..) = second.leader(EVENTUALLY).await?;
        let (url, other) = (&cluster.members[leader].client_url, &second.members[other].client_url);
        let stop = Arc::new(AtomicBool::new(false));
        let renewing = tokio::spawn(renew(Client::new(url, EVENTUALLY), self.leases, self.ttl, stop.clone()));

        let measuring = Flood::start(other, None)?;
        tokio::time::sleep(MEASURED).await;
        let capacity = measuring.stop().rate();
        let rate = capacity * self.times;
        let (mut elsewhere, mut here) = (Phases::default(), Phases::default());
        for _ in 0..self.rounds {
            self.phase(url, other, rate, &mut elsewhere).await?;
            self.phase(url, url, rate, &mut here).await?;
        }
        stop.store(true, Ordering::Relaxed);
        let lost = joined(renewing.await)??;
        let (_, id_after, term_after) = cluster.leader(EVENTUALLY).await?;

        let mut figures = Figures::default();
        figures.add("what the server can do, requests a second", format!("{capacity:.0}"));
        figures.add("what the greedy client is to send", format!("{rate:.0}"));
        let answered = (elsewhere.greedy_rate(), here.greedy_rate());
        figures
            .add("its answers a second, elsewhere and here", format!("{:.0}, {:.0}", answered.0, answered.1));
        let kept = here.rate() / elsewhere.rate().max(1e-9);
        let rates = format!("{:.0}, {:.0} ({kept:.2})", elsewhere.rate(), here.rate());
        figures.add("the others' requests a second", rates);
        let p50 = (percentile(&mut elsewhere.took, 50), percentile(&mut here.took, 50));
        figures.add("their p50", format!("{}, {}", ms(p50.0), ms(p50.1)));
        let p99 = (percentile(&mut elsewhere.took, 99), percentile(&mut here.took, 99));
        let ratio = p99.1.as_secs_f64() / p99.0.as_secs_f64().max(1e-9);
        figures.add("their p99", format!("{}, {} ({ratio:.2})", ms(p99.0), ms(p99.1)));
        figures.add("leases lost", format!("{lost} of {}", self.leases));
        figures.add("term before and after", format!("{term}, {term_after}"));

        let mut wrong = Vec::new();
        if here.greedy.iter().any(|greedy| greedy.ended) {
            wrong.push("the server ended the greedy client's connection".to_owned());
        }
        if kept < self.throughput_min {
            wrong.push(format!("the others keep {kept:.2} of their throughput"));
        }
        if ratio > self.p99_ratio_max {
            wrong.push(format!("the p99 of the others is {ratio:.2} times as long"));
        }
        if lost > 0 {
            wrong.push(format!("{lost} leases were lost"));
        }
        if (id, term) != (id_after, term_after) {
            wrong.push("there was an election".to_owned());
        }
        if !wrong.is_empty() {
            return Err(Failure::new(wrong.join("; ")).note(figures.to_string()));
        }
        report::holds("a greedy client leaves the others their share", here.took.len() as u64, "requests");
        report::holds("no lease expires beside it", self.leases as u64, "leases");
        Ok(figures)
    }

    /// Measures the ordinary clients at `url` while the greedy client floods the server at `loaded`.
    async fn phase(&self, url: &str, loaded: &str, rate: f64, phases: &mut Phases) -> Result<(), Failure> {
        let greedy = Flood::start(loaded, Some(rate))?;
        tokio::time::sleep(SETTLED).await;
        let begin = Instant::now();
        let end = begin + Duration::from_millis(self.phase);
        let mut clients = JoinSet::new();
        for number in 0..self.clients {
            clients.spawn(ordinary(Client::new(url, EVENTUALLY), number, end));
        }
        while let Some(client) = clients.join_next().await {
            phases.took.extend(joined(client)??);
        }
        phases.measured += begin.elapsed();
        phases.greedy.push(greedy.stop());
        Ok(())
    }
}

/// Alternates puts and gets until `end`, and returns their latencies.
async fn ordinary(client: Client, number: usize, end: Instant) -> Result<Vec<Duration>, Failure> {
    let key = format!("overload/{number}");
    let mut took = Vec::new();
    while Instant::now() < end {
        let begin = Instant::now();
        client.put(&key, "value").await.or_fail("a put beside the greedy client")?;
        took.push(begin.elapsed());
        let begin = Instant::now();
        client.read(&key).await.or_fail("a get beside the greedy client")?;
        took.push(begin.elapsed());
    }
    Ok(took)
}

/// Renews leases on one connection until `stop` is set, and returns how many expired.
async fn renew(client: Client, leases: usize, ttl: i64, stop: Arc<AtomicBool>) -> Result<usize, Failure> {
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
            Ok::<_, Failure>(false)
        });
    }
    let mut lost = 0;
    while let Some(lease) = kept.join_next().await {
        lost += usize::from(!joined(lease)??);
    }
    Ok(lost)
}

fn joined<T>(task: Result<T, tokio::task::JoinError>) -> Result<T, Failure> {
    task.map_err(|error| Failure::new(format!("a client panicked: {error}")))
}
