//! Injects one kind of fault under load, and then checks the writers' history. Needs no privileges.

mod bit_flips;
mod corrupt_log;
mod force_new;
mod grow_shrink;
mod kill_leader;
mod kill_single;
mod wiped_disk;

use cairn_harness::client::{Client, REQUEST_TIMEOUT};
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};

use crate::control;
use crate::proxy::Proxy;
use crate::workload::{Plan, Workloads};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Fault {
    /// Repeatedly kill the leader of three members
    KillLeader,
    /// Repeatedly kill a single member
    KillSingle,
    /// Wipe a member's disk and add the member again
    WipedDisk,
    /// Lose two of three members, restart the third with --force-new-cluster and grow the cluster again
    ForceNew,
    /// Resize the cluster from 1 to 5 and back to 3 members
    GrowShrink,
    /// Corrupt a follower's log, which the other members must repair (Cairn only)
    CorruptLog,
    /// Flip bits in one member's database, which the member must repair (Cairn only)
    BitFlips,
}

/// The cluster and the load of a fault.
struct Row {
    members: usize,
    flags: &'static [&'static str],
    rounds: u32,
    between: usize,
    /// The longest recovery from a kill.
    limit_ms: u64,
    plan: Plan,
    is_cairn: bool,
}

/// The flags of `single`. Each fault has its own defaults.
#[derive(Clone, Debug, clap::Parser)]
pub struct Single {
    /// The fault.
    fault: Fault,
    /// Number of times that the fault occurs; force-new and grow-shrink run once.
    #[arg(long)]
    rounds: Option<u32>,
    /// Number of concurrent writers.
    #[arg(long)]
    writers: Option<u32>,
    /// Operations before each fault; kill-single draws a number up to this one.
    #[arg(long)]
    between: Option<usize>,
    /// Milliseconds within which writes must resume after kill-leader, or the member must be healthy after kill-single.
    #[arg(long)]
    limit_ms: Option<u64>,
    /// Seed of the random choices.
    #[arg(long)]
    seed: Option<u64>,
    /// Send the requests of kill-leader through a proxy of this kind: `grpc-proxy` or `gateway`.
    #[arg(long, value_name = "KIND")]
    proxy: Option<String>,
}

impl Fault {
    fn row(self, is_cairn: bool) -> Row {
        let plan = Plan { writers: 8, keys: 500, value_bytes: 64, pause_ms: 2, seed: 1 };
        let row = Row { members: 3, flags: &[], rounds: 1, between: 3_000, limit_ms: 0, plan, is_cairn };
        match self {
            // The limit is two election timeouts.
            Self::KillLeader => Row {
                rounds: 20,
                between: 500,
                limit_ms: 2_000,
                plan: Plan { writers: 32, keys: 64, ..plan },
                ..row
            },
            // With a short log, kills also interrupt snapshots.
            Self::KillSingle => Row {
                members: 1,
                flags: &["--snapshot-count=500"],
                rounds: 100,
                between: 400,
                limit_ms: 10_000,
                plan: Plan { writers: 16, keys: 64, value_bytes: 128, pause_ms: 0, seed: 4 },
                ..row
            },
            // With a short log, a new member needs a snapshot.
            Self::WipedDisk => Row {
                flags: &["--snapshot-count=200"],
                rounds: 3,
                plan: Plan { value_bytes: 512, seed: 2, ..plan },
                ..row
            },
            Self::ForceNew => Row { plan: Plan { value_bytes: 256, seed: 5, ..plan }, ..row },
            Self::GrowShrink => {
                Row { members: 1, between: 300, plan: Plan { keys: 64, pause_ms: 5, seed: 3, ..plan }, ..row }
            }
            Self::CorruptLog => Row {
                rounds: 10,
                between: 1_000,
                plan: Plan { value_bytes: corrupt_log::VALUE_BYTES, pause_ms: 1, seed: 6, ..plan },
                ..row
            },
            Self::BitFlips => Row {
                flags: &["--scrub-interval=50ms"],
                rounds: 200,
                between: 30,
                plan: Plan { writers: 4, keys: 200, pause_ms: 40, seed: 10, ..plan },
                ..row
            },
        }
    }
}

impl Single {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write is lost, the members' data differs, or the cluster does not recover as the fault requires.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        if !binary.cairn && matches!(self.fault, Fault::CorruptLog | Fault::BitFlips) {
            return Err(Error::new("this fault needs Cairn, because etcd does not repair its files"));
        }
        if self.proxy.is_some() && self.fault != Fault::KillLeader {
            return Err(Error::new("only kill-leader takes --proxy"));
        }
        let mut row = self.fault.row(binary.cairn);
        row.rounds = self.rounds.unwrap_or(row.rounds);
        row.between = self.between.unwrap_or(row.between);
        row.limit_ms = self.limit_ms.unwrap_or(row.limit_ms);
        row.plan.writers = self.writers.unwrap_or(row.plan.writers);
        row.plan.seed = self.seed.unwrap_or(row.plan.seed);

        let mut cluster = control::start_cluster(binary, row.members, row.flags)?;
        if self.fault == Fault::BitFlips {
            bit_flips::prepare(&mut cluster).await?;
        }
        let proxy = self.proxy.as_ref().map(|kind| Proxy::start(binary, kind, &cluster, &[])).transpose()?;
        let members = proxy
            .as_ref()
            .map_or_else(|| cluster.clients(), |it| vec![Client::new(&it.url, REQUEST_TIMEOUT)]);
        let load = Workloads::start_writers(members, row.plan);
        let outcome = match self.fault {
            Fault::KillLeader => kill_leader::inject(&mut cluster, &load, &row).await,
            Fault::KillSingle => kill_single::inject(&mut cluster, &load, &row).await,
            Fault::WipedDisk => wiped_disk::inject(&mut cluster, &load, &row).await,
            Fault::ForceNew => force_new::inject(&mut cluster, &load, &row).await,
            Fault::GrowShrink => grow_shrink::inject(&mut cluster, &load, &row).await,
            Fault::CorruptLog => corrupt_log::inject(&mut cluster, &load, &row).await,
            Fault::BitFlips => bit_flips::inject(&mut cluster, &load, &row).await,
        };
        load.finish(&cluster, outcome).await
    }
}
