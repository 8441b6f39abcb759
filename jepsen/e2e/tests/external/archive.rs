//! The continuous archive on a real S3 server, in a directory of another user, and across an upgrade.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_e2e::ctl::{Tool, ctl, output, restore_command, run};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Archive, Cluster, Member, Ports, S3Server};

#[test]
fn etcd_restores_a_point_from_s3_after_new_credentials_and_retention() {
    let s3 = S3Server::start().unwrap();
    let (credentials, valid) = (s3.credentials.clone(), fs::read_to_string(&s3.credentials).unwrap());
    let archive = Archive::new(Some(s3)).unwrap();
    let mut flags = archive.server_flags();
    flags.extend(["--archive-retention=10s", "--archive-base-interval=2s"].map(str::to_owned));
    let mut cluster = Side::Cairn.start(1, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    fs::write(&credentials, valid.replace("test-secret", "wrong")).unwrap();
    let second_start = run(&mut cluster.members[0].command());
    assert!(
        !second_start.success() && second_start.text().contains("SignatureDoesNotMatch"),
        "{second_start:?}"
    );
    cluster.members[0].process().wait_for_log("SignatureDoesNotMatch").unwrap();
    fs::write(&credentials, valid).unwrap();
    archive.wait_for(1).unwrap();

    let (snapshot, mut revision) = (archive.path("snapshot.db"), 1);
    let export =
        |revision: i64| run(archive.command("export").arg(&snapshot).arg(format!("--revision={revision}")));
    wait_until("retention deletes the first base", || {
        revision += 1;
        ctl(&cluster.client_url(0), &format!("put a {revision}"));
        archive.wait_for(revision).unwrap();
        export(1).stderr.contains("the archive starts with")
    });
    cluster.kill_all();
    output(archive.command("verify").arg("--all"));
    export(revision - 1).into_result().unwrap();
    let mut etcd = Member::new(&Side::Etcd.binary(), cluster.directory(), "etcd", Ports::free());
    output(&mut restore_command(Tool::Etcdctl.binary(), &snapshot, &etcd));
    etcd.start().unwrap();
    assert_eq!(ctl(&etcd.client_url(), "get a"), format!("a\n{}\n", revision - 1));
}

#[test]
fn the_receipt_of_root_belongs_to_the_owner_of_the_archive() {
    let archive = Archive::new(None).unwrap();
    let flags = archive.server_flags();
    let mut cluster = Side::Cairn.start(1, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    archive.wait_for(1).unwrap();
    cluster.kill_all();
    let root = archive.path("archive");
    let find = |test: &str| output(Command::new("find").arg(&root).args(test.split(' ')));
    output(Command::new("chown").args(["-R", "4321:4321"]).arg(&root));
    for _ in 0..2 {
        output(&mut archive.command("verify"));
        assert_eq!(find("-path */verified/* -uid 4321").lines().count(), 1);
        assert_eq!(find("! -uid 4321 -o ! -gid 4321"), "");
        // Release 0.3.0 left this directory to root.
        find("-name verified -exec chown 0:0 {} +");
    }
}

#[test]
fn an_upgraded_cluster_continues_the_archive_of_an_earlier_release() {
    let paths =
        std::env::var_os("CAIRN_RELEASED_BINS").expect("CAIRN_RELEASED_BINS must list released servers");
    let mut releases: Vec<_> = std::env::split_paths(&paths).collect();
    releases.retain(|server| run(Command::new(server).arg("--help")).text().contains("--archive-url"));
    assert!(!releases.is_empty(), "no listed release has the archive");
    let version = |server: &Path| {
        let printed = output(Command::new(server).arg("--version"));
        printed.lines().find(|line| line.starts_with("Cairn Version")).unwrap().to_owned()
    };
    for old in releases.clone() {
        // A new version number causes a base, but the builds that follow a release may still have its number.
        let is_same = version(&old) == version(&Side::Cairn.binary());
        let interval = is_same.then(|| "--archive-base-interval=2s".to_owned());
        let archive = Archive::new(None).unwrap();
        let flags = archive.server_flags();
        // Only the last release runs beside this one.
        let size = if Some(&old) == releases.first() { 3 } else { 1 };
        let mut cluster =
            Cluster::start(&old, size, &flags.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
        archive.wait_for(1).unwrap();
        for at in 0..size {
            ctl(&cluster.client_url(at), "put a before");
            cluster.members[at].terminate().unwrap();
            cluster.members[at].binary = Side::Cairn.binary();
            cluster.members[at].flags.extend(interval.clone());
            cluster.members[at].start().unwrap();
            ctl(&cluster.client_url(at), "put a after");
        }
        archive.wait_for(2 * size as i64 + 1).unwrap();
        wait_until("the replay is compared with a base of this release", || {
            if is_same {
                // Only new entries make a base older.
                ctl(&cluster.client_url(0), "put b later");
            }
            !output(archive.command("verify").arg("--all")).contains("with the replay: 0")
        });
        assert_eq!(output(&mut archive.command("list")).lines().count(), 1);
        assert_eq!(output(archive.command("history").arg("a")).lines().count(), 2 * size);
    }
}
