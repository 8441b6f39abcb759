//! Runs one load, from its options to its report.

use std::time::Instant;

use cairn_core::rng::Rng;
use cairn_harness::usage::{self, Usage};

use crate::connection::{Access, Connections, Link};
use crate::drive::{Plan, drive};
use crate::error::BenchError;
use crate::http1::HttpWorker;
use crate::options::{HttpCall, Kind, LoadOptions};
use crate::report::{Report, ResourceUsage};
use crate::session::{ConnectWorker, LeaseWorker, LockWorker};
use crate::unary::UnaryClient;
use crate::watch::Watchers;
use crate::workload::{Keys, KvWorker};

/// The number of operations if neither `--total` nor `--duration` is given.
const TOTAL: u64 = 10_000;

/// Connects, writes the required keys, runs the load and reports its measurements.
///
/// # Errors
/// The load could not start. Later failures are counted in the report.
pub async fn run(kind: Kind, options: &LoadOptions) -> Result<Report, BenchError> {
    check(kind, options)?;
    if !options.filled {
        fill(kind, options).await?;
    }
    let keys = Keys::new(options)?;
    let access = options.access.open(&options.endpoints[0]).await?;
    let total = options.total.or(options.duration.is_none().then_some(TOTAL));
    let plan = Plan { total, duration: options.duration, rate: options.rate };
    let clients = 0..options.clients;
    if !matches!(kind, Kind::Lease { .. } | Kind::Connect | Kind::Lock | Kind::Http(_)) {
        return run_kv(kind, options, keys, &access, plan).await;
    }
    let connections: Connections = Connections::open(&options.endpoints, options.conns, &access).await?;
    connections.warm_up().await?;
    let runtime = |client| connections.runtime(client);

    if let Kind::Lease { ttl } = kind {
        let mut workers = Vec::with_capacity(options.clients);
        for client in clients {
            workers.push(LeaseWorker::open(connections.of(client), ttl).await?);
        }
        let before = read_usage(options)?;
        let measured = drive(workers, runtime, plan).await;
        return Ok(Report::new(kind, options, &measured, used(options, before, measured.done())?));
    }
    if kind == Kind::Connect {
        let endpoints = options.endpoints.iter().cycle();
        let worker = |endpoint: &String| ConnectWorker::new(endpoint.clone(), access.clone());
        let workers = endpoints.take(options.clients).map(worker).collect();
        let before = read_usage(options)?;
        let measured = drive(workers, runtime, plan).await;
        return Ok(Report::new(kind, options, &measured, used(options, before, measured.done())?));
    }
    if kind == Kind::Lock {
        let mut workers = Vec::with_capacity(options.clients);
        for client in clients {
            let rng = Rng::derive(options.seed, &[client as u64]);
            workers.push(LockWorker::open(connections.of(client), keys.clone(), rng).await?);
        }
        let before = read_usage(options)?;
        let measured = drive(workers, runtime, plan).await;
        return Ok(Report::new(kind, options, &measured, used(options, before, measured.done())?));
    }
    let Kind::Http(call) = kind else { unreachable!("all other kinds returned above") };
    let mut workers = Vec::with_capacity(options.clients);
    for (client, endpoint) in clients.zip(options.endpoints.iter().cycle()) {
        let (endpoint, keys, options) = (endpoint.clone(), keys.clone(), options.clone());
        let opening = async move { HttpWorker::open(&endpoint, call, keys, &options, client as u64).await };
        workers.push(runtime(client).spawn(opening).await.expect("connecting does not panic")?);
    }
    let before = read_usage(options)?;
    let measured = drive(workers, runtime, plan).await;
    Ok(Report::new(kind, options, &measured, used(options, before, measured.done())?))
}

/// Runs a load on the KV service, with watchers if it is a watch load.
async fn run_kv(
    kind: Kind,
    options: &LoadOptions,
    keys: Keys,
    access: &Access,
    plan: Plan,
) -> Result<Report, BenchError> {
    let connections = Connections::<UnaryClient>::open(&options.endpoints, options.conns, access).await?;
    connections.warm_up().await?;
    let epoch = Instant::now();
    let worker = |client: usize| {
        KvWorker::new(connections.of(client), kind, keys.clone(), options, client as u64, epoch)
    };
    let workers: Vec<KvWorker> = (0..options.clients).map(worker).collect();
    // These connections must outlive the watch streams.
    let watching;
    let watchers = match kind {
        Kind::Watch { streams, watchers } => {
            watching = Connections::open(&options.endpoints, options.conns, access).await?;
            Some(Watchers::open(&watching, streams, watchers, keys.all(), epoch).await?)
        }
        _ => None,
    };
    let before = read_usage(options)?;
    let measured = drive(workers, |client| connections.runtime(client), plan).await;
    let watched = match (watchers, kind) {
        (Some(open), Kind::Watch { streams, watchers }) => {
            Some(open.finish(measured.done() * (streams * watchers) as u64).await)
        }
        _ => None,
    };
    let mut report = Report::new(kind, options, &measured, used(options, before, measured.done())?);
    if let Some(watched) = watched {
        report.add_watched(watched);
    }
    Ok(report)
}

/// Writes the keys that a load reads, if it reads any.
///
/// # Errors
/// The options are invalid, or the keys cannot be written.
pub async fn fill(kind: Kind, options: &LoadOptions) -> Result<(), BenchError> {
    check(kind, options)?;
    if kind == Kind::Http(HttpCall::V2Get) {
        let (keys, set) = (Keys::new(options)?, HttpCall::V2Set);
        let mut worker = HttpWorker::open(&options.endpoints[0], set, keys, options, 0).await?;
        for number in 0..options.keys {
            worker.send(number).await.map_err(BenchError::prepare("writing the keys"))?;
        }
    } else if kind.reads_keys() {
        let access = options.access.open(&options.endpoints[0]).await?;
        let server = UnaryClient::open(&options.endpoints[0], &access).await?;
        let mut worker = KvWorker::new(server, kind, Keys::new(options)?, options, 0, Instant::now());
        worker.fill(0..options.keys).await?;
    }
    Ok(())
}

pub(crate) fn check(kind: Kind, options: &LoadOptions) -> Result<(), BenchError> {
    let invalid = |text: &str| Err(BenchError::Options(text.to_owned()));
    if options.clients == 0 || options.conns == 0 || options.endpoints.is_empty() {
        return invalid("a load needs a client, a connection and an endpoint");
    }
    if options.rate.is_some_and(|rate| rate <= 0.0 || !rate.is_finite()) {
        return invalid("--rate must be above zero");
    }
    match kind {
        Kind::Watch { .. } if options.val_size.min() < 8 => {
            invalid("a watch load needs values of 8 bytes or more, for the timestamp")
        }
        Kind::Range { rows, .. } if rows == 0 || rows > options.keys => {
            invalid("--rows must be between 1 and --keys")
        }
        Kind::Stm if options.keys < 2 => invalid("--keys must be 2 or more"),
        Kind::Txn { writes, .. } if u64::from(writes) > options.keys => {
            invalid("--writes must not exceed --keys")
        }
        _ => Ok(()),
    }
}

/// Returns the resource usage of this process and the summed usage of the servers.
pub(crate) fn read_usage(options: &LoadOptions) -> Result<(Usage, Option<Usage>), BenchError> {
    let of =
        |pid| usage::of(pid).map_err(BenchError::io(format!("reading the resource usage of process {pid}")));
    let servers = options.server_pids.iter().map(|pid| of(*pid)).collect::<Result<Vec<_>, _>>()?;
    Ok((of(std::process::id())?, servers.into_iter().reduce(|sum, one| sum + one)))
}

pub(crate) fn used(
    options: &LoadOptions,
    before: (Usage, Option<Usage>),
    operations: u64,
) -> Result<(ResourceUsage, Option<ResourceUsage>), BenchError> {
    let after = read_usage(options)?;
    let server = before.1.zip(after.1).map(|(before, after)| ResourceUsage::new(before, after, operations));
    Ok((ResourceUsage::new(before.0, after.0, operations), server))
}
