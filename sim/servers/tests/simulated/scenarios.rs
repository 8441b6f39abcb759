//! Scripted accidents on simulated machines.

use std::net::Ipv4Addr;
use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_harness::random_text;
use cairn_machine::world::{self, sleep};
use cairn_machine::{Conditions, Exit, FileOperation, Finished, Machine, Process, Program, Trigger, Volume};
use cairn_servers::Programs;
use cairn_sim::time::{MS, SECOND};
use madsim::time::timeout;

struct Host {
    machine: Machine,
    programs: Programs,
}

/// Runs a scenario with hosts at 192.0.2.1 and the following addresses.
fn simulate<const N: usize, T: Send>(seed: u64, scenario: impl AsyncFnOnce([Host; N]) -> T + Send) -> T {
    let programs = Programs::find(None).expect("the programs build").in_miniature();
    let host = |index: usize| {
        let address = Ipv4Addr::new(192, 0, 2, 1 + index as u8);
        let machine = Machine::new(
            address,
            Volume::new(1 << 30),
            Conditions::default(),
            Rng::derive(seed, &[index as u64]),
        );
        Host { machine, programs: programs.clone() }
    };
    world::run(seed, async move || scenario(std::array::from_fn(host)).await).0
}

impl Host {
    fn serve(&self, flags: &str) -> Process {
        let (process, log) = self.machine.spawn(self.server(flags));
        madsim::task::spawn(async { println!("{}", Finished::collect(log).await.text) });
        process
    }

    fn server(&self, flags: &str) -> Program {
        self.programs.command("cairn", &format!("--name=only {} {flags}", self.urls()))
    }

    fn urls(&self) -> String {
        let address = self.machine.address();
        let flags = [
            ("listen-client", 2379),
            ("advertise-client", 2379),
            ("listen-peer", 2380),
            ("initial-advertise-peer", 2380),
        ];
        flags.map(|(flag, port)| format!("--{flag}-urls=http://{address}:{port}")).join(" ")
    }

    async fn control(&self, args: &str) -> Result<String, String> {
        let command =
            self.programs.command("cairnctl", &format!("{args} --command-timeout=20s --dial-timeout=20s"));
        Finished::collect(self.machine.spawn(command).1).await.into_result()
    }

    async fn put(&self) {
        self.control("put key value").await.expect("the member accepts a write");
    }

    async fn has_key(&self) -> Result<bool, String> {
        Ok(self.control("get key").await? == "key\nvalue\n")
    }
}

#[test]
fn a_first_start_survives_a_kill_at_any_point_and_later_power_losses() {
    const FLAGS: &str = "--data-dir=/a/b/c --auto-tls --listen-metrics-urls=https://127.0.0.1:2381";
    for operations in 0.. {
        let is_complete = simulate(operations, async move |[host]| {
            let first = host.serve(FLAGS);
            first.kill_after(Some((Trigger::Name, operations)));
            sleep(SECOND / 2).await;
            let is_complete = first.is_running();
            first.kill();
            if operations % 3 == 2 {
                host.machine.power_off();
            }
            host.serve(FLAGS);
            host.put().await;
            assert!(!host.machine.volume(|volume| volume.files("/a/b/c/fixtures")).is_empty());
            host.machine.power_off();
            host.serve(FLAGS);
            assert_eq!(host.has_key().await, Ok(true), "after a kill at operation {operations}");
            is_complete
        });
        if is_complete {
            return assert!(operations > 10);
        }
    }
}

#[test]
fn a_young_member_without_its_segments_does_not_start_empty() {
    simulate(1, async |[host]| {
        let server = host.serve("--data-dir=/data");
        host.put().await;
        server.kill();
        host.machine.volume(|volume| {
            volume
                .files("/data")
                .iter()
                .filter(|path| path.ends_with(".wal"))
                .for_each(|path| volume.remove(path))
        });
        let server = host.serve("--data-dir=/data");
        assert!(host.has_key().await.is_err() && !server.is_running());
    });
}

#[test]
fn a_wiped_founder_with_a_running_peer_is_refused_before_it_serves() {
    // On one host, the founder waits for a shorter time, and its peer dials more often.
    for (own, other, other_host) in [("192.0.2.1", "192.0.2.2", 1), ("127.0.0.1", "127.0.0.1", 0)] {
        simulate(1, async move |hosts: [Host; 2]| {
            let (own, other) = (format!("http://{own}:2380"), format!("http://{other}:2480"));
            let urls = |url| format!("--listen-peer-urls={url} --initial-advertise-peer-urls={url}");
            let (founder, flags) = (&hosts[0], format!("--data-dir=/data {}", urls(&own)));
            let server = founder.serve(&flags);
            founder.control(&format!("member add second --peer-urls={other}")).await.unwrap();
            hosts[other_host].serve(&format!(
                "--name=second --initial-cluster-state=existing --initial-cluster=only={own},second={other} \
                 --listen-client-urls=http://127.0.0.1:2479 {}",
                urls(&other)
            ));
            founder.put().await;
            server.kill();
            // The starts fall into different parts of the peer's pause between two dials.
            for downtime in [0, 30, 170, 410, 1_300, 5_000] {
                founder.machine.volume(|volume| volume.remove("/data"));
                sleep(downtime * MS).await;
                let (_server, log) = founder.machine.spawn(founder.server(&flags));
                let refused = timeout(Duration::from_secs(20), Finished::collect(log)).await;
                let Finished { exit, text } = refused.expect("the founder exits");
                assert!(exit == Exit::Code(1) && text.contains("has already been bootstrapped"), "{text}");
                assert!(!text.contains("ready to serve client requests"), "after {downtime} ms: {text}");
                let files = founder.machine.volume(|volume| volume.files("/data"));
                assert!(!files.iter().any(|path| path.ends_with("/snap/db")), "{files:?}");
            }
        });
    }
}

/// No other member can take over the leadership, so there is no election to wait for.
#[test]
fn a_single_member_stops_without_waiting_for_an_election() {
    simulate(1, async |[host]| {
        // The member waits for as long before its first election.
        let server = host.serve("--heartbeat-interval=5000 --election-timeout=50000");
        sleep(50 * SECOND).await;
        host.put().await;
        server.terminate();
        sleep(5 * SECOND).await;
        assert!(!server.is_running());
    });
}

#[test]
fn a_founder_fetches_a_state_unless_it_was_wiped() {
    const FLAGS: &str = "--data-dir=/data --snapshot-count=5 --snapshot-catchup-entries=5";
    const SECOND_FLAGS: &str = "--name=second --initial-cluster-state=existing \
                                --initial-cluster=only=http://192.0.2.1:2380,second=http://192.0.2.2:2380";
    for is_wiped in [false, true] {
        simulate(1, async move |[founder, second]| {
            let files = || founder.machine.volume(|volume| volume.files("/data"));
            let remove = |path: &str| founder.machine.volume(|volume| volume.remove(path));
            let mut server = founder.serve(FLAGS);
            founder.put().await;
            founder.control("member add second --peer-urls=http://192.0.2.2:2380").await.unwrap();
            let peer = second.serve(SECOND_FLAGS);
            second.put().await;
            let outgrow_first_segment = async || {
                while files().iter().any(|path| path.contains("/0000000000000001-")) {
                    founder.control(&format!("put bulk {}", random_text(100_000))).await.unwrap();
                }
            };
            outgrow_first_segment().await;
            peer.kill();
            if is_wiped {
                server.kill();
                files().iter().for_each(|path| remove(path));
                server = founder.serve(FLAGS);
                founder.put().await;
                outgrow_first_segment().await;
                // This batch fills its block. Without padding, an end record and an identity, the log looks like that of 0.2.0.
                sleep(2 * SECOND).await;
                founder.control(&format!("put filler {}", random_text(3650))).await.unwrap();
                remove("/data/member/wal/log.end");
                files().iter().filter(|path| path.contains(".identity")).for_each(|path| remove(path));
            }
            server.kill();
            remove("/data/member/snap/db");
            let server = founder.serve(FLAGS);
            second.serve(SECOND_FLAGS);
            sleep(20 * SECOND).await;
            assert_eq!([server.is_running(), founder.has_key().await == Ok(true)], [!is_wiped; 2]);
        });
    }
}

#[test]
fn a_forced_member_with_the_advised_flags_restarts_but_never_starts_empty() {
    simulate(1, async |[host]| {
        let first = host.serve("--data-dir=/data --initial-cluster-token=first");
        host.put().await;
        first.kill();
        for flag in ["--force-new-cluster", "--initial-cluster-state=existing"] {
            let server = host.serve(&format!("--data-dir=/data {flag}"));
            assert_eq!(host.has_key().await, Ok(true), "{flag}");
            server.kill();
        }
        host.machine.volume(|volume| volume.remove("/data"));
        let server = host.serve("--data-dir=/data --initial-cluster-state=existing");
        assert!(host.has_key().await.is_err() && !server.is_running());
    });
}

/// Returns the flags of one of `size` members.
fn flags(index: usize, size: usize, state: &str) -> String {
    let list = Vec::from_iter((0..size).map(|index| format!("m{index}=http://192.0.2.{}:2380", index + 1)));
    let list = list.join(",");
    format!("--name=m{index} --data-dir=/data --initial-cluster={list} --initial-cluster-state={state}")
}

#[test]
fn members_that_join_wait_for_the_first_quorum() {
    // The state `existing` says that the cluster is not new, so the founders count such a member as missing.
    for allows_missing in [true, false] {
        simulate(1, async move |hosts: [Host; 5]| {
            for (index, state) in ["new", "new", "existing", "existing", "new"].into_iter().enumerate() {
                let flags = flags(index, 5, state);
                hosts[index].serve(&format!("{flags} --initial-cluster-allow-missing={allows_missing}"));
                sleep(2 * SECOND).await;
            }
            if allows_missing {
                hosts[0].put().await;
                assert_eq!([hosts[2].has_key().await, hosts[3].has_key().await], [Ok(true), Ok(true)]);
            } else {
                assert!(hosts[0].has_key().await.is_err());
            }
        });
    }
}

#[test]
fn a_new_member_joins_the_intact_peer_and_not_the_wiped_one() {
    // One of the two founders is asked first.
    for (wiped, intact) in [(0, 1), (1, 0)] {
        simulate(1, async move |hosts: [Host; 3]| {
            let servers = [0, 1].map(|index| hosts[index].serve(&flags(index, 2, "new")));
            sleep(10 * SECOND).await;
            hosts[intact].control("member add m2 --peer-urls=http://192.0.2.3:2380").await.unwrap();
            hosts[intact].put().await;
            servers.iter().for_each(Process::kill);
            hosts[wiped].machine.volume(|volume| volume.remove("/data"));
            // The longer list gives another cluster ID, so the intact member cannot stop this one.
            let server = hosts[wiped].serve(&flags(wiped, 3, "new"));
            sleep(5 * SECOND).await;
            let refused = hosts[2].serve(&flags(2, 3, "existing"));
            assert!(hosts[2].has_key().await.is_err());
            // The server closes its connections just before it exits.
            sleep(SECOND).await;
            assert!(!refused.is_running());

            hosts[intact].serve(&flags(intact, 2, "new"));
            sleep(5 * SECOND).await;
            assert!(server.is_running());
            hosts[2].serve(&flags(2, 3, "existing"));
            assert_eq!(hosts[2].has_key().await, Ok(true), "m{wiped} was wiped");
        });
    }
}

#[test]
fn a_wiped_member_heals_although_its_empty_database_is_damaged() {
    const DATABASE: &str = "/data/member/snap/db";
    // With `new`, the silent peers leave the member without proof of the wipe until after the damage.
    for (state, bytes) in [("existing", None), ("existing", Some(2048)), ("new", None), ("new", Some(8192))] {
        simulate(1, async move |hosts: [Host; 3]| {
            let servers = [0, 1, 2].map(|index| hosts[index].serve(&flags(index, 3, "new")));
            hosts[2].put().await;
            hosts[0].put().await;
            let first_down = usize::from(state == "existing");
            servers[first_down..].iter().for_each(Process::kill);
            hosts[2].machine.volume(|volume| volume.remove("/data"));
            let waiting = hosts[2].serve(&flags(2, 3, state));
            assert!(hosts[2].has_key().await.is_err() && waiting.is_running());
            waiting.kill();
            hosts[2].machine.volume(|volume| {
                assert!(volume.files("/data").iter().any(|path| path == DATABASE));
                volume.remove(DATABASE);
                bytes.inspect(|bytes| volume.write(DATABASE, &vec![0; *bytes]));
            });
            (first_down..2).for_each(|index| drop(hosts[index].serve(&flags(index, 3, "new"))));
            hosts[0].put().await;
            if state == "new" {
                let (_, log) = hosts[2].machine.spawn(hosts[2].server(&flags(2, 3, "existing")));
                let refused =
                    timeout(Duration::from_secs(20), Finished::collect(log)).await.expect("m2 exits");
                assert!(refused.text.contains("=existing heals this member"), "{}", refused.text);
            }
            hosts[2].serve(&flags(2, 3, "existing"));
            assert_eq!(hosts[2].has_key().await, Ok(true), "{state}, {bytes:?} bytes");
        });
    }
}

#[test]
fn a_removed_member_does_not_take_its_old_id_from_an_outdated_peer() {
    simulate(1, async |hosts: [Host; 5]| {
        let servers = [0, 1, 2, 3, 4].map(|index| hosts[index].serve(&flags(index, 5, "new")));
        sleep(10 * SECOND).await;
        servers[4].kill();
        sleep(10 * SECOND).await;
        let list = hosts[0].control("member list").await.unwrap();
        let (id, _) = list.lines().find(|line| line.contains(" m1,")).unwrap().split_once(',').unwrap();
        hosts[0].control(&format!("member remove {id}")).await.unwrap();
        hosts[3].put().await;
        // Without a quorum, m3 cannot tell m4 of the removal.
        servers[..3].iter().for_each(Process::kill);
        sleep(10 * SECOND).await;
        hosts[4].serve(&flags(4, 5, "existing"));
        sleep(5 * SECOND).await;

        hosts[1].machine.volume(|volume| volume.remove("/data"));
        let (_, log) = hosts[1].machine.spawn(hosts[1].server(&flags(1, 5, "existing")));
        let log = timeout(Duration::from_secs(30), Finished::collect(log)).await.expect("m1 exits").text;
        assert!(log.contains("error validating peerURLs") && !log.contains("has lost data"), "{log}");
    });
}

#[test]
fn a_member_whose_restore_was_forgotten_gets_the_data() {
    let flags = |index: usize| {
        let member = |index: usize| format!("m{index}=http://192.0.2.{}:2380", index + 1);
        format!("--name=m{index} --data-dir=/new --initial-cluster={}", [0, 1, 2].map(member).join(","))
    };
    simulate(1, async move |hosts: [Host; 3]| {
        let old = hosts[0].serve("");
        hosts[0].put().await;
        hosts[0].control("snapshot save /backup").await.unwrap();
        old.kill();
        let backup = hosts[0].machine.volume(|volume| volume.clone());
        for (index, host) in hosts.iter().enumerate().take(2) {
            host.machine.volume(|volume| volume.copy(&backup, "/backup", "/backup"));
            let url = format!("--initial-advertise-peer-urls=http://{}:2380", host.machine.address());
            host.control(&format!("snapshot restore /backup {} {url}", flags(index))).await.unwrap();
        }
        hosts.iter().enumerate().for_each(|(index, host)| drop(host.serve(&flags(index))));
        for host in &hosts {
            assert_eq!(host.has_key().await, Ok(true));
        }
    });
}

#[test]
fn a_member_outlives_a_full_volume_that_copies_on_write() {
    // With the right amount of space, a flush stores its nodes and then cannot overwrite the database's head.
    for free_blocks in 0..16 {
        simulate(free_blocks, async move |[host]| {
            let server = host.serve("--data-dir=/data");
            host.put().await;
            host.machine.conditions(|conditions| conditions.copies_on_write = true);
            host.machine.volume(|volume| volume.occupied = volume.free() - 4096 * free_blocks);
            sleep(12 * SECOND).await;
            assert!(server.is_running() && host.has_key().await == Ok(true), "{free_blocks} free blocks");

            // The election after a restart needs the log.
            server.kill();
            host.machine.volume(|volume| volume.occupied += volume.free());
            host.serve("--data-dir=/data");
            assert_eq!(host.has_key().await, Ok(true), "{free_blocks} free blocks");
        });
    }
}

#[test]
fn one_failed_read_of_the_database_does_not_restart_the_member() {
    simulate(1, async |[host]| {
        let (server, log) = host.machine.spawn(host.server("--data-dir=/data --scrub-interval=1s"));
        let log = madsim::task::spawn(Finished::collect(log));
        host.put().await;
        sleep(12 * SECOND).await;
        host.machine.conditions(|conditions| conditions.failing = Some((FileOperation::Read, 0)));
        sleep(5 * SECOND).await;
        assert_eq!(host.machine.conditions(|conditions| conditions.failures), 1);
        assert_eq!(host.has_key().await, Ok(true));
        server.kill();
        let log = log.await.unwrap().text;
        assert!(log.contains("trying again") && !log.contains("restarting the member"), "{log}");
    });
}

#[test]
fn a_member_that_can_free_no_space_waits_for_it() {
    simulate(1, async |[host]| {
        let first = host.serve("--data-dir=/data");
        host.put().await;
        host.machine.conditions(|conditions| conditions.copies_on_write = true);
        // No space that the member frees becomes available.
        host.machine.volume(|volume| volume.occupied = volume.capacity);
        assert!(host.control("del other").await.is_err() && first.is_running());
        first.terminate();
        sleep(30 * SECOND).await;
        assert!(!first.is_running());

        let second = host.serve("--data-dir=/data");
        sleep(30 * SECOND).await;
        host.machine.volume(|volume| volume.occupied = 0);
        assert!(host.has_key().await == Ok(true) && second.is_running());
    });
}
