//! etcd's Go client keeps many leases alive at a follower, while the leader is killed and replaced.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_harness::client::member_id;
use cairn_harness::programs::command;
use cairn_harness::{Process, block_on};

use crate::support::start_cluster;

const GRANT_TIMEOUT: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `main.go` with `CAIRN_LEASES` leases for `CAIRN_LEASE_SECONDS` after the last grant.
pub(crate) fn run() {
    let setting =
        |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let leases = setting("CAIRN_LEASES", 200_000);
    let duration = Duration::from_secs(setting("CAIRN_LEASE_SECONDS", 300));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let program = directory.path().join("leases");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("acceptance/src/leases");
    let built = command("go").args(["build", "-o"]).arg(&program).current_dir(sources).status();
    assert!(built.expect("Go is installed").success(), "the client does not build");

    let mut cluster = start_cluster(3, &[]);
    let follower = (cluster.leader().expect("a leader") + 1) % 3;
    let args = ["-endpoint", &cluster.client_url(follower), "-leases", &leases.to_string()];
    let mut client = Process::start(&program, directory.path(), "client", &args).expect("the client starts");
    let start = Instant::now();
    while !client.log().contains("granted\n") {
        assert!(start.elapsed() < GRANT_TIMEOUT, "the grants take too long");
        keep_running(&mut client, CHECK_INTERVAL);
    }
    println!("granted {leases} leases in {:.0?}", start.elapsed());

    keep_running(&mut client, duration / 3);
    let old = cluster.leader().expect("a leader");
    assert_ne!(old, follower, "the load has caused an election");
    cluster.members[old].kill();
    let other = 3 - old - follower;
    if cluster.leader().expect("a new leader") == follower {
        // The client's member must stay a follower.
        block_on(async {
            let status = cluster.client(other).status().await.or_fail("status")?;
            cluster.client(follower).move_leader(member_id(&status.header)).await.or_fail("move-leader")
        })
        .expect("the leadership moves");
    }
    cluster.members[old].start().expect("the old leader restarts");
    keep_running(&mut client, duration * 2 / 3);

    assert!(client.terminate().expect("the client ends").success(), "{}", client.log_tail());
    println!("{}", client.log_tail());
    for member in &cluster.members {
        let usage = member.usage().expect("the member runs");
        println!(
            "{}: {:.0?} of CPU time, at most {} MiB",
            member.name,
            usage.cpu,
            usage.rss_peak_bytes >> 20
        );
    }
}

/// Lets the client run. It exits as soon as it loses a lease.
fn keep_running(client: &mut Process, duration: Duration) {
    let start = Instant::now();
    while start.elapsed() < duration {
        std::thread::sleep(CHECK_INTERVAL);
        client.check_running().expect("the client keeps its leases");
    }
}
