//! The rolling swap, and what sets the takeover of a whole cluster apart from it.

use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::ctl::{Tool, restore_command, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::http::{self, Request};
use cairn_harness::{Cluster, Member, Process, TIMEOUT, free_port, loopback_url};

use super::load;
use super::site::enable_auth;
use crate::migration::lives::client::Client;
use crate::migration::preflight::assert_refused;
use crate::migration::release::Release;
use crate::migration::revert::revert;
use crate::migration::site::{ROOT, WHOLE_CLUSTER, first_as, old_files, start_as, take_over_all};
use crate::migration::takeover::relative_files;

const TAKEN_OVER: &str = "took over the data directory";
const SWAPPED: &str = "has taken its place beside etcd";

/// Starts three members of etcd, and waits until all have stored the cluster's version and a key.
pub(super) fn start(release: &Release) -> Cluster {
    let flags = ["--bcrypt-cost=4", "--snapshot-count=100", "--strict-reconfig-check=false"];
    let cluster = Cluster::start(&release.server, 3, &flags).unwrap();
    wait_until("the cluster has a version", || {
        let versions = http::get(&format!("{}/version", cluster.client_url(0)));
        versions.is_ok_and(|text| !text.contains("not_decided") && !text.contains("3.0.0"))
    });
    assert_agreement(&cluster);
    cluster
}

pub(super) fn client(member: &Member) -> Client {
    Client::new(member.client_url())
}

pub(super) fn spawn_as<'a>(member: &'a mut Member, binary: &Path) -> &'a mut Process {
    member.binary = binary.into();
    member.spawn().unwrap()
}

/// Writes a key, and compares the hashes of all members.
pub(super) fn assert_agreement(cluster: &Cluster) {
    let put = client(&cluster.members[0]).must(pb::PutRequest { key: "last".into(), ..Default::default() });
    let revision = put.header.unwrap().revision;
    let hash = |member| {
        client(member).must(pb::RangeRequest { key: "last".into(), ..Default::default() });
        client(member).must(pb::HashKvRequest { revision }).hash
    };
    let hashes: Vec<u32> = cluster.members.iter().map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

fn disable_auth(cluster: &Cluster) {
    let disable = format!("auth disable --user {ROOT}");
    wait_until("authentication is off", || try_ctl(&cluster.client_url(0), &disable).is_ok());
}

fn status(url: &str) -> Option<u16> {
    http::send(&Request::new("GET", url)).ok().map(|response| response.status)
}

fn has_finished(member: &Member) -> bool {
    status(&format!("{}/raft/probing", member.peer_url())) == Some(404)
}

fn undo(member: &Member) -> Result<String, String> {
    run(Tool::Cairnctl.command("takeover undo --yes --whole-cluster --data-dir").arg(&member.data_dir))
        .into_result()
}

#[test]
fn members_are_swapped_back_and_forth_between_random_requests() {
    for release in Release::all_and_current() {
        let (mut cluster, mut rng) = (start(&release), Rng::new(5));
        let (cairn, login) = (Side::Cairn.binary(), cluster.directory().join("login"));
        std::fs::write(&login, ROOT).unwrap();
        let login = format!("--shadow-login-file={}", login.display());
        let flags = [login.as_str()];
        for binary in [&cairn, &release.server, &cairn] {
            for index in 0..3 {
                load::run(&cluster.client_urls(), &release, &mut rng, 100, &mut load::Outcomes::default());
                if !release.has_strict_permissions() {
                    disable_auth(&cluster);
                }
                assert_agreement(&cluster);
                let member = &mut cluster.members[index];
                if *binary == cairn {
                    member.terminate().unwrap();
                } else {
                    member.kill();
                    revert(&member.data_dir, &[]).unwrap();
                }
                member.binary.clone_from(binary);
                member.spawn_with(if *binary == cairn { &flags } else { &[] }).unwrap();
                member.wait_healthy().unwrap();
            }
        }
        assert!(!cluster.members.iter().any(has_finished), "only the operator finishes a rolling swap");
        // The random requests may have added a learner, which would never confirm.
        let first = client(&cluster.members[0]);
        for learner in first.must(pb::MemberListRequest::default()).members.iter().filter(|it| it.is_learner)
        {
            first.must(pb::MemberRemoveRequest { id: learner.id });
        }
        let finish = format!("convert finish --user {ROOT}");
        wait_until("the conversion is finished", || try_ctl(&cluster.client_url(0), &finish).is_ok());
        assert_agreement(&cluster);
        cluster.kill_all();
        for member in &cluster.members {
            assert!(undo(member).unwrap_err().contains("no files that a takeover kept"));
        }
    }
}

/// etcd counts a peer as inactive after the failure of any stream, also of one that the peer's predecessor has opened.
#[test]
fn a_swapped_member_replaces_both_streams_of_its_predecessor() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    cluster.members[1].spawn_with(&["--logger=zap"]).unwrap();
    spawn_as(&mut cluster.members[0], &Side::Cairn.binary());
    for kind in ["stream Message", "stream MsgApp v2"] {
        let line = format!(
            r#"established TCP streaming connection with remote peer","stream-writer-type":"{kind}""#
        );
        cluster.members[1].process().wait_for_log(&line).unwrap();
    }
}

#[test]
fn a_member_that_was_swapped_beside_silent_peers_works_with_etcd() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    cluster.members[0].flags.push("--shadow-check-interval=100ms".to_owned());
    spawn_as(&mut cluster.members[0], &Side::Cairn.binary()).wait_for_log(SWAPPED).unwrap();
    assert!(cluster.data_dir(0).join("member.outdated").exists());
    spawn_as(&mut cluster.members[1], &Side::Cairn.binary());
    cluster.members[1].wait_healthy().unwrap();
    cluster.members[2].start().unwrap();
    assert_agreement(&cluster);
    // The member is verified, so it deletes etcd's files.
    wait_until("the outdated files are gone", || !cluster.data_dir(0).join("member.outdated").exists());
}

#[test]
fn members_that_never_meet_etcd_keep_the_way_back() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    start_as(&mut cluster, Side::Cairn);
    assert_agreement(&cluster);
    for member in &mut cluster.members {
        member.process().wait_for_log(SWAPPED).unwrap();
        member.kill();
        assert!(undo(member).unwrap_err().contains("use cairnctl revert"));
        revert(&member.data_dir, &[]).unwrap();
        spawn_as(member, &Side::Etcd.binary());
        member.wait_healthy().unwrap();
    }
    assert_agreement(&cluster);
}

/// The roll call of a finish consists of entries that read an alarm, for which etcd 3.4 stores no index.
#[test]
fn a_member_that_has_gone_back_after_a_failed_finish_is_swapped_again() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    start_as(&mut cluster, Side::Cairn);
    assert_agreement(&cluster);
    cluster.members[2].terminate().unwrap();
    wait_until("the finish fails for the stopped member", || {
        try_ctl(&cluster.client_url(0), "convert finish").unwrap_err().contains("no confirmation has come")
    });
    let member = &mut cluster.members[2];
    revert(&member.data_dir, &[]).unwrap();
    spawn_as(member, &Side::Etcd.binary());
    member.wait_healthy().unwrap();
    member.terminate().unwrap();
    spawn_as(member, &Side::Cairn.binary()).wait_for_log(SWAPPED).unwrap();
    assert_agreement(&cluster);
}

#[test]
fn the_takeover_of_a_whole_cluster_needs_no_finish_and_can_be_undone() {
    let mut cluster = start(&Release::installed());
    // The remains of an earlier trial make no difference.
    let tried = &mut cluster.members[0];
    tried.terminate().unwrap();
    spawn_as(tried, &Side::Cairn.binary()).wait_for_log(SWAPPED).unwrap();
    tried.kill();
    revert(&tried.data_dir, &[]).unwrap();
    spawn_as(tried, &Side::Etcd.binary());
    assert_agreement(&cluster);
    cluster.members[0].terminate().unwrap();
    cluster.kill_all();
    take_over_all(&mut cluster);
    assert!(cluster.members.iter().all(has_finished));
    assert_agreement(&cluster);
    cluster.kill_all();
    cluster.members.iter().for_each(|member| drop(undo(member).unwrap()));
    start_as(&mut cluster, Side::Etcd);
    assert_agreement(&cluster);
}

#[test]
fn a_directory_that_etcd_has_only_restored_needs_the_flag() {
    for release in Release::all_and_current() {
        let mut cluster = start(&release);
        let snapshot = cluster.directory().join("snapshot.db");
        try_ctl(&cluster.client_url(0), &format!("snapshot save {}", snapshot.display())).unwrap();
        cluster.kill_all();
        for member in &mut cluster.members {
            std::fs::remove_dir_all(&member.data_dir).unwrap();
            run(&mut restore_command(&release.restore_tool, &snapshot, member)).into_result().unwrap();
        }
        assert_refused(&cluster, &[], WHOLE_CLUSTER);
        take_over_all(&mut cluster);
        assert_agreement(&cluster);
    }
}

#[test]
fn members_with_and_without_a_transition_exchange_no_entry() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    let mut stray = cluster.members.pop().unwrap();
    spawn_as(&mut stray, &Side::Cairn.binary()).wait_for_log(TAKEN_OVER).unwrap();
    stray.kill();
    take_over_all(&mut cluster);
    cluster.members[0].kill();
    stray.spawn().unwrap().wait_for_log("now serving").unwrap();
    // This check dials before the node runs.
    cluster.members[0].spawn_with(&["--feature-gates=InitialCorruptCheck=true"]).unwrap();
    cluster.members[0].process().wait_for_log("taken over with a transition, and the other without").unwrap();

    stray.kill();
    revert(&stray.data_dir, &[]).unwrap();
    stray.start().unwrap();
    assert!(has_finished(&stray));
    cluster.members.push(stray);
    assert_agreement(&cluster);
}

#[test]
fn etcd_starts_again_after_a_refused_swap() {
    let release = Release::installed();
    let mut cluster = start(&release);
    let member_id = client(&cluster.members[0]).must(pb::StatusRequest {}).header.unwrap().member_id;
    let set_alarm = |cluster: &Cluster, action: pb::alarm_request::AlarmAction| {
        let alarm = pb::AlarmType::Nospace.into();
        client(&cluster.members[0]).must(pb::AlarmRequest { action: action.into(), member_id, alarm });
    };
    let refuse = |cluster: &mut Cluster, check: &dyn Fn(&Cluster)| {
        cluster.members[0].terminate().unwrap();
        let before = relative_files(&cluster.data_dir(0));
        check(cluster);
        assert!(relative_files(&cluster.data_dir(0)) == before, "a file has changed");
        cluster.members[0].spawn().unwrap();
    };
    refuse(&mut cluster, &|cluster| {
        let mut member = first_as(cluster, Side::Cairn);
        member.spawn_with(&["--quota-backend-bytes=1000"]).unwrap().wait_exit().unwrap();
        assert!(member.log().contains("would raise NOSPACE"), "{}", member.log());
    });
    if !release.has_strict_permissions() {
        enable_auth(&cluster.client_url(0));
        refuse(&mut cluster, &|cluster| assert_refused(cluster, &[], "checks fewer permissions"));
        disable_auth(&cluster);
    }
    // The alarm also matters when no peer runs etcd.
    for index in 1..3 {
        assert_agreement(&cluster);
        cluster.members[index].terminate().unwrap();
        spawn_as(&mut cluster.members[index], &Side::Cairn.binary());
    }
    assert_agreement(&cluster);
    set_alarm(&cluster, pb::alarm_request::AlarmAction::Activate);
    refuse(&mut cluster, &|cluster| assert_refused(cluster, &[], "an alarm is active"));
    set_alarm(&cluster, pb::alarm_request::AlarmAction::Deactivate);
    assert_agreement(&cluster);
}

#[test]
fn the_initial_corruption_check_precedes_a_swap() {
    const VALUE: &[u8] = b"a value that rots";
    let mut cluster = start(&Release::installed());
    client(&cluster.members[0]).must(pb::PutRequest {
        key: "key".into(),
        value: VALUE.into(),
        ..Default::default()
    });
    assert_agreement(&cluster);
    cluster.members[0].terminate().unwrap();
    cluster.members[0].flags.push("--feature-gates=InitialCorruptCheck=true".to_owned());
    let path = cluster.data_dir(0).join("member/snap/db");
    let intact = std::fs::read(&path).unwrap();
    let mut damaged = intact.clone();
    for (at, _) in intact.windows(VALUE.len()).enumerate().filter(|(_, bytes)| *bytes == VALUE) {
        damaged[at] ^= 1;
    }
    std::fs::write(&path, damaged).unwrap();
    assert_refused(&cluster, &[], "found data inconsistency with peers");
    std::fs::write(&path, intact).unwrap();
    spawn_as(&mut cluster.members[0], &Side::Cairn.binary());
    assert_agreement(&cluster);
}

#[test]
fn liveness_probes_pass_during_a_long_import() {
    let mut cluster = start(&Release::installed());
    cluster.kill_all();
    // This peer claims to run etcd and then falls silent, which makes the start wait for several seconds.
    let peer = TcpListener::bind(cluster.members[1].peer_url().trim_start_matches("http://")).unwrap();
    std::thread::spawn(move || answer_only_probes(&peer));
    let socket = cluster.directory().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let metrics = loopback_url(free_port());
    let mut command = first_as(&cluster, Side::Cairn).command();
    command.env("NOTIFY_SOCKET", socket).args(["--listen-metrics-urls", &metrics]);
    let mut process = Process::spawn(&mut command, &cluster.directory().join("swap.log")).unwrap();

    let mut message = [0; 100];
    manager.recv(&mut message).unwrap();
    assert!(message.starts_with(b"EXTEND_TIMEOUT_USEC="));
    for url in [metrics, cluster.client_url(0)] {
        let paths = ["/livez", "/health?exclude=NOSPACE&serializable=true", "/readyz", "/health"];
        assert_eq!(paths.map(|path| status(&format!("{url}{path}"))), [200, 200, 503, 503].map(Some));
    }
    assert!(old_files(&cluster).is_none() && !process.log().contains(TAKEN_OVER));
    process.wait_for_log("now serving").unwrap();
}

/// Responds to `/raft/probing`, and leaves all other requests waiting.
fn answer_only_probes(listener: &TcpListener) {
    use std::io::{BufRead as _, BufReader, Write as _};

    let mut open = Vec::new();
    for mut stream in listener.incoming().flatten() {
        let request = BufReader::new(&stream).lines().next();
        if matches!(request, Some(Ok(line)) if line.contains("/raft/probing")) {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
        }
        open.push(stream);
    }
}
