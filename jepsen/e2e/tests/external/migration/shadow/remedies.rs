//! Follows the advice that the members and the tools give during a conversion.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::start::Refusal;
use cairn_e2e::ctl::{Tool, output, restore_command, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Process, Signal};

use super::swap::{assert_agreement, client, spawn_as, start};
use crate::migration::release::Release;
use crate::migration::revert::revert;

/// Starts three members of etcd, and swaps the first `count`.
fn start_swapped(release: &Release, count: usize) -> Cluster {
    let mut cluster = start(release);
    for member in &mut cluster.members[..count] {
        member.terminate().unwrap();
        spawn_as(member, &Side::Cairn.binary());
        member.wait_healthy().unwrap();
    }
    assert_agreement(&cluster);
    cluster
}

#[test]
fn a_member_that_has_lost_its_volume_is_replaced() {
    for (swapped, is_existing) in [(1, false), (3, true)] {
        let mut cluster = start_swapped(&Release::installed(), swapped);
        let (url, log) = (cluster.client_url(1), cluster.directory().join("replace.log"));
        let lost = &mut cluster.members[0];
        lost.kill();
        std::fs::remove_dir_all(&lost.data_dir).unwrap();
        lost.existing = is_existing;
        lost.spawn().unwrap().wait_exit().unwrap();
        assert!(lost.log().replace('\\', "").contains(Refusal::InTransition.remedy()), "{}", lost.log());

        std::fs::remove_dir_all(&lost.data_dir).unwrap();
        let line = format!("member replace {0} {0} --peer-urls {1}", lost.name, lost.peer_url());
        let mut command = Process::spawn(&mut Tool::Cairnctl.command_at(&url, &line), &log).unwrap();
        command.wait_for_log("ETCD_INITIAL_CLUSTER_STATE").unwrap();
        lost.existing = true;
        lost.spawn().unwrap();
        assert!(command.wait_exit().unwrap().success(), "{}", command.log());
        assert_agreement(&cluster);
    }
}

#[test]
fn the_survivor_of_a_lost_quorum_is_reverted_and_forced() {
    let mut cluster = start_swapped(&Release::installed(), 3);
    client(&cluster.members[0]).must(pb::PutRequest { key: "later".into(), ..Default::default() });
    cluster.terminate_all().unwrap();
    let survivor = &mut cluster.members[0];
    survivor.spawn_with(&["--force-new-cluster"]).unwrap().wait_exit().unwrap();
    assert!(survivor.log().contains("cairnctl revert"), "{}", survivor.log());
    revert(&survivor.data_dir, &[]).unwrap();
    survivor.binary = Release::installed().server.clone();
    survivor.spawn_with(&["--force-new-cluster"]).unwrap();
    let later = pb::RangeRequest { key: "later".into(), ..Default::default() };
    assert_eq!(client(survivor).must(later).count, 1);
}

#[test]
fn a_member_that_has_confirmed_a_finish_is_reverted_once_that_has_failed() {
    let release = Release::installed();
    let mut cluster = start_swapped(&release, 3);
    let leader = eventually("there is a leader", || {
        cluster.members.iter().position(|member| {
            let status = client(member).must(pb::StatusRequest {});
            status.leader == status.header.unwrap().member_id
        })
    });
    let (url, [silent, confirming]) =
        (cluster.client_url(leader), [1, 2].map(|offset| (leader + offset) % 3));
    let last = |cluster: &Cluster| client(&cluster.members[confirming]).must(pb::StatusRequest {}).raft_index;
    let before = last(&cluster);
    cluster.members[silent].process().signal(Signal::STOP);
    let log = cluster.directory().join("finish.log");
    let mut finish = Tool::Cairnctl.command_at(&url, "convert finish");
    let mut finish = Process::spawn(&mut finish, &log).unwrap();
    wait_until("the member has confirmed", || last(&cluster) > before);
    cluster.members[confirming].kill();
    assert!(!finish.wait_exit().unwrap().success(), "{}", finish.log());
    cluster.members[silent].process().signal(Signal::CONT);

    let member = &mut cluster.members[confirming];
    assert!(revert(&member.data_dir, &[]).unwrap_err().contains("Start Cairn again"));
    member.start().unwrap();
    member.terminate().unwrap();
    revert(&member.data_dir, &[]).unwrap();
    spawn_as(member, &release.server);
    assert_agreement(&cluster);
}

#[test]
fn a_half_swapped_cluster_is_restored_to_etcd() {
    for release in Release::all_and_current() {
        let mut cluster = start_swapped(&release, 1);
        let snapshot = cluster.directory().join("snapshot.db");
        try_ctl(&cluster.client_url(0), &format!("snapshot save {}", snapshot.display())).unwrap();
        cluster.kill_all();
        // The host with Cairn has only Cairn's tool.
        let tools = [Tool::Cairnctl.binary(), release.restore_tool.clone(), release.restore_tool.clone()];
        for (member, tool) in cluster.members.iter_mut().zip(tools) {
            std::fs::remove_dir_all(&member.data_dir).unwrap();
            output(&mut restore_command(&tool, &snapshot, member));
            revert(&member.data_dir, &[]).unwrap();
            spawn_as(member, &release.server);
        }
        assert_agreement(&cluster);
    }
}

#[test]
fn the_finish_says_that_nothing_was_compared_and_deletes_the_outdated_files() {
    let mut cluster = start(&Release::installed());
    let refused = try_ctl(&cluster.client_url(0), "convert finish").unwrap_err();
    assert!(refused.contains("every member must run Cairn"), "{refused}");
    cluster.terminate_all().unwrap();
    crate::migration::site::start_as(&mut cluster, Side::Cairn);
    let outdated = cluster.members.iter().map(|member| member.data_dir.join("member.outdated"));
    assert!(outdated.clone().all(|path| path.exists()));
    let finish = || run(&mut Tool::Cairnctl.command_at(&cluster.client_url(0), "convert finish"));
    let finished = eventually("the conversion is finished", || Some(finish()).filter(|it| it.success()));
    assert!(finished.stderr.contains("compared its whole state"), "{}", finished.text());
    assert!(!outdated.clone().any(|path| path.exists()));
    assert_eq!(finish().text().trim(), "The conversion is finished.");
}
