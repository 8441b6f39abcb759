//! The `cairnctl` commands that work on a member's data directory, such as `verify`, `salvage` and `recover`.

use std::path::Path;

use cairn_e2e::ctl::{Tool, cairnctl_as, enable_auth, output, run, run_with_input, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Member, Ports, http, programs, random_text};

/// Flags with which a dry run needs no particular port.
const NO_PORTS: [&str; 3] = [
    "--listen-peer-urls=http://127.0.0.1:0",
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:0",
];

fn run_tool(program: &Path, args: &[&str]) -> String {
    output(programs::command(program).args(args))
}

/// Waits until the database contains every entry that `status` reports as applied.
fn await_flush(url: &str, status: &str) {
    let status: serde_json::Value = serde_json::from_str(status).unwrap();
    let applied = status[0]["Status"]["raftAppliedIndex"].as_f64().unwrap();
    wait_until("the database is flushed", || {
        http::metric(url, "cairn_backend_flushed_index").unwrap() >= applied
    });
}

#[test]
fn a_stopped_member_is_verified_defragmented_and_backed_up() {
    let ports = Ports::free();
    let mut cluster = Side::Cairn.start_on(&[ports], &[]);
    let endpoint = format!("--endpoints={}", ports.client_url());
    let ctl = |args: &[&str]| run_tool(&Tool::Cairnctl.binary(), &[&[endpoint.as_str()], args].concat());
    let value = random_text(10_000);
    for number in 0..50 {
        ctl(&["put", &format!("k{number}"), &value]);
    }
    ctl(&["del", "k1", "k4"]);
    let snapshot = cluster.directory().join("saved.db");
    ctl(&["snapshot", "save", snapshot.to_str().unwrap()]);
    let hash = ctl(&["endpoint", "hashkv"]);
    let hash = hash.trim().rsplit(", ").next().unwrap().to_owned();
    let data = cluster.directory().join("m0.data").display().to_string();

    let utl = cairnctl_as("etcdutl");
    let busy = run(programs::command(&utl).args(["defrag", "--data-dir", &data]));
    assert!(busy.code == Some(1) && busy.stderr.contains("in use by another process"), "{busy:?}");
    await_flush(&ports.client_url(), &ctl(&["endpoint", "status", "-w", "json"]));
    cluster.members[0].kill();
    let hashes = [&data, &format!("{data}/member/snap/db"), &snapshot.display().to_string()];
    for path in hashes {
        let found = run_tool(&utl, &["hashkv", path]);
        assert!(found.starts_with(&format!("{hash}, ")), "{path}: {found}, but the server reported {hash}");
    }
    let before = run_tool(&Tool::Cairnctl.binary(), &["verify", "--data-dir", &data]);
    assert!(before.contains("is sound") && before.contains(&format!("hash {hash}")), "{before}");
    run_tool(&Tool::Cairnctl.binary(), &["defrag", "--data-dir", &data]);
    assert_eq!(run_tool(&Tool::Cairnctl.binary(), &["verify", "--data-dir", &data]), before);
    let backup = cluster.directory().join("backup.data").display().to_string();
    run_tool(&utl, &["backup", "--data-dir", &data, "--backup-dir", &backup]);

    // The backup is a data directory from which the same member can start.
    std::fs::rename(&data, format!("{data}.old")).unwrap();
    std::fs::rename(&backup, &data).unwrap();
    cluster.members[0].restart().unwrap();
    let after = ctl(&["endpoint", "hashkv"]);
    assert!(after.trim().ends_with(&hash), "{after}, and before the backup {hash}");
}

#[test]
fn a_snapshot_is_hashed_without_a_temporary_directory_like_its_restored_copy() {
    let cluster = Side::Cairn.start(1, &[]);
    let utl = |line: &str| {
        let mut command = Tool::Cairnctl.command(&format!("utl {line}"));
        run(command.current_dir(cluster.directory()).env("TMPDIR", "missing").env("CAIRNCTL_COMPAT", "3.7"))
    };
    let save = format!("snapshot save {}/saved.db", cluster.directory().display());
    for line in [
        "put a 1",
        "put b 1",
        "put a 2",
        "put c 1",
        "del c",
        "compact 6",
        "put b 2",
        "del a z",
        "put d 1",
        &save,
    ] {
        try_ctl(&cluster.client_url(0), line).unwrap();
    }
    let log = utl("snapshot restore saved.db --data-dir restored").stderr;
    // etcdutl 3.7.1 logs this line, and scripts wait for it.
    let added = concat!(
        "added member\t",
        r#"{"cluster-id": "cdf818194e3a8c32", "local-member-id": "0", "added-peer-id": "8e9e05c52164694d", "#,
        r#""added-peer-peer-urls": ["http://localhost:2380"], "added-peer-is-learner": false}"#
    );
    assert!(log.contains(added), "{log}");
    for revision in [-1, 0, 5, 6, 7, 8, 9, 10] {
        let [file, restored] =
            ["saved.db", "restored"].map(|path| utl(&format!("hashkv {path} --rev={revision}")));
        assert_eq!(file.success(), ![5, 10].contains(&revision), "{file:?}");
        assert_eq!((file.stdout, file.stderr), (restored.stdout, restored.stderr), "revision {revision}");
    }
}

#[test]
fn a_recovery_chooses_among_directories_and_exports() {
    let mut cluster = Side::Cairn.start(3, &["--heartbeat-interval=50", "--election-timeout=500"]);
    let url = cluster.client_url(0);
    cluster.members[2].kill();
    wait_until("the put succeeds", || try_ctl(&url, "put key value").is_ok());
    cluster.kill_all();
    let (export, to) = (cluster.directory().join("export.db"), cluster.directory().join("recovered"));
    let exported = run(Tool::Cairnctl
        .command("snapshot export")
        .arg(&export)
        .arg("--data-dir")
        .arg(&cluster.members[1].data_dir));
    assert!(exported.stderr.contains("last term"), "{exported:?}");
    let mut backup = Tool::Cairnctl.command("utl backup --backup-dir copy --data-dir");
    let copied = run(backup.arg(&cluster.members[1].data_dir).current_dir(cluster.directory()));
    for done in [exported, copied] {
        assert!(done.success() && done.stderr.contains("other members may hold"), "{done:?}");
    }

    let behind = cluster.members[2].data_dir.clone();
    let member = &mut cluster.members[0];
    let alone = format!("{}={}", member.name, member.peer_url());
    let whole_cluster = std::mem::replace(&mut member.initial_cluster, alone);
    let recover = |sources: &[&Path], to: &Path| {
        let mut command = Tool::Cairnctl.command("recover");
        command.args(sources).arg("--data-dir").arg(to);
        command.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
        output(command.args(["--initial-advertise-peer-urls", &member.peer_url()]))
    };
    assert!(recover(&[&behind], &to.with_extension("alone")).contains("may be lost"));
    let findings = recover(&[&export, &behind], &to);
    assert!(findings.starts_with(&format!("chosen: {}", export.display())), "{findings}");
    assert!(!findings.contains("may be lost"), "{findings}");
    let mut again = Tool::Cairnctl.command("recover --data-dir again");
    again.arg(&export).args(["--name", &member.name, "--initial-cluster", &whole_cluster]);
    again.args(["--initial-advertise-peer-urls", &member.peer_url(), "--initial-cluster-token=etcd-cluster"]);
    let refused = run(again.current_dir(to.parent().unwrap()));
    assert!(refused.stderr.contains("the old cluster's ID"), "{refused:?}");
    member.data_dir = to;
    member.start().unwrap();
    assert_eq!(try_ctl(&url, "get key").unwrap(), "key\nvalue\n");
}

#[test]
fn a_start_defragments_above_the_threshold() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let ctl = |args: &[&str]| run_tool(&Tool::Cairnctl.binary(), &[&["--endpoints", &url], args].concat());
    for _ in 0..30 {
        ctl(&["put", "key", &random_text(100_000)]);
    }
    await_flush(&url, &ctl(&["endpoint", "status", "-w", "json"]));
    ctl(&["put", "key", "last"]);
    ctl(&["compaction", "--physical", "32"]);
    let database = cluster.directory().join("m0.data/member/snap/db");
    let member = &mut cluster.members[0];
    for (megabytes, is_small) in [(100, false), (1, true)] {
        member.terminate().unwrap();
        member.spawn_with(&[&format!("--bootstrap-defrag-threshold-megabytes={megabytes}")]).unwrap();
        member.wait_healthy().unwrap();
        assert_eq!(std::fs::metadata(&database).unwrap().len() < 2 << 20, is_small, "{}", member.log());
        assert_eq!(ctl(&["get", "key"]), "key\nlast\n");
    }
}

#[test]
fn verify_reports_a_damaged_log() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    for number in 0..20 {
        run_tool(
            &Tool::Cairnctl.binary(),
            &["--endpoints", &url, "put", &format!("k{number}"), &random_text(20_000)],
        );
    }
    cluster.members[0].kill();
    let data = cluster.directory().join("m0.data");
    let wal = std::fs::read_dir(data.join("member/wal")).unwrap();
    let mut segments: Vec<_> = wal.map(|file| file.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|kind| kind == "wal"));
    segments.sort();
    let mut bytes = std::fs::read(&segments[0]).unwrap();
    // Damage a value that is followed by later batches.
    let at = bytes.windows(64).position(|part| *part == random_text(20_000).as_bytes()[..64]).unwrap() + 1000;
    bytes[at] ^= 1;
    std::fs::write(&segments[0], &bytes).unwrap();
    let verify = || run(Tool::Cairnctl.command("verify --data-dir").arg(&data)).text();
    let found = verify();
    assert!(found.contains("is damaged"), "{found}");
    assert_eq!(verify(), found, "verify must not modify the files");
    assert!(std::fs::read(&segments[0]).unwrap() == bytes);
}

/// Overwrites the block of the member's log that contains `text`.
fn lose_log_block(member: &Member, text: &str) {
    let files =
        std::fs::read_dir(member.data_dir.join("member/wal")).unwrap().map(|file| file.unwrap().path());
    let segment = files.filter(|path| path.extension().is_some_and(|kind| kind == "wal")).min().unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let block = bytes.windows(text.len()).position(|part| part == text.as_bytes()).unwrap() / 4096 * 4096;
    bytes[block..block + 4096].fill(0);
    std::fs::write(segment, bytes).unwrap();
}

#[test]
fn the_tools_judge_a_damaged_log_as_a_start_does() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (url, directory) = (cluster.client_url(0), cluster.directory().to_owned());
    let member = &mut cluster.members[0];
    let database = member.data_dir.join("member/snap/db");
    try_ctl(&url, "put a unneeded").unwrap();
    member.terminate().unwrap();
    let flushed = std::fs::read(&database).unwrap();
    member.start().unwrap();
    for line in ["put b needed-value", "put c intact"] {
        try_ctl(&url, line).unwrap();
    }
    member.kill();
    std::fs::write(&database, flushed).unwrap();
    let data = member.data_dir.clone();
    let tool = |line: &str| run(Tool::Cairnctl.command(line).arg(&data).current_dir(&directory));
    let dry_run = || {
        run(programs::command(programs::cairn().unwrap())
            .arg("--dry-run")
            .arg("--data-dir")
            .arg(&data)
            .args(NO_PORTS))
    };

    lose_log_block(member, "unneeded");
    for line in
        ["verify --data-dir", "snapshot export a.db --data-dir", "utl backup --backup-dir b --data-dir"]
    {
        let done = tool(line);
        assert!(done.success() && !done.stderr.contains("other members"), "{done:?}");
    }
    assert!(dry_run().into_result().unwrap().contains("the start rebuilds it"));

    lose_log_block(member, "needed-value");
    for refused in [tool("verify --data-dir"), tool("snapshot export c.db --data-dir"), dry_run()] {
        assert!(!refused.success() && refused.text().contains("cairnctl salvage"), "{refused:?}");
    }
    let salvaged = tool("salvage --data-dir salvaged --from-data-dir");
    assert!(
        salvaged.stderr.contains("salvaged 2 keys") && salvaged.stdout.starts_with("lost:"),
        "{salvaged:?}"
    );
}

#[test]
fn a_start_keeps_the_entries_after_a_gap_for_a_salvage() {
    let mut cluster = Side::Cairn.start(2, &["--heartbeat-interval=50", "--election-timeout=500"]);
    let (url, directory) = (cluster.client_url(0), cluster.directory().to_owned());
    let database = cluster.members[0].data_dir.join("member/snap/db");
    cluster.members[0].terminate().unwrap();
    let flushed = std::fs::read(&database).unwrap();
    cluster.members[0].start().unwrap();
    for line in ["put a before", "put b lost-value", "put c after"] {
        wait_until("the put succeeds", || try_ctl(&url, line).is_ok());
    }
    cluster.kill_all();
    let member = &mut cluster.members[0];
    std::fs::write(&database, flushed).unwrap();
    lose_log_block(member, "lost-value");
    member.spawn().unwrap();
    wait_until("the log is rebuilt", || member.log().contains("the log lacks entries"));
    member.kill();

    member.spawn_with(&["--force-new-cluster"]).unwrap();
    assert_eq!(member.process().wait_exit().unwrap().code(), Some(1));
    assert!(member.log().contains("has not regained the entries"), "{}", member.log_tail());
    let mut salvage = Tool::Cairnctl.command("salvage --data-dir salvaged --from-data-dir");
    let salvaged = run(salvage.arg(&member.data_dir).current_dir(&directory));
    assert!(salvaged.stdout.contains("applied after lost ones"), "{salvaged:?}");
    assert!(salvaged.stderr.contains("may hold acknowledged writes"), "{salvaged:?}");
}

#[test]
fn a_salvage_refuses_the_log_of_another_cluster() {
    let mut clusters = [(); 2].map(|()| Side::Cairn.start(1, &[]));
    for cluster in &mut clusters {
        cluster.members[0].terminate().unwrap();
    }
    let [own, other] = [0, 1].map(|at| clusters[at].members[0].data_dir.clone());
    let mut salvage = Tool::Cairnctl.command("salvage --data-dir salvaged --from-data-dir");
    salvage.arg(own).arg("--from-wal-dir").arg(other.join("member/wal"));
    let refused = run(salvage.current_dir(clusters[0].directory()));
    assert!(!refused.success() && refused.stderr.contains("do not belong together"), "{refused:?}");
}

#[test]
fn a_dry_run_announces_a_repair_only_if_there_are_peers() {
    for size in [1, 2] {
        let mut cluster = Side::Cairn.start(size, &["--heartbeat-interval=50", "--election-timeout=500"]);
        try_ctl(&cluster.client_url(size - 1), "put key value").unwrap();
        cluster.kill_all();
        let data = &cluster.members[0].data_dir;
        std::fs::write(data.join("member/snap/db"), [0; 5000]).unwrap();
        let dry_run = run(programs::command(programs::cairn().unwrap())
            .arg("--dry-run")
            .arg("--data-dir")
            .arg(data)
            .args(NO_PORTS));
        let verify = run(Tool::Cairnctl.command("verify --data-dir").arg(data));
        let expected = if size == 1 { "serves no data" } else { "fetches the state of another member" };
        assert!(dry_run.success() == (size > 1) && dry_run.text().contains(expected), "{dry_run:?}");
        assert!(!verify.success() && verify.text().contains(expected), "{verify:?}");
    }
}

#[test]
fn verify_creates_no_wal_directory() {
    let wal = tempfile::tempdir().unwrap();
    let mut cluster = Side::Cairn.start(1, &[&format!("--wal-dir={}", wal.path().join("wal").display())]);
    cluster.kill_all();
    let data = &cluster.members[0].data_dir;
    let finished = run(Tool::Cairnctl.command("verify --data-dir").arg(data));
    assert!(!finished.success() && finished.text().contains("--wal-dir"), "{}", finished.text());
    assert!(!data.join("member/wal").exists());
}

/// Overwrites the blocks of the member's database that contain `text`, and returns the file's new contents.
fn lose_database_blocks(member: &Member, text: &str) -> Vec<u8> {
    let path = member.data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    let has_text = |block: &&mut [u8]| block.windows(text.len()).any(|part| part == text.as_bytes());
    bytes.chunks_mut(4096).filter(has_text).for_each(|block| block.fill(0));
    std::fs::write(path, &bytes).unwrap();
    bytes
}

/// Starts a member, which must find the damage in its database before it runs.
fn start_damaged(member: &mut Member) {
    member.spawn().unwrap();
    wait_until("the start decides", || {
        member.data_dir.join("member/snap/db.suspect").exists() || member.log().contains("ready to serve")
    });
    member.kill();
    let log = member.log();
    assert!(log.contains("verifying the whole database") && !log.contains("restarting the member"), "{log}");
}

#[test]
fn a_start_keeps_the_commit_before_a_damaged_one() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    try_ctl(&url, "put a latest-value").unwrap();
    await_flush(&url, &try_ctl(&url, "endpoint status -w json").unwrap());
    let member = &mut cluster.members[0];
    member.kill();
    let damaged = lose_database_blocks(member, "latest-value");
    start_damaged(member);
    assert!(std::fs::read(member.data_dir.join("member/snap/db")).unwrap() == damaged);
}

#[test]
fn a_start_keeps_the_old_entries_of_a_damaged_log() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (url, directory) = (cluster.client_url(0), cluster.directory().to_owned());
    // The value gets a leaf of its own, which an ordinary start does not read.
    for line in
        [&format!("put a {}", "old-value".to_owned() + &random_text(72_000)), "put gap in-the-gap", "del gap"]
    {
        try_ctl(&url, line).unwrap();
    }
    let member = &mut cluster.members[0];
    // After another run, both commits share the leaf with the value.
    member.terminate().unwrap();
    member.start().unwrap();
    member.terminate().unwrap();
    lose_database_blocks(member, "old-value");
    lose_log_block(member, "in-the-gap");
    start_damaged(member);
    let mut salvage = Tool::Cairnctl.command("salvage --data-dir salvaged --from-data-dir");
    let salvaged = run(salvage.arg(&member.data_dir).current_dir(directory));
    assert!(salvaged.stdout.contains(r#"key "a" has a value from the log"#), "{salvaged:?}");
    assert!(salvaged.stderr.contains("salvaged 1 keys"), "{salvaged:?}");
}

#[test]
fn a_salvage_without_a_database_and_entries_says_that_nothing_is_readable() {
    let mut cluster = Side::Cairn.start(1, &[]);
    cluster.kill_all();
    let member = cluster.data_dir(0).join("member");
    std::fs::remove_file(member.join("snap/db")).unwrap();
    for segment in std::fs::read_dir(member.join("wal")).unwrap().map(|file| file.unwrap().path()) {
        std::fs::File::options().write(true).open(segment).unwrap().set_len(0).unwrap();
    }
    let mut salvage = Tool::Cairnctl.command("salvage --data-dir salvaged --from-data-dir");
    let refused =
        run(salvage.arg(cluster.data_dir(0)).current_dir(cluster.directory())).into_result().unwrap_err();
    assert!(refused.contains("nothing is readable") && refused.contains("snap/db"), "{refused}");
    assert!(!cluster.directory().join("salvaged/member").exists());
}

#[test]
fn a_recovery_reads_separate_wal_directories() {
    let mut cluster = Side::Cairn.start(3, &["--heartbeat-interval=50", "--election-timeout=500"]);
    wait_until("the put succeeds", || try_ctl(&cluster.client_url(0), "put key value").is_ok());
    cluster.kill_all();
    for at in [0, 2] {
        let wal = cluster.data_dir(at).join("member/wal");
        std::fs::rename(wal, cluster.directory().join(format!("wal{at}"))).unwrap();
    }
    let recover = |flags: &str| {
        let line = format!("recover m0.data m1.data m2.data --data-dir new --wal-dir new-wal {flags}");
        run(Tool::Cairnctl.command(&line).current_dir(cluster.directory()))
    };
    for (flags, error) in [
        ("--from-wal-dir wal0", "m2.data/member/wal does not exist"),
        ("--from-wal-dir wal0 --from-wal-dir typo", "--from-wal-dir typo does not exist"),
        ("--from-wal-dir wal0 --from-wal-dir wal2 --from-wal-dir more", "more belongs to no source"),
    ] {
        let refused = recover(flags);
        assert!(!refused.success() && refused.stderr.contains(error), "{refused:?}");
    }
    let recovered = recover("--from-wal-dir wal0 --from-wal-dir wal2");
    assert!(recovered.stderr.contains("recovered 1 keys"), "{recovered:?}");
    assert!(!recovered.stdout.contains("may be lost"), "{recovered:?}");
}

/// Follows the steps in `docs/users.md`.
#[test]
fn a_lost_root_password_is_reset_on_all_members() {
    for size in [1, 3] {
        let flags = ["--bcrypt-cost=4", "--heartbeat-interval=50", "--election-timeout=500"];
        let mut cluster = Side::Cairn.start(size, &flags);
        let urls = cluster.client_urls();
        let data = cluster.data_dir(0);
        let reset = |input: &str| {
            let mut command = Tool::Cairnctl.command("reset-root-password --interactive=false --data-dir");
            run_with_input(command.arg(&data), input)
        };
        try_ctl(&urls[0], "put key value").unwrap();
        assert!(reset("new\n").stderr.contains("has no user root"));
        enable_auth(&urls[0]);
        assert!(reset("\n").stderr.contains("empty password"));

        reset("new\n").into_result().unwrap();
        let member = &mut cluster.members[0];
        member.terminate().unwrap();
        member.start().unwrap();
        wait_until("the password is reset", || member.log().contains("\"reset the password of root"));
        for url in &urls {
            wait_until("the new password works", || try_ctl(url, "--user=root:new get key").is_ok());
            assert_eq!(try_ctl(url, "--user=root:new get key").unwrap(), "key\nvalue\n");
            assert!(try_ctl(url, "--user=root:r get key").is_err() && try_ctl(url, "get key").is_err());
        }
        assert!(!data.join("member/snap/db.password").exists(), "a later start would repeat the reset");

        reset("forgotten\n").into_result().unwrap();
        let mut passwd =
            Tool::Cairnctl.command("--user=root:new user passwd root --interactive=false --endpoints");
        run_with_input(passwd.arg(&urls[0]), "later\n").into_result().unwrap();
        member.terminate().unwrap();
        member.start().unwrap();
        wait_until("the reset is discarded", || member.log().contains("discarded the new password of root"));
        wait_until("the later password works", || try_ctl(&urls[0], "--user=root:later get key").is_ok());
    }
}
