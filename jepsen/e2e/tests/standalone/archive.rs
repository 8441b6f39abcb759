//! The continuous archive in a directory, and the starts with backups that cannot work.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

use cairn_e2e::ctl::{Tool, ctl, enable_auth, output, restore_command, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::http::{self, Request};
use cairn_harness::{Archive, Cluster, Member, Ports, free_port};

pub(crate) fn start(size: usize, flags: &[&str]) -> (Cluster, Archive) {
    let archive = Archive::new(None).unwrap();
    let own = archive.server_flags();
    let cluster = Side::Cairn
        .start(size, &own.iter().map(String::as_str).chain(flags.iter().copied()).collect::<Vec<_>>());
    archive.wait_for(1).unwrap();
    (cluster, archive)
}

/// Returns the output of a start that must fail.
fn refusal(member: &Member, flags: &[&str]) -> String {
    let finished = run(member.command().args(flags));
    assert_eq!(finished.code, Some(1), "{}", finished.text());
    finished.text()
}

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut found: Vec<_> = entries.flat_map(|entry| files(&entry.unwrap().path())).collect();
    found.sort();
    found
}

#[test]
fn the_state_before_a_mistake_returns_after_all_disks_are_lost() {
    let (mut cluster, archive) = start(3, &["--enable-v2", "--archive-retention=40s", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    let root = |line: &str| ctl(&url, &format!("--user=root:r {line}"));
    let lease = ctl(&url, "lease grant 600").split(' ').nth(1).unwrap().to_owned();
    ctl(&url, &format!("put app/a secret-value --lease={lease}"));
    http::send(&Request::new("PUT", &format!("{url}/v2/keys/old?value=v2-value"))).unwrap();
    enable_auth(&url);
    root("del --prefix app/");
    archive.wait_for(3).unwrap();
    let history = output(archive.command("history").args(["app/", "--prefix"]));
    assert!(
        history.ends_with(" 3 DELETE \"app/a\" by \"root\"\n") && history.lines().count() == 2,
        "{history}"
    );
    output(&mut archive.command("verify"));
    let verified = || http::metric(&url, "cairn_archive_last_verification_timestamp_seconds").unwrap();
    wait_until("the member knows of the verification", || verified() > 0.0);

    cluster.kill_all();
    for file in files(&archive.path("archive")) {
        assert!(!String::from_utf8_lossy(&fs::read(file).unwrap()).contains("secret-value"));
    }
    let snapshot = archive.path("snapshot.db");
    let exported = output(archive.command("export").arg(&snapshot).arg("--revision=2"));
    assert!(exported.contains("--bump-revision 1000000001 --mark-compacted"), "{exported}");
    for member in &cluster.members {
        fs::remove_dir_all(&member.data_dir).unwrap();
        output(
            restore_command(Tool::Cairnctl.binary(), &snapshot, member)
                .args(["--bump-revision=1000000001", "--mark-compacted"]),
        );
    }
    cluster.start_all().unwrap();
    assert_eq!(root("get app/a"), "app/a\nsecret-value\n");
    assert!(root(&format!("lease timetolive {lease} --keys")).contains("attached keys([app/a])"));
    assert!(try_ctl(&url, "get app/a").is_err());
    assert!(http::get(&format!("{url}/v2/keys/old")).unwrap().contains("v2-value"));

    archive.wait_for(1_000_000_003).unwrap();
    let again = output(archive.command("export").arg(&snapshot).arg("--revision=2"));
    assert!(again.contains("--bump-revision 2000000001 "), "{again}");
}

#[test]
fn a_revert_shows_its_changes_and_touches_only_its_prefix() {
    let (cluster, archive) = start(1, &[]);
    let url = cluster.client_url(0);
    let lease = ctl(&url, "lease grant 600").split(' ').nth(1).unwrap().to_owned();
    let script = format!(
        "put a/gone 1;put a/changed 1;put a/same 1;put a/lock 1 --lease={lease};\
         del a/gone;put a/changed 2;put a/new 2;put b 2;lease revoke {lease}"
    );
    script.split(';').for_each(|line| drop(ctl(&url, line)));
    archive.wait_for(10).unwrap();
    let revert = |flags: &[&str]| {
        output(
            archive
                .command("revert")
                .args(["a/", "--prefix", "--revision=5", "--endpoints", &url])
                .args(flags),
        )
    };
    let keys = || ctl(&url, "get a --from-key").replace('\n', " ");

    let plan = format!(
        "update \"a/changed\"\ncreate \"a/gone\"\nskip \"a/lock\": its lease {lease} has ended\ndelete \"a/new\"\n"
    );
    assert!(revert(&[]).starts_with(&plan), "{}", revert(&[]));
    assert_eq!(keys(), "a/changed 2 a/new 2 a/same 1 b 2 ");
    revert(&["--yes", "--keep-new", "--max-txn-ops=1"]);
    assert_eq!(keys(), "a/changed 1 a/gone 1 a/new 2 a/same 1 b 2 ");
    revert(&["--yes"]);
    assert_eq!(keys(), "a/changed 1 a/gone 1 a/same 1 b 2 ");
}

#[test]
fn a_revert_names_a_value_at_the_request_limit_and_continues() {
    let (cluster, archive) = start(1, &["--max-request-bytes=4096"]);
    let (url, key, value) = (cluster.client_url(0), "k".repeat(500), "v".repeat(3400));
    ctl(&url, &format!("put {key} {value}"));
    ctl(&url, "put kz small");
    ctl(&url, "del k --prefix");
    archive.wait_for(4).unwrap();
    let flags = ["k", "--prefix", "--revision=3", "--yes", "--endpoints", &url];
    let result = archive.command("revert").args(flags).arg("--no-hold").output().unwrap();
    assert!(!result.status.success());
    assert!(String::from_utf8_lossy(&result.stdout).contains(&format!("skip \"{key}\"")));
    assert!(String::from_utf8_lossy(&result.stderr).contains("only 1 of 2 keys are reverted"));
    assert_eq!(ctl(&url, "get k --prefix"), "kz\nsmall\n");
    // Under a hold, a write needs no comparison.
    output(archive.command("revert").args(flags));
    assert_eq!(ctl(&url, &format!("get {key} --print-value-only")).trim(), value);
}

#[test]
fn a_revert_names_the_keys_that_it_cannot_write_and_reverts_the_others() {
    let (cluster, archive) = start(1, &["--max-txn-ops=3", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    let root =
        |script: &str| script.split(';').for_each(|line| drop(ctl(&url, &format!("--user=root:r {line}"))));
    enable_auth(&url);
    root("user add ann:a;role add app;user grant-role ann app");
    root("role grant-permission app read k --prefix;role grant-permission app write k1 k7");
    (0..7).for_each(|number| root(&format!("put k{number} old")));
    root("del k --prefix;put k3 bad;put k4 bad");
    archive.wait_for(11).unwrap();

    // The command waits at its key file, after it has started and before it compares the keys.
    let key = fs::read(archive.path("key")).unwrap();
    fs::remove_file(archive.path("key")).unwrap();
    output(Command::new("mkfifo").arg(archive.path("key")));
    let revert_during = |script: &str| {
        let mut command = archive.command("revert");
        command.args([
            "k",
            "--prefix",
            "--revision=8",
            "--yes",
            "--no-hold",
            "--user=ann:a",
            "--endpoints",
            &url,
        ]);
        let revert = std::thread::spawn(move || run(&mut command));
        let mut pipe = fs::File::create(archive.path("key")).unwrap();
        root(script);
        pipe.write_all(&key).unwrap();
        drop(pipe);
        revert.join().unwrap()
    };
    let keys = || ctl(&url, "--user=root:r get k --prefix").replace('\n', " ");

    let first = revert_during("put k2 new;put k3 new;del k4;put k45 new");
    let changed = |key| format!("skip \"{key}\": another client has changed it\n");
    let skipped =
        ["skip \"k0\": permission denied\n".to_owned(), changed("k2"), changed("k3"), changed("k4")];
    assert!(!first.success() && first.text().contains(&skipped.concat()), "{}", first.text());
    assert!(first.stderr.contains("only 3 of 7 keys are reverted"), "{}", first.stderr);
    assert_eq!(keys(), "k1 old k2 new k3 new k45 new k5 old k6 old ");

    let revision = ctl(&url, "--user=root:r get k -w fields");
    let revision = revision.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap();
    let second = revert_during(&format!("put k3 newer;compaction {}", revision.parse::<i64>().unwrap() + 1));
    assert!(second.text().contains(&changed("k3")), "{}", second.text());
    assert!(second.text().contains("a compaction hides when it was deleted"), "{}", second.text());
    assert_eq!(keys(), "k1 old k2 old k3 newer k5 old k6 old ");
}

#[test]
fn a_revert_into_another_cluster_needs_a_flag() {
    let (source, archive) = start(1, &[]);
    ctl(&source.client_url(0), "put a 1");
    archive.wait_for(2).unwrap();
    let foreign = Side::Cairn.start(1, &[]);
    let url = foreign.client_url(0);
    let archived = output(&mut archive.command("list")).split(',').next().unwrap().to_owned();
    let selection = format!("--cluster={archived}");
    let revert = |flags: &[&str]| {
        run(archive.command("revert").args(["a", "--revision=2", "--endpoints", &url]).args(flags))
    };
    let refusal = revert(&[]).into_result().unwrap_err();
    let running = refusal.split_once("--target-cluster ").unwrap().1.split_whitespace().next().unwrap();
    assert!(revert(&[&selection]).success());

    fs::create_dir(archive.path("archive/1234")).unwrap();
    assert!(revert(&[&selection]).stderr.contains(&format!("go to cluster {running}")));
    assert!(revert(&[&selection, "--yes", "--target-cluster=1234"]).stderr.contains("not to 1234"));
    assert_eq!(ctl(&url, "get a"), "");
    assert!(revert(&[&selection, "--yes", "--target-cluster", running]).success());
    assert_eq!(ctl(&url, "get a"), "a\n1\n");
}

#[test]
fn a_replay_needs_no_writable_tmpdir() {
    let (cluster, archive) = start(1, &[]);
    let url = cluster.client_url(0);
    for (subcommand, words) in
        [("verify", &[][..]), ("history", &["a"]), ("revert", &["a", "--revision=1", "--endpoints", &url])]
    {
        output(archive.command(subcommand).args(words).env("TMPDIR", archive.path("missing")));
    }
}

#[test]
fn a_wrong_key_and_every_unreadable_object_are_named() {
    let (mut cluster, archive) = start(1, &[]);
    for revision in 2..5 {
        archive.wait_for(revision - 1).unwrap();
        ctl(&cluster.client_url(0), "put a b");
    }
    // A member that stops uploads its last write.
    cluster.members[0].terminate().unwrap();
    let snapshot = archive.path("snapshot.db");
    let export = || run(archive.command("export").arg(&snapshot).arg("--revision=4"));
    assert!(export().success(), "{}", export().text());
    assert!(run(archive.command("export").arg(archive.path("key"))).stderr.contains("is not a snapshot"));
    let expected = fs::read(&snapshot).unwrap();
    fs::remove_file(&snapshot).unwrap();

    let (root, mut refusals) = (archive.path("archive"), 0);
    for file in files(&root) {
        let (name, intact) = (file.strip_prefix(&root).unwrap().to_str().unwrap(), fs::read(&file).unwrap());
        let mut altered = intact.clone();
        altered[intact.len() / 2] ^= 1;
        for damaged in [Some(&altered[..]), Some(&intact[..intact.len() - 1]), None] {
            damaged.map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes)).unwrap();
            let Err(error) = export().into_result() else {
                assert!(fs::read(&snapshot).unwrap() == expected, "{name} changes the state");
                fs::remove_file(&snapshot).unwrap();
                continue;
            };
            // Nothing refers to the manifest or to the last segment.
            let is_unknown = damaged.is_none()
                && (error.contains("no complete base") || error.contains("ends with revision 3"));
            assert!((error.contains(name) || is_unknown) && !snapshot.exists(), "{name}: {error}");
            assert!(is_unknown || !run(&mut archive.command("verify")).success(), "{name}");
            refusals += 1;
        }
        fs::write(&file, intact).unwrap();
    }
    assert!(refusals >= 3 * 6, "a manifest, a part and four segments are needed: {refusals}");

    fs::write(archive.path("key"), "77".repeat(32)).unwrap();
    let (wrong_key, before) = ("encrypted with a key that is not in --archive-key-file", files(&root));
    assert!(export().stderr.contains(wrong_key), "{}", export().text());
    assert!(refusal(&cluster.members[0], &[]).contains(wrong_key));
    assert!(refusal(&cluster.members[0], &["--dry-run"]).contains(wrong_key));
    assert_eq!(files(&root), before);
}

#[test]
fn a_gap_between_timelines_is_reported_everywhere() {
    let (mut cluster, archive) = start(1, &[]);
    let url = cluster.client_url(0);
    let root = archive.path("archive");
    assert!(try_ctl(&url, &format!("backup list {}", root.display())).unwrap_err().contains("file://"));
    assert!(try_ctl(&url, &format!("role add {}", "r".repeat(40_000))).unwrap_err().contains("too large"));
    // The member stops while a file stands in the place of its archive.
    fs::rename(&root, archive.path("away")).unwrap();
    fs::write(&root, "").unwrap();
    (0..3).for_each(|_| drop(ctl(&url, "put a b")));
    cluster.members[0].terminate().unwrap();
    assert!(refusal(&cluster.members[0], &[]).contains("Not a directory"));
    fs::remove_file(&root).unwrap();
    fs::rename(archive.path("away"), &root).unwrap();
    cluster.start_all().unwrap();
    archive.wait_for(4).unwrap();

    assert!(http::metric(&url, "cairn_archive_gap_timestamp_seconds").unwrap() > 0.0);
    let daily = run(&mut archive.command("verify"));
    assert!(daily.success() && daily.stderr.contains("has a gap between revision 1 "), "{}", daily.text());
    let whole = run(archive.command("verify").arg("--all"));
    assert!(!whole.success() && whole.stderr.contains("a gap precedes 1"), "{}", whole.text());
    let export = |point: &[&str]| run(archive.command("export").arg(archive.path("snapshot.db")).args(point));
    let refusal = export(&["--revision=2"]).stderr;
    let index = refusal.split_once("--index ").unwrap().1.split(' ').next().unwrap();
    assert!(export(&["--index", index]).text().contains("revision 1 "));
}

/// Starts a server that gives one response to all requests, and returns its URL and the first line of each request.
fn serve(status: &'static str, body: &'static str) -> (String, mpsc::Receiver<String>) {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head: Vec<_> =
                (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = stream.read_exact(&mut vec![0; length.unwrap_or(0)]);
            let _ = sender.send(head.first().cloned().unwrap_or_default());
            let response = format!("HTTP/1.1 {status}\r\nETag: \"1\"\r\nConnection: close\r\n\r\n{body}");
            let _ = stream.get_mut().write_all(response.as_bytes());
        }
    });
    (url, requests)
}

/// Returns a member whose archive is at an S3 server.
fn member_at(directory: &Path, endpoint: &str) -> Member {
    let credentials = directory.join("credentials");
    fs::write(&credentials, "aws_access_key_id=a\naws_secret_access_key=b").unwrap();
    let mut member = Member::new(&Side::Cairn.binary(), directory, "m0", Ports::free());
    member.flags.extend([
        format!("--archive-url=s3://b?endpoint={endpoint}"),
        format!("--archive-credentials=file:{}", credentials.display()),
        "--archive-unencrypted".to_owned(),
    ]);
    member
}

#[test]
fn a_server_without_conditional_writes_prevents_the_start_and_a_dry_run_writes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (endpoint, requests) = serve("200 OK", "<ListBucketResult/>");
    let member = member_at(directory.path(), &endpoint);
    let report = output(member.command().arg("--dry-run"));
    assert!(
        report.contains("ok: the archive can be read\nnot checked: whether the archive accepts"),
        "{report}"
    );
    assert!(requests.try_iter().all(|line| line.starts_with("GET")));
    assert!(refusal(&member, &[]).contains("ignores conditional writes"));
    assert!(requests.try_iter().all(|line| line.starts_with("GET") || line.contains("/probe ")));
}

#[test]
fn a_wrong_login_bucket_or_port_prevents_the_start_and_fails_the_dry_run() {
    for (endpoint, reason) in [
        (serve("403 Forbidden", "<Code>InvalidAccessKeyId</Code>").0, "InvalidAccessKeyId"),
        (serve("404 Not Found", "<Code>NoSuchBucket</Code>").0, "the bucket must exist"),
        (format!("http://127.0.0.1:{}", free_port()), "has not worked on this member yet"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let member = member_at(directory.path(), &endpoint);
        for flags in [&[][..], &["--dry-run"]] {
            let text = refusal(&member, flags);
            assert!(text.contains(reason), "{text}");
        }
        assert!(!member.data_dir.exists());
    }
}

#[test]
fn a_silent_server_does_not_prevent_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut member = member_at(directory.path(), &format!("http://{}", silent.local_addr().unwrap()));
    member.start().unwrap();
    assert!(member.log().contains("nothing is archived until the storage works"));
}

#[test]
fn an_outage_stops_no_member_that_has_used_the_archive() {
    let (mut cluster, archive) = start(1, &[]);
    let member = &mut cluster.members[0];
    let record = eventually("the member records that the archive works", || {
        files(&member.data_dir).into_iter().find(|file| file.to_string_lossy().contains("db.archive-"))
    });
    member.terminate().unwrap();
    let root = archive.path("archive");
    fs::rename(&root, archive.path("away")).unwrap();
    assert!(refusal(member, &[]).contains("is gone; mount its volume") && !root.exists());
    // A cycle of links fails each request, as a lost network mount does.
    std::os::unix::fs::symlink(&root, &root).unwrap();
    let report = output(member.command().arg("--dry-run"));
    assert!(report.contains("warning: nothing is archived until"), "{report}");
    member.start().unwrap();
    member.terminate().unwrap();
    fs::remove_file(record).unwrap();
    assert!(refusal(member, &[]).contains("has not worked on this member yet"));
}

#[test]
fn a_variable_starts_no_member_without_its_backups() {
    let archive = Archive::new(None).unwrap();
    let path = |name| archive.path(name).display().to_string();
    std::os::unix::fs::symlink("nowhere", path("link")).unwrap();
    let member = Member::new(&Side::Cairn.binary(), &archive.path(""), "m0", Ports::free());
    let backups = || ("ETCD_BACKUP_DIR", path("backups"));
    for (variables, reason) in [
        (
            vec![("ETCD_ARCHIVE_URL", archive.url.clone()), ("ETCD_ARCHIVE_KEY_FILE", path("late"))],
            "cannot read",
        ),
        (vec![("ETCD_BACKUP_DIR", path("key/backups"))], "Not a directory"),
        (vec![("ETCD_BACKUP_DIR", path("link"))], "a symbolic link has no target"),
        (vec![backups(), ("ETCD_BACKUP_COMMAND", "cp 'a".into())], "cannot use --backup-command"),
        (vec![backups(), ("ETCD_BACKUP_COMMAND", "true".into()), ("PATH", path(""))], "cannot run sh"),
    ] {
        for flags in [&[][..], &["--dry-run"]] {
            let finished = run(member.command().args(flags).envs(variables.clone()));
            assert!(finished.code == Some(1) && finished.text().contains(reason), "{}", finished.text());
        }
    }
    assert!(!member.data_dir.exists());
}
