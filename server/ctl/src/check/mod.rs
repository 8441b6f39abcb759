//! `check perf` and `check datascale`, which measure a cluster's write performance and memory use.
//!
//! Both write keys under their own prefix, which must be empty, and delete the keys afterwards.

mod load;

use std::time::Duration;

use cairn_client::http1;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_core::types::prefix_end;
use clap::{Args, Subcommand};
use tokio::time::timeout;

use self::load::{Load, Results, StopCondition};
use crate::args::Words;
use crate::client::{Client, urls};
use crate::compat::{BEYOND_ETCDCTL, Compat};
use crate::error::{CtlError, EXIT_BAD_FEATURE, EXIT_ERROR, EXIT_INVALID_INPUT, Outcome};
use crate::output::{self, print_line};

/// The timeout of each cleanup request: the deletion, the compaction and the defragmentation.
const CLEAN_TIMEOUT: Duration = Duration::from_secs(30);
const METRIC: &str = "process_resident_memory_bytes";
const METRICS_BYTES_MAX: usize = 64 << 20;

/// The subcommands of `check`.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Check the performance of the etcd cluster
    #[command(override_usage = "[options]")]
    Perf(PerfArgs),
    #[command(
        override_usage = "[options]",
        about = "Check the memory usage of holding data for different workloads on a given server endpoint.",
        long_about = "If no endpoint is provided, localhost will be used. If multiple endpoints are provided, first \
                      endpoint will be used."
    )]
    Datascale(DatascaleArgs),
}

/// The flags of `check perf`.
#[derive(Debug, Args)]
pub(crate) struct PerfArgs {
    #[command(flatten)]
    _words: Words,
    /// The performance check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)
    #[arg(long, default_value = "s")]
    load: String,
    #[arg(
        long,
        default_value = "/etcdctl-check-perf/",
        help = "The prefix for writing the performance check's keys."
    )]
    prefix: String,
    /// How long to write
    #[arg(long, default_value = "1m0s", value_parser = crate::parse::duration, display_order = BEYOND_ETCDCTL)]
    duration: Duration,
    #[command(flatten)]
    after: CleanupArgs,
}

/// The flags of `check datascale`.
#[derive(Debug, Args)]
pub(crate) struct DatascaleArgs {
    #[command(flatten)]
    _words: Words,
    /// The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)
    #[arg(long, default_value = "s")]
    load: String,
    #[arg(
        long,
        default_value = "/etcdctl-check-datascale/",
        help = "The prefix for writing the datascale check's keys."
    )]
    prefix: String,
    #[command(flatten)]
    after: CleanupArgs,
}

/// The flags that reclaim space after the test.
#[derive(Debug, Args)]
struct CleanupArgs {
    #[arg(long, help = "Compact storage with last revision after test is finished.")]
    auto_compact: bool,
    #[arg(long, help = "Defragment storage after test is finished.")]
    auto_defrag: bool,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: CheckCommand) -> Outcome {
    match command {
        CheckCommand::Perf(args) => perf(client, &args).await,
        CheckCommand::Datascale(args) => datascale(client, &args).await,
    }
}

/// Returns the index of a workload size, from 0 (small) to 3.
fn workload(name: &str) -> Outcome<usize> {
    let names = [["s", "small"], ["m", "medium"], ["l", "large"], ["xl", "xLarge"]];
    names
        .iter()
        .position(|names| names.contains(&name))
        .ok_or_else(|| CtlError::new(EXIT_BAD_FEATURE, format!("unknown load option {name}")))
}

async fn perf(client: &Client, args: &PerfArgs) -> Outcome {
    let (rate, clients) = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)][workload(&args.load)?];
    expect_empty(client, &args.prefix, if Compat::V3_5.applies() { "'" } else { "" }).await?;
    let load = Load {
        prefix: &args.prefix,
        clients,
        key_bytes: 256,
        value_bytes: 1024,
        until: StopCondition::Time(args.duration, rate),
    };
    let results = load.run(client).await?;
    clean(client, &args.prefix, &args.after).await?;
    let mut passed = report_errors(&results)?;
    let mut check = |good: bool, pass: String, fail: String| {
        passed &= good;
        print_line(if good { &pass } else { &fail })
    };
    let per_second = results.rate() as u64 + 1;
    check(
        results.rate() / f64::from(rate) > 0.9,
        format!("PASS: Throughput is {per_second} writes/s"),
        format!("FAIL: Throughput too low: {per_second} writes/s"),
    )?;
    let (slowest, deviation) = (results.slowest(), results.deviation());
    check(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    )?;
    check(
        deviation <= 0.1,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    )?;
    print_line(if passed { "PASS" } else { "FAIL" })?;
    if passed { Ok(()) } else { Err(CtlError::silent(EXIT_ERROR)) }
}

async fn datascale(client: &Client, args: &DatascaleArgs) -> Outcome {
    let (keys, clients) =
        [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)][workload(&args.load)?];
    expect_empty(client, &args.prefix, "").await?;
    let before = memory(client, "before").await?;
    print_line(&format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, {clients} concurrent \
         clients]."
    ))?;
    let until = StopCondition::Keys(keys);
    let load = Load { prefix: &args.prefix, clients, key_bytes: 512, value_bytes: 512, until };
    let results = load.run(client).await?;
    let after = memory(client, "after").await?;
    clean(client, &args.prefix, &args.after).await?;
    if !report_errors(&results)? {
        return Err(CtlError::silent(EXIT_ERROR));
    }
    let megabytes = (after - before) / f64::from(1 << 20);
    print_line(&format!("PASS: Approximate system memory used : {megabytes:.2} MB."))
}

/// Fails if the prefix has keys. The message has `quote` around the suggested command.
async fn expect_empty(client: &Client, prefix: &str, quote: &str) -> Outcome {
    let request = pb::RangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: prefix_end(prefix.as_bytes()).into(),
        limit: 1,
        ..Default::default()
    };
    let found = client.call(KvClient::new(client.connect().await?).range(request)).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let text = format!(
        "prefix {} has keys. Delete with {quote}etcdctl del --prefix {prefix}{quote} first",
        output::quote(prefix.as_bytes())
    );
    Err(CtlError::new(EXIT_INVALID_INPUT, text))
}

/// Prints the errors. Returns true if there are none.
fn report_errors(results: &Results) -> Outcome<bool> {
    if results.errors.is_empty() {
        return Ok(true);
    }
    print_line("FAIL: too many errors")?;
    for (error, times) in &results.errors {
        print_line(&format!("FAIL: ERROR({error}) -> {times}"))?;
    }
    Ok(false)
}

/// Deletes the keys, then compacts and defragments if requested.
async fn clean(client: &Client, prefix: &str, after: &CleanupArgs) -> Outcome {
    let request = pb::DeleteRangeRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: prefix_end(prefix.as_bytes()).into(),
        prev_kv: false,
    };
    let mut kv = KvClient::new(client.connect().await?);
    let late = |_| CtlError::deadline();
    let deleted = timeout(CLEAN_TIMEOUT, kv.delete_range(request)).await.map_err(late)??.into_inner();
    if after.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        print_line(&format!("Compacting with revision {revision}"))?;
        let compact = kv.compact(pb::CompactionRequest { revision, physical: true });
        timeout(CLEAN_TIMEOUT, compact).await.map_err(late)??;
        print_line(&format!("Compacted with revision {revision}"))?;
    }
    if after.auto_defrag {
        for endpoint in client.endpoints().await? {
            let name = output::quote(endpoint.as_bytes());
            print_line(&format!("Defragmenting {name}"))?;
            let mut maintenance = MaintenanceClient::new(client.connect_one(endpoint).await?);
            let defragment = maintenance.defragment(pb::DefragmentRequest {});
            timeout(CLEAN_TIMEOUT, defragment).await.map_err(late)??;
            print_line(&format!("Defragmented {name}"))?;
        }
    }
    Ok(())
}

/// Reads the resident memory of the first endpoint's process from its metrics.
async fn memory(client: &Client, moment: &str) -> Outcome<f64> {
    let endpoints = urls(client.endpoints().await?, client.global.is_secure());
    let url = format!("{}/metrics", endpoints.first().map_or("", String::as_str).trim_end_matches('/'));
    let fetch = async {
        let dialer = client.global.tls.dialer().map_err(|error| error.text)?;
        let mut reply = http1::send(&dialer, http1::Request::new("GET", &url)).await?;
        let text = String::from_utf8_lossy(&reply.read(METRICS_BYTES_MAX).await?).into_owned();
        let value = text.lines().find_map(|line| line.strip_prefix(METRIC)?.trim().parse::<f64>().ok());
        value.ok_or_else(|| format!("{url} does not have {METRIC}"))
    };
    let found: Result<f64, String> = timeout(client.global.command_timeout, fetch)
        .await
        .unwrap_or_else(|_| Err("timed out waiting for a response".to_owned()));
    match found {
        Ok(bytes) => Ok(bytes),
        Err(why) => {
            print_line(&format!("fetch error: {why}"))?;
            print_line(&format!("FAIL: Could not read {METRIC} {moment} the put operations."))?;
            Err(CtlError::silent(EXIT_ERROR))
        }
    }
}
