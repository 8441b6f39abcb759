//! One scenario for each fault.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_machine::Exit;
use cairn_machine::world::{now, sleep};
use cairn_sim::time::{MS, SECOND};
use clap::ValueEnum;
use futures::future::{join, join_all, join3};
use serde_json::json;

use crate::cluster::{Cluster, Failure, Setup};

/// etcd refuses to remove a member until its peers have been connected for five seconds.
const SETTLING_TIME: u64 = 6 * SECOND;
/// The number of clients that write at the same time.
const CLIENTS: usize = 4;
/// A value of this size fills one append of Raft.
const LARGE_VALUE_BYTES: usize = 960_000;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Scenario {
    /// The only voter serves a stale read after its election.
    StaleRead,
    /// A put fails with NOSPACE, and is applied.
    AppliedDespiteNospace,
    /// A removed member crashes while it stops.
    CrashAtShutdown,
    /// A snapshot hangs on a connection that a firewall has dropped.
    HungSnapshot,
    /// The leader sends a follower's backlog many times.
    ReversedAppends,
    /// Tries to keep the cluster out of service by a flood of large values.
    Flood,
    /// A read of only the keys omits their leases.
    KeysWithoutLeases,
}

/// What a scenario has seen.
pub(crate) struct Finding {
    pub(crate) is_fault: bool,
    pub(crate) text: String,
}

impl Scenario {
    pub(crate) async fn run(self, setup: Setup) -> Result<Finding, Failure> {
        match self {
            Self::StaleRead => stale_read(setup).await,
            Self::AppliedDespiteNospace => applied_despite_nospace(setup).await,
            Self::CrashAtShutdown => crash_at_shutdown(setup).await,
            Self::HungSnapshot => hung_snapshot(setup).await,
            Self::ReversedAppends => reversed_appends(setup).await,
            Self::Flood => flood(setup).await,
            Self::KeysWithoutLeases => keys_without_leases(setup).await,
        }
    }
}

/// The leader of two members removes itself, and then commits a put. The follower learns that the removal is committed,
/// but not that the put is.
async fn stale_read(setup: Setup) -> Result<Finding, Failure> {
    const SYNC_TIME: u64 = 100 * MS;
    let cluster = Cluster::start(setup, 2, "").await?;
    let (leader, follower) = cluster.roles().await?;
    let mut operator = cluster.client(leader);
    let mut writer = cluster.client(leader);
    let id = operator.status().await?["leader"].take();
    writer.put("key", "old").await?;
    sleep(SETTLING_TIME).await;
    cluster.set_sync_time(follower, SYNC_TIME);

    // The follower syncs the removal first and the put second. The link fails between the ends of these syncs.
    let remove = operator.post("cluster/member/remove", json!({ "ID": id }));
    let put = async {
        sleep(SYNC_TIME / 2).await;
        writer.put("key", "new").await
    };
    let cut = async {
        sleep(SYNC_TIME * 3 / 2).await;
        cluster.machines[leader].set_cut(&cluster.machines[follower], true);
    };
    let (removed, written, ()) = join3(remove, put, cut).await;
    removed?;
    if let Err(Failure(error)) = written {
        return Ok(Finding { is_fault: false, text: format!("the put was not acknowledged: {error}") });
    }

    let mut reader = cluster.client(follower);
    reader.timeout = SYNC_TIME * 3;
    let deadline = now() + 20 * SECOND;
    while now() < deadline {
        if let Ok(Some(found)) = reader.get("key").await {
            let text = format!("after the put of \"new\", a linearizable read returned {:?}", found.value);
            return Ok(Finding { is_fault: found.value != "new", text });
        }
    }
    Err(Failure("the remaining member serves no read".to_owned()))
}

/// On a slow disk, the database grows between the arrival of a put and its application.
async fn applied_despite_nospace(setup: Setup) -> Result<Finding, Failure> {
    let cluster = Cluster::start(setup, 1, "--quota-backend-bytes=1000000").await?;
    cluster.set_sync_time(0, 100 * MS);
    let refused = join_all((0..CLIENTS).map(|client| write_until_refused(&cluster, client))).await;
    let mut reader = cluster.client(0);
    let mut applied = 0;
    for key in refused {
        applied += usize::from(reader.get(&key?).await?.is_some());
    }
    let text = format!("{applied} of {CLIENTS} puts that failed with NOSPACE were applied");
    Ok(Finding { is_fault: applied > 0, text })
}

/// Returns the key of the first put that fails with NOSPACE.
async fn write_until_refused(cluster: &Cluster, client: usize) -> Result<String, Failure> {
    let mut writer = cluster.client(0);
    for number in 0..1000 {
        let key = format!("key-{client}-{number}");
        match writer.fill(&key, 50_000).await {
            Ok(()) => sleep(client as u64 * 10 * MS).await,
            Err(Failure(error)) if error.contains("database space exceeded") => return Ok(key),
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure("the quota refuses no put".to_owned()))
}

/// A monitor asks a removed member for its status until that member has stopped.
async fn crash_at_shutdown(mut setup: Setup) -> Result<Finding, Failure> {
    const PANIC_LINES: usize = 12;
    // With one core, the thread that stops the server runs to the exit before any request continues.
    setup.conditions.cores = 4;
    let cluster = Cluster::start(setup, 3, "").await?;
    let (leader, follower) = cluster.roles().await?;
    let mut monitor = cluster.client(follower);
    let id = monitor.status().await?["header"]["member_id"].take();
    sleep(SETTLING_TIME).await;
    cluster.set_sync_time(follower, 100 * MS);
    cluster.machines[follower].conditions(|conditions| conditions.preempt_one_in = 2);

    let mut operator = cluster.client(leader);
    let remove = operator.post("cluster/member/remove", json!({ "ID": id }));
    let server = cluster.server(follower);
    let deadline = now() + 30 * SECOND;
    let poll = async {
        while server.exit.borrow().is_none() && now() < deadline {
            let _ = monitor.status().await;
            sleep(20 * MS).await;
        }
    };
    join(remove, poll).await.0?;
    let exit = server.exit.take().ok_or_else(|| Failure("the removed member does not stop".to_owned()))?;
    let log = server.log.borrow();
    let panic = log.find("panic: ").map_or("", |at| &log[at..]);
    // The other lines of Go's stack trace are indented, and name files.
    let frames: Vec<&str> = panic.lines().filter(|line| !line.starts_with('\t')).take(PANIC_LINES).collect();
    let text = format!("the removed member {exit}\n{}", frames.join("\n"));
    let is_fault = !panic.is_empty() || matches!(exit, Exit::Crashed(_));
    Ok(Finding { is_fault, text: text.trim_end().to_owned() })
}

/// A firewall forgets the open connections during a snapshot. New connections work at once.
async fn hung_snapshot(setup: Setup) -> Result<Finding, Failure> {
    // Rare heartbeats make the long wait cheap to simulate.
    let flags =
        "--snapshot-count=5 --snapshot-catchup-entries=5 --heartbeat-interval=1000 --election-timeout=5000";
    let mut cluster = Cluster::start(setup, 3, flags).await?;
    let (leader, follower) = cluster.roles().await?;
    cluster.server(follower).process.kill();
    let mut writer = cluster.client(leader);
    for number in 0..120 {
        writer.fill(&format!("key{number}"), 10_000).await?;
    }
    // With this window, the transfer lasts long enough for the fault to hit it.
    cluster.machines[leader].conditions(|conditions| conditions.window = 4096);
    cluster.restart(follower);
    let deadline = now() + 30 * SECOND;
    while !cluster.server(leader).log.borrow().contains("sending database snapshot") {
        if now() > deadline {
            return Err(Failure("the leader's log shows no snapshot".to_owned()));
        }
        sleep(10 * MS).await;
    }
    sleep(100 * MS).await;
    cluster.machines[leader].silence_connections(&cluster.machines[follower]);
    let waited = cluster.client(follower).time_until_served(1800 * SECOND).await;
    let waited = waited.ok_or_else(|| Failure("the follower does not serve within 30 minutes".to_owned()))?;
    let text = format!("the follower served again after {} s", waited / SECOND);
    Ok(Finding { is_fault: waited > 60 * SECOND, text })
}

/// A follower returns after it has missed large values, which the leader still has in its log.
async fn reversed_appends(setup: Setup) -> Result<Finding, Failure> {
    const VALUES: usize = 30;
    let mut cluster = Cluster::start(setup, 3, "").await?;
    let (leader, follower) = cluster.roles().await?;
    cluster.server(follower).process.kill();
    let mut writer = cluster.client(leader);
    for _ in 0..VALUES {
        writer.fill("key", LARGE_VALUE_BYTES).await?;
    }
    let before = writer.sent_bytes().await?;
    cluster.restart(follower);
    let waited = cluster.client(follower).time_until_served(300 * SECOND).await;
    waited.ok_or_else(|| Failure("the follower does not serve within five minutes".to_owned()))?;
    let sent = (writer.sent_bytes().await? - before) / 1e6;
    let backlog = (VALUES * LARGE_VALUE_BYTES) as f64 / 1e6;
    let text = format!("the leader sent {sent:.0} MB for a backlog of {backlog:.0} MB");
    Ok(Finding { is_fault: sent > 3.0 * backlog, text })
}

/// Clients write large values to slow disks over slow links, and give up on each after a second.
async fn flood(setup: Setup) -> Result<Finding, Failure> {
    const ROUNDS: usize = 10;
    let cluster = Cluster::start(setup, 3, "").await?;
    let (leader, _) = cluster.roles().await?;
    for (member, machine) in cluster.machines.iter().enumerate() {
        machine.conditions(|conditions| conditions.window = 32 << 10);
        cluster.set_sync_time(member, 20 * MS);
    }
    let write = async |_| {
        let mut writer = cluster.client(leader);
        writer.timeout = SECOND;
        for _ in 0..ROUNDS {
            let _ = writer.fill("key", LARGE_VALUE_BYTES).await;
        }
    };
    join_all((0..CLIENTS).map(write)).await;
    let end = now();
    for member in 0..cluster.machines.len() {
        let waited = cluster.client(member).time_until_served(600 * SECOND).await;
        waited.ok_or_else(|| Failure(format!("m{member} does not serve within ten minutes")))?;
    }
    let waited = now() - end;
    let sent = cluster.client(leader).sent_bytes().await? / 1e6;
    let written = (CLIENTS * ROUNDS * LARGE_VALUE_BYTES) as f64 / 1e6;
    let text = format!(
        "all members served {} s after the flood; the leader sent {sent:.0} MB for {written:.0} MB of values",
        waited / SECOND
    );
    Ok(Finding { is_fault: waited > 20 * SECOND, text })
}

async fn keys_without_leases(setup: Setup) -> Result<Finding, Failure> {
    let cluster = Cluster::start(setup, 1, "").await?;
    let mut client = cluster.client(0);
    let key = STANDARD.encode("key");
    client.post("lease/grant", json!({ "ID": 7, "TTL": 600 })).await?;
    client.post("kv/put", json!({ "key": key, "lease": 7 })).await?;
    let found = client.post("kv/range", json!({ "key": key, "keys_only": true })).await?;
    let kv = &found["kvs"][0];
    Ok(Finding { is_fault: kv["lease"] != "7", text: format!("a key with the lease 7 was returned as {kv}") })
}
