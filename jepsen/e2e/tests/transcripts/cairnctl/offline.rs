//! What works on a data directory while no server does: `verify`, `hashkv`, `defrag` and `backup`.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_e2e::process::{Cluster, POLL_INTERVAL, Ports, Side, cairnctl, cairnctl_as, http_get};

/// The standard output of a successful command.
fn output(program: &Path, args: &[&str]) -> String {
    let output = std::process::Command::new(program).args(args).output().expect("the program starts");
    let (out, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{args:?}: {out}{error}");
    out.into_owned()
}

/// Waits until the database has everything that was applied at a status.
fn await_flush(port: u16, status: &str) {
    let status: serde_json::Value = serde_json::from_str(status).expect("JSON");
    let applied = status[0]["Status"]["raftAppliedIndex"].as_f64().expect("an index");
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let metrics = http_get(port, "/metrics").unwrap_or_default();
        let flushed = metrics.lines().find_map(|line| line.strip_prefix("cairn_backend_flushed_index "));
        if flushed.is_some_and(|index| index.trim().parse::<f64>().is_ok_and(|index| index >= applied)) {
            return;
        }
        assert!(Instant::now() < deadline, "flushed {flushed:?} of {applied}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[test]
fn a_stopped_member_is_verified_defragmented_and_backed_up() {
    let ports = Ports::free();
    let mut cluster = Cluster::start(Side::Ours, &[ports], &[]);
    let endpoint = format!("--endpoints={}", ports.client_url());
    let ctl = |args: &[&str]| output(&cairnctl(), &[&[endpoint.as_str()], args].concat());
    let value = "x".repeat(10_000);
    for number in 0..50 {
        ctl(&["put", &format!("k{number}"), &value]);
    }
    ctl(&["del", "k1", "k4"]);
    let snapshot = cluster.folder().join("saved.db");
    ctl(&["snapshot", "save", snapshot.to_str().expect("ASCII")]);
    let hash = ctl(&["endpoint", "hashkv"]);
    let hash = hash.trim().rsplit(", ").next().expect("an endpoint and a hash").to_owned();
    let data = cluster.folder().join("m0.data").display().to_string();

    let utl = cairnctl_as("etcdutl");
    let busy =
        std::process::Command::new(&utl).args(["defrag", "--data-dir", &data]).output().expect("it starts");
    assert_eq!(busy.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&busy.stderr).contains("in use by another process"), "{busy:?}");

    await_flush(ports.client, &ctl(&["endpoint", "status", "-w", "json"]));
    cluster.members()[0].kill();
    let hashes = [&data, &format!("{data}/member/snap/db"), &snapshot.display().to_string()];
    for path in hashes {
        let found = output(&utl, &["hashkv", path]);
        assert!(found.starts_with(&format!("{hash}, ")), "{path}: {found}, and the server said {hash}");
    }
    let before = output(&cairnctl(), &["verify", "--data-dir", &data]);
    assert!(before.contains("is sound") && before.contains(&format!("hash {hash}")), "{before}");
    output(&cairnctl(), &["defrag", "--data-dir", &data]);
    assert_eq!(output(&cairnctl(), &["verify", "--data-dir", &data]), before);
    let backup = cluster.folder().join("backup.data").display().to_string();
    output(&utl, &["backup", "--data-dir", &data, "--backup-dir", &backup]);

    // The backup is a member's data directory: the same server starts from it.
    std::fs::rename(&data, format!("{data}.old")).expect("the member is stopped");
    std::fs::rename(&backup, &data).expect("the backup is there");
    cluster.members()[0].restart();
    let after = ctl(&["endpoint", "hashkv"]);
    assert!(after.trim().ends_with(&hash), "{after}, and before the backup {hash}");
}

#[test]
fn damage_is_found_and_named() {
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free()], &[]);
    let url = cluster.client_url(0);
    for number in 0..20 {
        output(&cairnctl(), &["--endpoints", &url, "put", &format!("k{number}"), &"y".repeat(20_000)]);
    }
    cluster.members()[0].kill();
    let data = cluster.folder().join("m0.data");
    let wal = std::fs::read_dir(data.join("member/wal")).expect("a log");
    let mut segments: Vec<_> = wal.map(|file| file.expect("a name").path()).collect();
    segments.retain(|path| path.extension().is_some_and(|kind| kind == "wal"));
    segments.sort();
    let mut bytes = std::fs::read(&segments[0]).expect("a segment");
    // In the middle of a value that later batches follow.
    let at = bytes.windows(64).position(|part| part == [b'y'; 64]).expect("a value") + 1000;
    bytes[at] ^= 1;
    std::fs::write(&segments[0], &bytes).expect("a segment");
    let verify = || {
        let program =
            std::process::Command::new(cairnctl()).arg("verify").arg("--data-dir").arg(&data).output();
        let output = program.expect("it starts");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let found = verify();
    assert!(found.contains("is damaged"), "{found}");
    assert_eq!(verify(), found, "looking changes nothing");
    assert!(std::fs::read(&segments[0]).expect("a segment") == bytes);
}
