//! Members that start with an empty data directory and their old flags.

use std::collections::BTreeSet;
use std::fs;
use std::sync::mpsc;

use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Member, Ports, programs};

const FLAGS: &[&str] =
    &["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];

fn wipe(member: &mut Member) {
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
}

fn expect_refusal(member: &mut Member, text: &str) {
    assert_eq!(member.process().wait_exit().unwrap().code(), Some(1));
    assert!(member.log().contains(text), "{}", member.log_tail());
}

/// A start beside a running peer depends on timing, so `sim/servers` tests it in simulated time.
#[test]
fn the_first_member_of_a_grown_cluster_never_rejoins_without_its_data() {
    let mut cluster = Side::Cairn.start(1, FLAGS);
    let (url, ports) = (cluster.client_url(0), Ports::free());
    ctl(&url, &format!("member add m1 --peer-urls={}", ports.peer_url()));
    cluster.add_member(ports).start().unwrap();
    ctl(&url, "put key old");
    let [first, second] = &mut cluster.members[..] else { panic!("there are two members") };
    wait_until("the peer has the key", || try_ctl(&second.client_url(), "get key").is_ok());

    // Without a running peer, nothing distinguishes this start from the start of a new cluster.
    second.kill();
    wipe(first);
    first.start().unwrap();
    ctl(&url, "put key new");
    first.restart().unwrap();
    second.spawn().unwrap();
    expect_refusal(first, "has already been bootstrapped");
    second.kill();
    first.spawn().unwrap();
    expect_refusal(first, "--force-new-cluster");

    first.spawn_with(&["--force-new-cluster"]).unwrap();
    first.wait_healthy().unwrap();
    second.spawn().unwrap();
    first.process().wait_for_log("ignoring a peer").unwrap();
    second.process().wait_for_log("does not know member").unwrap();
    assert_eq!(ctl(&url, "get key"), "key\nnew\n");
}

#[test]
fn a_recreated_cluster_serves_until_the_old_members_have_a_leader() {
    let mut cluster = Side::Cairn.start(1, FLAGS);
    let url = cluster.client_url(0);
    for name in ["m1", "m2"] {
        let ports = Ports::free();
        ctl(&url, &format!("member add {name} --peer-urls={}", ports.peer_url()));
        cluster.add_member(ports).start().unwrap();
    }
    cluster.kill_all();
    let [first, second, third] = &mut cluster.members[..] else { panic!("there are three members") };
    wipe(first);
    first.start().unwrap();
    ctl(&url, "put key new");

    third.spawn().unwrap();
    first.process().wait_for_log("ignoring a peer").unwrap();
    first.restart().unwrap();
    first.process().wait_for_log("ignoring a peer").unwrap();
    assert_eq!(ctl(&url, "get key"), "key\nnew\n");

    second.spawn().unwrap();
    expect_refusal(first, "--force-new-cluster");
}

#[test]
fn an_initial_member_stores_no_data_until_it_is_replaced_and_then_joins() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    let url = cluster.client_url(0);
    ctl(&url, "put key value");
    let list = ctl(&url, "member list");
    let id = list.lines().find(|line| line.contains(", m2, ")).unwrap().split(',').next().unwrap();
    let member = &mut cluster.members[2];
    wipe(member);
    member.spawn().unwrap();
    expect_refusal(member, "--initial-cluster-state=existing heals");
    assert!(!member.data_dir.join("member/wal").exists() && !member.data_dir.join("member/snap/db").exists());

    wait_until("the member is removed", || {
        let _ = try_ctl(&url, &format!("member remove {id}"));
        try_ctl(&url, "member list").is_ok_and(|list| !list.contains(id))
    });
    member.spawn().unwrap();
    expect_refusal(member, "was removed");
    assert!(!member.data_dir.join("member/wal").exists() && !member.data_dir.join("member/snap/db").exists());

    ctl(&url, &format!("member add m2 --peer-urls={}", member.peer_url()));
    member.start().unwrap();
    assert_eq!(ctl(&member.client_url(), "get key"), "key\nvalue\n");
}

#[test]
fn each_of_three_members_is_wiped_in_turn_under_load() {
    wipe_each_under_load(3);
}

#[test]
fn each_of_five_members_is_wiped_in_turn_under_load() {
    wipe_each_under_load(5);
}

fn wipe_each_under_load(size: usize) {
    let mut cluster = Side::Cairn.start(size, FLAGS);
    let urls = cluster.client_urls();
    let members = ctl(&urls[0], "member list");
    let mut keys = Vec::new();
    std::thread::scope(|scope| {
        let (sender, acknowledged) = mpsc::channel();
        for (writer, url) in urls.iter().enumerate() {
            let sender = sender.clone();
            // A writer ends when the receiver is dropped, also after a failure of the test.
            scope.spawn(move || {
                (0u64..).try_for_each(|number| {
                    let key = format!("key-{writer}-{number}");
                    sender.send(try_ctl(url, &format!("put {key} value")).ok().map(|_| key))
                })
            });
        }
        for member in &mut cluster.members {
            keys.extend(acknowledged.try_iter().flatten());
            let wanted = keys.len() + 20;
            wait_until("further writes are acknowledged", || {
                keys.extend(acknowledged.try_iter().flatten());
                keys.len() >= wanted
            });
            wipe(member);
            member.existing = true;
            member.start().unwrap();
        }
        keys.extend(acknowledged.try_iter().flatten());
    });
    for url in &urls {
        let stored = eventually("the get succeeds", || try_ctl(url, "get key --prefix --keys-only").ok());
        let stored: BTreeSet<&str> = stored.lines().collect();
        assert_eq!(keys.iter().find(|key| !stored.contains(key.as_str())), None);
        assert_eq!(ctl(url, "member list"), members);
    }
}

#[test]
fn a_waiting_member_leaves_a_volume_intact_that_appears_late() {
    let mut cluster = Side::Cairn.start(2, FLAGS);
    ctl(&cluster.client_url(0), "put key value");
    let member = &mut cluster.members[1];
    member.terminate().unwrap();
    let [volume, hidden] = ["volume", "hidden"].map(|name| member.data_dir.with_extension(name));
    fs::rename(&member.data_dir, &volume).unwrap();
    member.existing = true;
    member.spawn().unwrap().wait_for_log("waits for a quorum of the other voters").unwrap();

    // For the process, these renames act like a mount.
    fs::rename(&member.data_dir, hidden).unwrap();
    fs::rename(volume, &member.data_dir).unwrap();
    expect_refusal(member, "another directory was mounted");
    member.start().unwrap();
    assert!(!member.log().contains("has lost data"));
    assert_eq!(ctl(&member.client_url(), "get key"), "key\nvalue\n");
}

#[test]
fn a_second_host_does_not_take_the_place_of_a_running_member() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    ctl(&cluster.client_url(0), "put key value");
    let (ports, directory) = (Ports::free(), cluster.directory().join("second-host"));
    let member = &cluster.members[2];
    let mut second = programs::command(&member.binary);
    second.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
    second.args(["--initial-cluster-state=existing", "--initial-advertise-peer-urls", &member.peer_url()]);
    second.args(["--listen-peer-urls", &ports.peer_url(), "--listen-client-urls", &ports.client_url()]);
    second.args(["--advertise-client-urls", &ports.client_url()]).arg("--data-dir").arg(directory);
    assert!(programs::run(&mut second).unwrap().text().contains("another process serves its peer URL"));
    cluster.members[2].wait_healthy().unwrap();

    // The peers cannot dial the second host, and it lends them no connection.
    cluster.members[2].terminate().unwrap();
    let member = &cluster.members[2];
    let mut second = Member::new(&member.binary, &cluster.directory().join("second"), &member.name, ports);
    (second.initial_cluster, second.existing) = (member.initial_cluster.clone(), true);
    second.flags = FLAGS.iter().map(ToString::to_string).collect();
    fs::create_dir_all(&second.data_dir).unwrap();
    let url = format!("--initial-advertise-peer-urls={}", member.peer_url());
    second.spawn_with(&[&url]).unwrap().wait_for_log("waits for a quorum of the other voters").unwrap();
    second.kill();
    cluster.members[0].kill();
    cluster.members[2].start().unwrap();
}

#[test]
fn two_volumes_that_are_mounted_late_one_after_the_other_need_no_operator() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    ctl(&cluster.client_url(0), "put key value");
    let wal = cluster.directory().join("wal");
    let member = &mut cluster.members[2];
    member.terminate().unwrap();
    let [data_volume, wal_volume] = ["data-volume", "wal-volume"].map(|name| wal.with_file_name(name));
    fs::rename(member.data_dir.join("member/wal"), &wal_volume).unwrap();
    fs::rename(&member.data_dir, &data_volume).unwrap();
    member.flags.push(format!("--wal-dir={}", wal.display()));
    member.existing = true;
    member.start().unwrap();

    wipe(member);
    fs::rename(data_volume, &member.data_dir).unwrap();
    member.spawn().unwrap();
    expect_refusal(member, "do not belong together");
    fs::remove_dir_all(&wal).unwrap();
    fs::rename(wal_volume, wal).unwrap();
    member.start().unwrap();
    assert_eq!(ctl(&member.client_url(), "get key"), "key\nvalue\n");
}

#[test]
fn a_cluster_that_is_emptied_host_by_host_forms_again() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    ctl(&cluster.client_url(2), "put key old");
    for member in &mut cluster.members[..2] {
        wipe(member);
        member.spawn().unwrap();
        expect_refusal(member, "has already been bootstrapped");
    }
    wipe(&mut cluster.members[2]);
    cluster.start_all().unwrap();
    assert_eq!(ctl(&cluster.client_url(0), "get key"), "");
}
