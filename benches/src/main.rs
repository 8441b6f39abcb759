//! `cairn-bench`: a load generator for etcd's API, a comparison of Cairn with etcd, and stress scenarios. See
//! [`cairn_benches`] for an overview.
//!
//! The exit status is 1 if a load could not run or a scenario failed, and 2 if operations failed.

use std::process::ExitCode;

// The generator allocates often, and the system allocator would take a seventh of its CPU time.
use cairn_allocator as _;
use cairn_benches::cold::Cold;
use cairn_benches::error::BenchError;
use cairn_benches::load;
use cairn_benches::options::{Consistency, HttpCall, Kind, LoadOptions};
use cairn_benches::recorded::{Pods, Replay};
use cairn_benches::scenario::{Big, HalfOpen, Lists, Overload, Stalls};
use cairn_benches::steady::{ArchiveCost, ArchivePoints, ArchiveRestore, Scale, Soak, SteadyOptions};
use cairn_benches::table::{TableOptions, table};
use cairn_harness::Binary;
use clap::{Parser, Subcommand};

/// Load generator and benchmarks for servers with etcd's API.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Writes keys.
    Put {
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Reads keys, after writing each key once.
    Range {
        #[command(flatten)]
        load: LoadOptions,
        /// Linearizable or serializable reads.
        #[arg(long, value_enum, default_value_t)]
        consistency: Consistency,
        /// Number of keys in each range.
        #[arg(long, default_value_t = 1)]
        rows: u64,
    },
    /// Runs transactions with one compare, followed by reads and writes.
    Txn {
        #[command(flatten)]
        load: LoadOptions,
        /// Single-key ranges per transaction.
        #[arg(long, default_value_t = 1)]
        reads: u32,
        /// Puts per transaction.
        #[arg(long, default_value_t = 1)]
        writes: u32,
    },
    /// Reads and writes single keys.
    Mixed {
        #[command(flatten)]
        load: LoadOptions,
        /// Linearizable or serializable reads.
        #[arg(long, value_enum, default_value_t)]
        consistency: Consistency,
        /// Percentage of operations that are reads.
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(0..=100))]
        read_percent: u64,
    },
    /// Writes keys and measures how soon watchers receive the events.
    Watch {
        #[command(flatten)]
        load: LoadOptions,
        /// Number of watch streams.
        #[arg(long, default_value_t = 1)]
        streams: usize,
        /// Watchers per stream; each watcher covers all keys.
        #[arg(long, default_value_t = 1)]
        watchers: usize,
    },
    /// Renews one lease per client.
    Lease {
        #[command(flatten)]
        load: LoadOptions,
        /// TTL of the leases in seconds.
        #[arg(long, default_value_t = 60)]
        ttl: i64,
    },
    /// Reads two keys and writes them back if neither has changed, retrying on conflict.
    Stm {
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Acquires and releases locks of the lock service; the keys are the lock names.
    Lock {
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Opens connections, with TLS for `https` endpoints, and reads one key on each.
    Connect {
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Sends v2 API or JSON gateway requests; each client has its own HTTP/1.1 connection.
    Http {
        #[command(flatten)]
        load: LoadOptions,
        /// The request to send.
        #[arg(long, value_enum)]
        call: HttpCall,
    },
    /// Updates keys at a fixed rate as Kubernetes does, with watchers and compactions.
    Steady(SteadyOptions),
    /// Compares the server that `CAIRN_BIN` names with the best of several etcd releases; exits
    /// with 2 if a required bound is violated or a run fails.
    Table(TableOptions),
    #[command(flatten)]
    Scenario(Scenario),
}

/// The stress scenarios. They start the server that `CAIRN_BIN` names, or else the workspace's `cairn`.
#[derive(Debug, Subcommand)]
enum Scenario {
    /// Scenario: a million keys; measures memory, disk space, restarts, and puts during a full range.
    Big(Big),
    /// Scenario: many clients list all keys at once from a server with little memory; requires root.
    Lists(Lists),
    /// Scenario: one client sends twenty times the server's capacity while other clients keep working.
    Overload(Overload),
    /// Scenario: measures the slowest put during expensive requests and after a member was isolated.
    Stalls(Stalls),
    /// Scenario: thousands of connections never finish their TLS handshake while other clients keep working.
    HalfOpen(HalfOpen),
    /// Scenario: a long steady load; checks that compaction keeps up and that memory and size level off.
    Soak(Soak),
    /// Scenario: the steady load on a large database; measures start, memory, backup and a new member.
    Scale(Scale),
    /// Scenario: replays recorded writes on three members; measures their bytes and the CPU time of writes and reads.
    Replay(Replay),
    /// Scenario: three members with 30 GB of recorded pods, through a restart, a backup and a new member.
    Pods(Pods),
    /// Scenario: gets and updates that miss all caches, on disks with slow reads; requires root.
    Cold(Cold),
    /// Scenario: restores random points of an archive after leader kills and an outage; requires weed.
    ArchivePoints(ArchivePoints),
    /// Scenario: the steady load with and without an archive; requires weed.
    ArchiveCost(ArchiveCost),
    /// Scenario: restores 2 GB from an archive, alone and with an hour of the steady load.
    ArchiveRestore(ArchiveRestore),
}

#[tokio::main]
async fn main() -> ExitCode {
    let (kind, load) = match Cli::parse().command {
        Command::Put { load } => (Kind::Put, load),
        Command::Range { load, consistency, rows } => (Kind::Range { consistency, rows }, load),
        Command::Txn { load, reads, writes } => (Kind::Txn { reads, writes }, load),
        Command::Mixed { load, consistency, read_percent } => {
            (Kind::Mixed { consistency, read_percent }, load)
        }
        Command::Watch { load, streams, watchers } => (Kind::Watch { streams, watchers }, load),
        Command::Lease { load, ttl } => (Kind::Lease { ttl }, load),
        Command::Stm { load } => (Kind::Stm, load),
        Command::Lock { load } => (Kind::Lock, load),
        Command::Connect { load } => (Kind::Connect, load),
        Command::Http { load, call } => (Kind::Http(call), load),
        Command::Steady(options) => return finish(run_steady(&options).await),
        Command::Table(options) => return finish(run_table(&options).await),
        Command::Scenario(scenario) => return finish(run_scenario(scenario).await),
    };
    finish(run_load(kind, &load).await)
}

fn finish(failures: Result<u64, BenchError>) -> ExitCode {
    match failures {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(2),
        Err(error) => {
            eprintln!("cairn-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run_load(kind: Kind, options: &LoadOptions) -> Result<u64, BenchError> {
    let report = load::run(kind, options).await?;
    if options.json {
        println!("{:#}", json(&report)?);
    } else {
        print!("{}", report.table());
    }
    Ok(report.failures())
}

async fn run_steady(options: &SteadyOptions) -> Result<u64, BenchError> {
    let run = options.run().await?;
    if options.json {
        println!("{:#}", json(&run)?);
    } else {
        print!("{}", run.table());
    }
    Ok(run.report.failures())
}

async fn run_table(options: &TableOptions) -> Result<u64, BenchError> {
    let cairn = Binary::under_test()?;
    let outcome = table(options, &cairn, |step| eprintln!("{step}")).await?;
    print!("{}", outcome.table());
    Ok(outcome.failures() as u64)
}

async fn run_scenario(scenario: Scenario) -> Result<u64, BenchError> {
    let binary = Binary::under_test()?;
    println!("binary: {} ({})", binary.path.display(), binary.label());
    let figures = match scenario {
        Scenario::Big(scenario) => scenario.run(&binary).await?,
        Scenario::Lists(scenario) => scenario.run(&binary).await?,
        Scenario::Overload(scenario) => scenario.run(&binary).await?,
        Scenario::Stalls(scenario) => scenario.run(&binary).await?,
        Scenario::HalfOpen(scenario) => scenario.run(&binary).await?,
        Scenario::Soak(scenario) => scenario.run(&binary).await?.verdict()?,
        Scenario::ArchivePoints(scenario) => scenario.run(&binary).await?,
        Scenario::ArchiveCost(scenario) => scenario.run(&binary).await?,
        Scenario::ArchiveRestore(scenario) => scenario.run(&binary).await?,
        Scenario::Cold(scenario) => scenario.run(&binary).await?,
        Scenario::Scale(scenario) => scenario.run(&binary).await?,
        Scenario::Replay(scenario) => scenario.run(&binary).await?,
        Scenario::Pods(scenario) => scenario.run(&binary).await?,
    };
    println!("{figures}PASSED");
    Ok(0)
}

fn json(report: &impl serde::Serialize) -> Result<serde_json::Value, BenchError> {
    serde_json::to_value(report).map_err(|error| BenchError::io("writing JSON")(error.into()))
}
