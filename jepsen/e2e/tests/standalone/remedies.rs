//! Causes each refusal of a start with real processes, and follows its remedy word for word. Each test ends with a healthy
//! cluster that has all data.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_core::start::Refusal;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::records;
use cairn_datadir::shadow::Marker;
use cairn_e2e::ctl::{Tool, ctl, output, restore_command, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Member, Ports, programs};

const FLAGS: &[&str] =
    &["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];
const FORCE: &[&str] = &["--force-new-cluster"];

/// A new refusal needs a test in this file before it compiles.
const _: fn(Refusal) -> fn() = |refusal| match refusal {
    Refusal::Wiped => two_wiped_members_stay_refused_while_the_survivor_is_recovered,
    Refusal::Removed | Refusal::NoPeer | Refusal::OtherUrls => a_removed_member_joins_with_the_printed_flags,
    Refusal::SecondCluster => a_wiped_founder_stays_refused_after_its_removal,
    Refusal::OtherCluster => a_founder_in_a_pod_stops_for_a_stored_refusal,
    Refusal::RestoredAlone | Refusal::UnfinishedRestore | Refusal::NoCluster => {
        members_are_restored_one_by_one
    }
    Refusal::MissingLog | Refusal::NewerFormat | Refusal::ForcedWithoutDatabase | Refusal::InTransition => {
        a_member_with_unusable_files_is_mounted_again_or_replaced
    }
    Refusal::RolledBack | Refusal::MismatchedFiles => a_rolled_back_founder_stops_although_it_leads,
    Refusal::Remains => a_waiting_member_keeps_a_database_that_may_hold_data,
};

#[test]
fn two_wiped_members_stay_refused_while_the_survivor_is_recovered() {
    let mut cluster = with_data(3);
    let snapshot = save_snapshot(&cluster);
    let [first, second, survivor] = &mut cluster.members[..] else { panic!("there are three members") };
    for wiped in [&mut *first, &mut *second] {
        wipe(wiped);
    }
    for wiped in [&mut *first, &mut *second] {
        expect_refusal(wiped, &[], Refusal::Wiped);
    }
    survivor.kill();
    for wiped in [&mut *first, &mut *second] {
        expect_waiting(wiped, &[]);
    }
    first.kill();
    expect_waiting(first, &["--initial-cluster-token=other", "--force-new-cluster"]);
    // Both stops leave a directory into which `recover` can write.
    first.kill();
    second.terminate().unwrap();
    assert!(recover(std::slice::from_ref(&first.data_dir)).contains("Leave this directory out"));

    let old = move_aside(&survivor.data_dir);
    for member in &mut cluster.members {
        let mut command = Tool::Cairnctl.command("recover --initial-cluster-token=recovered");
        command.arg(&old).arg("--data-dir").arg(&member.data_dir);
        command.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
        output(command.args(["--initial-advertise-peer-urls", &member.peer_url()]));
    }
    cluster.start_all().unwrap();
    expect_health(&mut cluster);

    // The last sentence of the remedy: an emptied cluster starts anew, and so does a restored one.
    cluster.members.iter_mut().for_each(wipe);
    cluster.members.iter().for_each(|member| restore(&snapshot, member));
    cluster.start_all().unwrap();
    expect_health(&mut cluster);
}

#[test]
fn a_wiped_quorum_and_the_survivor_keep_their_data_and_report_each_other() {
    let mut cluster = with_data(3);
    cluster.kill_all();
    let [first, second, survivor] = &mut cluster.members[..] else { panic!("there are three members") };
    for wiped in [&mut *first, &mut *second] {
        wipe(wiped);
        wiped.flags.extend(["--snapshot-count=5".to_owned(), "--snapshot-catchup-entries=5".to_owned()]);
        wiped.spawn_with(&["--initial-cluster-allow-missing"]).unwrap();
    }
    first.wait_healthy().unwrap();
    for number in 0..30 {
        wait_until("the put succeeds", || {
            try_ctl(&first.client_url(), &format!("put new{number} v")).is_ok()
        });
    }
    survivor.spawn().unwrap();
    for member in &mut cluster.members {
        member.process().wait_for_log("belongs to another history").unwrap();
    }
    for url in cluster.client_urls() {
        assert!(ctl(&url, "endpoint status --write-out=json").contains("another history"));
    }
    wait_until("the empty side stops its writes", || {
        try_ctl(&cluster.client_url(0), "put later write").is_err_and(|error| error.contains("corrupt"))
    });
    let replace = format!("member replace {} new --peer-urls=http://127.0.0.1:1", cluster.members[2].name);
    assert!(try_ctl(&cluster.client_url(0), &replace).unwrap_err().contains("the only good copy"));

    cluster.kill_all();
    let mut recover = Tool::Cairnctl.command("recover --initial-cluster-token=recovered --data-dir");
    recover
        .arg(cluster.directory().join("recovered"))
        .args(cluster.members.iter().map(|member| &member.data_dir));
    assert!(programs::run(&mut recover).unwrap().text().contains("different histories"));

    cluster.members[2].spawn_with(FORCE).unwrap();
    cluster.members[2].wait_healthy().unwrap();
    assert_eq!(ctl(&cluster.client_url(2), "get --prefix \"\""), "key\nvalue\n");
}

#[test]
fn a_leftover_member_does_not_stop_a_restored_member_that_it_knows_as_removed() {
    let mut cluster = with_data(3);
    replace(&mut cluster, 0);
    settle(&mut cluster);
    let snapshot = save_snapshot(&cluster);
    cluster.kill_all();
    for member in &mut cluster.members[..2] {
        wipe(member);
        restore(&snapshot, member);
        member.spawn().unwrap();
    }
    cluster.members[0].wait_healthy().unwrap();
    cluster.members[1].wait_healthy().unwrap();
    cluster.members[2].spawn().unwrap();
    cluster.members[0].process().wait_for_log("has another history of this cluster").unwrap();
    wait_until("the put succeeds", || try_ctl(&cluster.client_url(0), "put later write").is_ok());
    assert!(!cluster.members[0].log().contains("must be removed"));
}

#[test]
fn a_wiped_founder_stops_for_its_restored_cluster_but_not_with_another_token() {
    let mut cluster = with_data(1);
    grow(&mut cluster);
    let snapshot = save_snapshot(&cluster);
    cluster.kill_all();
    let all = cluster.members[2].initial_cluster.clone();
    for member in &mut cluster.members {
        wipe(member);
        let own = std::mem::replace(&mut member.initial_cluster, all.clone());
        output(
            restore_command(Tool::Cairnctl.binary(), &snapshot, member)
                .arg("--initial-cluster-token=restored"),
        );
        member.initial_cluster = own;
    }
    cluster.start_all().unwrap();
    let founder_dir = cluster.members[0].data_dir.clone();
    let has_logged_flags =
        |path: PathBuf| fs::read(path).unwrap().windows(14).any(|text| text == b"identity flags");
    wait_until("the founder's flags are recorded", || {
        fs::read_dir(founder_dir.join("member/wal"))
            .unwrap()
            .any(|entry| has_logged_flags(entry.unwrap().path()))
    });
    settle(&mut cluster);

    let founder = &mut cluster.members[0];
    wipe(founder);
    expect_refusal(founder, &[], Refusal::Wiped);
    wipe(founder);
    founder
        .spawn_with(&["--initial-cluster-token=unrelated"])
        .unwrap()
        .wait_for_log("cluster ID mismatch")
        .unwrap();
    founder.wait_healthy().unwrap();

    wipe(founder);
    (founder.initial_cluster, founder.existing) = (all, true);
    founder.start().unwrap();
    expect_health(&mut cluster);
}

#[test]
fn a_wiped_founder_stays_refused_after_its_removal() {
    let mut cluster = with_data(1);
    grow(&mut cluster);
    // The founder serves a client before its peers return.
    cluster.kill_all();
    wipe(&mut cluster.members[0]);
    cluster.members[0].start().unwrap();
    ctl(&cluster.client_url(0), "put lost write");
    cluster.members[1].spawn().unwrap();
    cluster.members[2].start().unwrap();
    expect_exit(&mut cluster.members[0], Refusal::SecondCluster);
    remove(&cluster, 0);
    expect_refusal(&mut cluster.members[0], &[], Refusal::SecondCluster);
    wipe(&mut cluster.members[0]);
    add_and_start(&mut cluster, 0);
    expect_health(&mut cluster);
}

#[test]
fn a_rolled_back_member_waits_until_its_volume_or_a_quorum_is_back() {
    for gets_volume in [false, true] {
        // Only a leader that has counted on the member can expose it, so that leader must outlast the member's restart.
        let mut cluster = Side::Cairn.start(3, &["--election-timeout=3000"]);
        let leader = cluster.leader().unwrap();
        let [victim, third] = [1, 2].map(|offset| (leader + offset) % 3);
        cluster.members[victim].terminate().unwrap();
        let image = copy(&cluster.members[victim].data_dir, "image");
        cluster.members[victim].start().unwrap();
        cluster.members[third].kill();
        ctl(&cluster.client_url(leader), "put key value");
        let member = &mut cluster.members[victim];
        member.kill();
        let current = move_aside(&member.data_dir);
        fs::rename(image, &member.data_dir).unwrap();
        member.spawn().unwrap().wait_for_log(Refusal::RolledBack.symptom()).unwrap();
        member.terminate().unwrap();

        cluster.kill_all();
        let member = &mut cluster.members[victim];
        expect_waiting(member, FLAGS);
        member.kill();
        assert!(recover(&[export(member, "db")]).contains("before it was rolled back"));
        if gets_volume {
            // This copy leaves the record in place.
            output(programs::command("cp").arg("-a").arg(current.join(".")).arg(&member.data_dir));
            cluster.members.remove(leader);
        }
        cluster.start_all().unwrap();
        expect_health(&mut cluster);
    }
}

#[test]
fn recover_refuses_the_exports_of_two_branches_that_have_the_same_terms() {
    let mut cluster = with_data(1);
    let member = &mut cluster.members[0];
    member.terminate().unwrap();
    let image = copy(&member.data_dir, "image");
    let exports = ["first", "second"].map(|branch| {
        member.start().unwrap();
        ctl(&member.client_url(), &format!("put {branch} write"));
        member.terminate().unwrap();
        let file = export(member, branch);
        wipe(member);
        output(programs::command("cp").arg("-a").args([&image, &member.data_dir]));
        file
    });
    assert!(recover(&exports).contains("different histories"));
}

#[test]
fn a_rolled_back_founder_stops_although_it_leads() {
    let mut cluster = with_data(1);
    let snapshot = save_snapshot(&cluster);
    let founder = &mut cluster.members[0];
    // A restored member has no other sign of having been alone.
    wipe(founder);
    restore(&snapshot, founder);
    founder.start().unwrap();
    founder.terminate().unwrap();
    let image = copy(&founder.data_dir, "image");
    founder.start().unwrap();
    grow(&mut cluster);

    // The old database does not know the second member.
    let second = &mut cluster.members[1];
    second.terminate().unwrap();
    let database = second.data_dir.join("member/snap/db");
    let own = move_aside(&database);
    fs::copy(image.join("member/snap/db"), &database).unwrap();
    expect_refusal(second, &[], Refusal::MismatchedFiles);
    fs::rename(own, database).unwrap();
    second.start().unwrap();

    wipe(&mut cluster.members[0]);
    fs::rename(image, &cluster.members[0].data_dir).unwrap();
    expect_refusal(&mut cluster.members[0], &[], Refusal::RolledBack);
    replace(&mut cluster, 0);
    expect_health(&mut cluster);
}

#[test]
fn a_waiting_member_keeps_a_database_that_may_hold_data() {
    let mut cluster = with_data(3);
    let [_, peer, member] = &mut cluster.members[..] else { panic!("there are three members") };
    peer.kill();
    member.terminate().unwrap();
    let database = data_dir(member).backend();
    let intact = fs::read(&database).unwrap();
    let mut damaged = intact.clone();
    damaged[..8192].fill(0);
    wipe(member);
    member.existing = true;
    expect_waiting(member, &[]);
    member.kill();
    for (bytes, refusal) in [(intact, Refusal::MismatchedFiles), (damaged, Refusal::Remains)] {
        fs::write(&database, &bytes).unwrap();
        expect_refusal(member, &[], refusal);
        assert!(fs::read(&database).unwrap()[8192..] == bytes[8192..], "{refusal:?} changes the data");
    }

    move_aside(&member.data_dir);
    peer.start().unwrap();
    member.start().unwrap();
    expect_health(&mut cluster);
}

#[test]
fn a_removed_member_joins_with_the_printed_flags() {
    let mut cluster = with_data(3);
    wipe(&mut cluster.members[2]);
    remove(&cluster, 2);
    let member = &mut cluster.members[2];
    expect_refusal(member, &[], Refusal::Removed);
    member.existing = true;
    expect_refusal(member, &[], Refusal::OtherUrls);

    cluster.kill_all();
    let member = &mut cluster.members[2];
    expect_refusal(member, &[], Refusal::NoPeer);
    member.existing = false;
    expect_waiting(member, &[]);
    cluster.members[0].spawn().unwrap();
    cluster.members[1].start().unwrap();
    expect_exit(&mut cluster.members[2], Refusal::Removed);
    // This remedy needs no empty directory.
    add_and_start(&mut cluster, 2);
    expect_health(&mut cluster);
}

#[test]
fn a_restore_that_omits_the_wal_directory_is_refused() {
    let mut cluster = with_data(1);
    let snapshot = save_snapshot(&cluster);
    let wal = cluster.directory().join("wal");
    let member = &mut cluster.members[0];
    member.terminate().unwrap();
    fs::rename(data_dir(member).wal(), &wal).unwrap();
    member.flags.push(format!("--wal-dir={}", wal.display()));
    // The second time, the old log begins exactly where the restored database ends.
    for _ in 0..2 {
        wipe(member);
        restore(&snapshot, member);
        expect_refusal(member, &[], Refusal::MismatchedFiles);
        wipe(member);
        fs::remove_dir_all(&wal).unwrap();
        output(restore_command(Tool::Cairnctl.binary(), &snapshot, member).arg("--wal-dir").arg(&wal));
        member.start().unwrap();
        assert_eq!(ctl(&member.client_url(), "del key"), "1\n");
    }
}

#[test]
fn members_are_restored_one_by_one() {
    let mut cluster = with_data(3);
    let snapshot = save_snapshot(&cluster);
    let [first, second, third] = &mut cluster.members[..] else { panic!("there are three members") };
    first.kill();
    Marker::Following.write(&data_dir(first)).unwrap();
    expect_refusal(first, FORCE, Refusal::InTransition);
    wipe(first);
    restore(&snapshot, first);
    let database = data_dir(first).backend();
    fs::rename(&database, database.with_extension("restoring")).unwrap();
    expect_refusal(first, &[], Refusal::UnfinishedRestore);
    restore(&snapshot, first);
    expect_refusal(first, &[], Refusal::RestoredAlone);

    wipe(second);
    wipe(third);
    first.spawn().unwrap().wait_for_log("now serving peer").unwrap();
    second.existing = true;
    expect_refusal(second, &[], Refusal::NoCluster);
    for member in [second, third] {
        restore(&snapshot, member);
        member.spawn().unwrap();
    }
    expect_health(&mut cluster);
}

#[test]
fn a_member_with_unusable_files_is_mounted_again_or_replaced() {
    let mut cluster = with_data(3);
    let member = &mut cluster.members[2];
    member.terminate().unwrap();
    let dir = data_dir(member);
    let wal = move_aside(dir.wal());
    expect_refusal(member, &[], Refusal::MissingLog);
    let database = move_aside(&dir.backend());
    fs::copy(wal.join("log.end"), dir.wal().join("log.end")).unwrap();
    expect_refusal(member, &[], Refusal::MissingLog);
    fs::remove_dir_all(dir.wal()).unwrap();
    fs::rename(wal, dir.wal()).unwrap();
    expect_refusal(member, FORCE, Refusal::ForcedWithoutDatabase);

    // This release stands in for the later one, by reading its own format again.
    let mut newer = fs::read(&database).unwrap();
    newer[8] = 99;
    let checksum = crc32fast::hash(&newer[..508]);
    newer[508..512].copy_from_slice(&checksum.to_le_bytes());
    fs::write(dir.backend(), newer).unwrap();
    expect_refusal(member, &[], Refusal::NewerFormat);
    fs::rename(database, dir.backend()).unwrap();
    member.start().unwrap();
    expect_health(&mut cluster);

    let member = &mut cluster.members[2];
    member.kill();
    Marker::Following.write(&dir).unwrap();
    fs::remove_file(dir.backend()).unwrap();
    expect_refusal(member, &[], Refusal::InTransition);
    replace(&mut cluster, 2);
    expect_health(&mut cluster);
}

/// The test takes the parts of `pod sync` and of `pod start`, which `jepsen/acceptance` runs in Kubernetes.
#[test]
fn a_founder_in_a_pod_stops_for_a_stored_refusal() {
    let mut cluster = with_data(1);
    let member = &mut cluster.members[0];
    member.wrapper = vec!["env".to_owned(), "KUBERNETES_SERVICE_HOST=127.0.0.1".to_owned()];
    member.restart().unwrap();
    let dir = data_dir(member);
    let ids = cairn_datadir::verify::read_owner(&dir).unwrap();
    records::store_refusal(&dir, ids, &Refusal::OtherCluster.because("the volume belongs to cluster 1"))
        .unwrap();
    expect_exit(member, Refusal::OtherCluster);
    expect_refusal(member, &[], Refusal::OtherCluster);
    records::clear_refusal(&dir).unwrap();
    member.start().unwrap();
    expect_health(&mut cluster);
}

/// Starts a cluster in which each member has the key, and knows that all others have run.
fn with_data(size: usize) -> Cluster {
    let mut cluster = Side::Cairn.start(size, FLAGS);
    wait_until("the put succeeds", || try_ctl(&cluster.client_url(0), "put key value").is_ok());
    settle(&mut cluster);
    cluster
}

/// Waits until all members have stored the commit of everything so far, which takes a later entry.
fn settle(cluster: &mut Cluster) {
    expect_health(cluster);
    wait_until("the deletion succeeds", || try_ctl(&cluster.client_url(0), "del nothing").is_ok());
    expect_health(cluster);
}

fn grow(cluster: &mut Cluster) {
    for _ in 0..2 {
        cluster.add_member(Ports::free());
        add_and_start(cluster, cluster.members.len() - 1);
    }
    settle(cluster);
}

fn expect_health(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.wait_healthy().unwrap();
        assert_eq!(
            eventually("the get succeeds", || try_ctl(&member.client_url(), "get key").ok()),
            "key\nvalue\n"
        );
    }
}

fn expect_refusal(member: &mut Member, flags: &[&str], refusal: Refusal) {
    member.spawn_with(flags).unwrap();
    expect_exit(member, refusal);
}

fn expect_waiting(member: &mut Member, flags: &[&str]) {
    member.spawn_with(flags).unwrap().wait_for_log("waits for a quorum of the other voters").unwrap();
}

fn expect_exit(member: &mut Member, refusal: Refusal) {
    assert_eq!(member.process().wait_exit().unwrap().code(), Some(1), "{}", member.log_tail());
    let log = member.log().replace("\\\"", "\"");
    assert!(
        log.contains(refusal.symptom()) && log.contains(refusal.remedy()),
        "{refusal:?}: {}",
        member.log_tail()
    );
}

fn replace(cluster: &mut Cluster, index: usize) {
    cluster.members[index].kill();
    remove(cluster, index);
    wipe(&mut cluster.members[index]);
    add_and_start(cluster, index);
}

fn remove(cluster: &Cluster, index: usize) {
    let url = other_url(cluster, index);
    let peer_url = format!(" {},", cluster.members[index].peer_url());
    wait_until("the member is removed", || {
        let Ok(list) = try_ctl(&url, "member list") else { return false };
        let Some(line) = list.lines().find(|line| line.contains(&peer_url)) else { return true };
        let _ = try_ctl(&url, &format!("member remove {}", line.split(',').next().unwrap()));
        false
    });
}

/// Adds a member, and starts it with the flags that the command prints.
fn add_and_start(cluster: &mut Cluster, index: usize) {
    let url = other_url(cluster, index);
    let member = &mut cluster.members[index];
    let add = format!("member add {} --peer-urls={}", member.name, member.peer_url());
    let printed = eventually("the member is added", || try_ctl(&url, &add).ok());
    let value =
        |name: &str| printed.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim_matches('"');
    value("ETCD_INITIAL_CLUSTER=").clone_into(&mut member.initial_cluster);
    member.existing = value("ETCD_INITIAL_CLUSTER_STATE=") == "existing";
    member.start().unwrap();
}

fn other_url(cluster: &Cluster, index: usize) -> String {
    cluster.client_url(usize::from(index == 0))
}

fn save_snapshot(cluster: &Cluster) -> PathBuf {
    let path = cluster.directory().join("snapshot.db");
    ctl(&cluster.client_url(0), &format!("snapshot save {}", path.display()));
    path
}

fn export(member: &Member, extension: &str) -> PathBuf {
    let file = member.data_dir.with_extension(extension);
    output(Tool::Cairnctl.command("snapshot export --data-dir").args([&member.data_dir, &file]));
    file
}

/// Returns all that `recover` prints.
fn recover(sources: &[PathBuf]) -> String {
    let mut command = Tool::Cairnctl.command("recover --initial-cluster-token=recovered --data-dir");
    programs::run(command.arg(sources[0].with_extension("recovered")).args(sources)).unwrap().text()
}

fn restore(snapshot: &Path, member: &Member) {
    output(&mut restore_command(Tool::Cairnctl.binary(), snapshot, member));
}

fn wipe(member: &mut Member) {
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
}

fn data_dir(member: &Member) -> DataDir {
    DataDir::new(member.data_dir.to_str().unwrap(), None)
}

fn copy(directory: &Path, extension: &str) -> PathBuf {
    let copy = directory.with_extension(extension);
    output(programs::command("cp").arg("-a").args([directory, &copy]));
    copy
}

fn move_aside(path: &Path) -> PathBuf {
    let aside = path.with_extension("aside");
    fs::rename(path, &aside).unwrap();
    aside
}
