//! `cairnctl revert` on the only member of a cluster. `shadow::revert` tests the members of a conversion.

use std::path::Path;

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::servers::Side;
use cairn_harness::Cluster;

use super::lives::client::Client;
use super::release::Release;
use super::site::{
    ROOT, assert_same, check_permissions, ctl, enable_auth, fill, observe, start_as, start_etcd,
    start_etcd_with_separate_log, v2,
};
use super::takeover::relative_files;

/// Runs the command, and returns its output or its error.
pub(super) fn revert(data_dir: &Path, flags: &[&str]) -> Result<String, String> {
    run(Tool::Cairnctl.command("revert --data-dir").arg(data_dir).args(flags)).into_result()
}

/// Returns the IDs, the members and the alarms.
fn identity(url: &str) -> (u64, u64, Vec<pb::Member>, Vec<pb::AlarmMember>) {
    let client = Client::new(url.to_owned());
    let list = client.must(pb::MemberListRequest::default());
    let header = list.header.unwrap();
    (header.cluster_id, header.member_id, list.members, client.must(pb::AlarmRequest::default()).alarms)
}

fn set_alarm(url: &str, action: pb::alarm_request::AlarmAction) {
    let alarm =
        pb::AlarmRequest { action: action.into(), member_id: 5, alarm: pb::AlarmType::Nospace.into() };
    Client::new(url.to_owned()).must(alarm);
}

#[test]
fn each_release_continues_from_the_files_of_cairn_and_back() {
    let mut cluster = start_etcd(1);
    let (url, data) = (cluster.client_url(0), cluster.data_dir(0));
    let leases = fill(&url);
    cluster.kill_all();
    let untouched = |expected: Result<&str, &str>| {
        let before = relative_files(&data);
        let result = revert(&data, &[]);
        let (Ok(wanted) | Err(wanted), Ok(printed) | Err(printed)) = (expected, &result);
        assert!(result.is_ok() == expected.is_ok() && printed.contains(wanted), "{result:?}");
        assert!(relative_files(&data) == before, "the files have changed");
    };
    untouched(Ok("nothing to do"));
    start_as(&mut cluster, Side::Cairn);
    assert!(revert(&data, &[]).unwrap_err().contains("stop the member first"));
    cluster.kill_all();
    untouched(Err("v2 API"));
    start_as(&mut cluster, Side::Cairn);
    ["/config", "/soon", "/_hidden"].iter().for_each(|key| drop(v2(&url, &["rm", "--recursive", key])));
    enable_auth(&url);
    // etcd 3.6 has removed `--enable-v2`.
    cluster.members[0].flags.clear();

    for (release, is_killed) in Release::all_and_current().iter().flat_map(|it| [(it, true), (it, false)]) {
        println!("reverting to {}", release.version);
        assert_eq!(ctl(&url, &["--user", ROOT, "put", "written by", "Cairn"]), "OK\n");
        set_alarm(&url, pb::alarm_request::AlarmAction::Activate);
        let (before, ids) = (observe(&url, &leases), identity(&url));
        if is_killed {
            cluster.kill_all()
        } else {
            cluster.terminate_all().unwrap()
        }
        revert(&data, &[]).unwrap();
        cluster.members[0].binary.clone_from(&release.server);
        // The alarm fails the health check.
        cluster.spawn_all().unwrap();
        assert_eq!(identity(&url), ids);
        assert_same(&before, &observe(&url, &leases));
        set_alarm(&url, pb::alarm_request::AlarmAction::Deactivate);
        check_permissions(&url);

        let (before, ids) = (observe(&url, &leases), identity(&url));
        cluster.terminate_all().unwrap();
        start_as(&mut cluster, Side::Cairn);
        assert_eq!(identity(&url), ids);
        assert_same(&before, &observe(&url, &leases));
    }
}

fn value(cluster: &Cluster) -> String {
    ctl(&cluster.client_url(0), &["get", "key", "--print-value-only"])
}

#[test]
fn an_undo_after_a_revert_finds_the_files_of_the_last_takeover() {
    let mut cluster = start_etcd_with_separate_log();
    let (url, data) = (cluster.client_url(0), cluster.data_dir(0));
    let wal = format!("--wal-dir={}", cluster.directory().join("log").display());
    for round in ["first", "second"] {
        cluster.terminate_all().unwrap();
        start_as(&mut cluster, Side::Cairn);
        ctl(&url, &["put", "key", round]);
        cluster.kill_all();
        assert!(revert(&data, &[]).unwrap_err().contains("--wal-dir"));
        revert(&data, &[&wal]).unwrap();
        // Cairn takes the result over, also if etcd has not run on it.
        start_as(&mut cluster, Side::Cairn);
        assert_eq!(value(&cluster), format!("{round}\n"));
    }
    ctl(&url, &["put", "key", "discarded"]);
    cluster.kill_all();
    run(Tool::Cairnctl.command("takeover undo --yes --data-dir").arg(&data).arg(&wal)).into_result().unwrap();
    start_as(&mut cluster, Side::Etcd);
    assert_eq!(value(&cluster), "second\n");
}

#[test]
fn the_log_of_another_cluster_with_the_same_ids_is_refused() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (data, first) = (cluster.data_dir(0), cluster.directory().join("first"));
    // The history's name is among the first entries, and a stop writes them to the database.
    ctl(&cluster.client_url(0), &["put", "key", "first"]);
    cluster.terminate_all().unwrap();
    std::fs::rename(&data, &first).unwrap();
    start_as(&mut cluster, Side::Cairn);
    for value in ["second", "longer", "than", "the", "first"] {
        ctl(&cluster.client_url(0), &["put", "key", value]);
    }
    cluster.terminate_all().unwrap();
    std::fs::rename(first.join("member/wal"), cluster.directory().join("own log")).unwrap();

    let other_log = format!("--wal-dir={}", data.join("member/wal").display());
    let error = revert(&first, &[&other_log]).unwrap_err();
    assert!(error.contains("belongs to another data directory"), "{error}");
}

#[test]
fn a_missing_directory_is_an_error_without_the_flag() {
    let root = tempfile::tempdir().unwrap();
    let missing = root.path().join("mistyped");
    assert!(revert(&missing, &[]).unwrap_err().contains("--if-present"));
    for (path, flags) in [(missing.as_path(), &["--if-present"][..]), (root.path(), &[])] {
        assert!(revert(path, flags).unwrap().contains("nothing to do"));
    }
    std::fs::create_dir(root.path().join("snap")).unwrap();
    std::fs::write(root.path().join("snap/db"), "").unwrap();
    assert!(revert(root.path(), &[]).unwrap_err().contains("its parent"));
}
