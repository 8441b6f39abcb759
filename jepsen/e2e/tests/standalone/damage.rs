//! A damaged database: its repair from peers, a member without peers, and `cairnctl salvage`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cairn_e2e::ctl::{Tool, ctl, enable_auth, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Member, block_on, http, programs, random_text};

const FLAGS: &[&str] = &["--bcrypt-cost=4", "--heartbeat-interval=50", "--election-timeout=500"];

/// Returns a value that gets a block of its own.
fn large(word: &str) -> String {
    format!("{word}{}", random_text(10_000))
}

/// Flips a bit in every occurrence of `text` in a member's database, and returns the file's new contents.
fn damage(member: &Member, text: &str) -> Vec<u8> {
    let path = member.data_dir.join("member/snap/db");
    let mut bytes = fs::read(&path).unwrap();
    let found: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect();
    assert!(!found.is_empty(), "the database lacks {text}");
    found.into_iter().for_each(|at| bytes[at] ^= 1);
    fs::write(path, &bytes).unwrap();
    bytes
}

/// Returns the status and the body of a page, or nothing while the member does not respond.
fn page(member: &Member, path: &str) -> (u16, String) {
    let response = http::send(&http::Request::new("GET", &format!("{}{path}", member.client_url())));
    response.map(|response| (response.status, response.text())).unwrap_or_default()
}

/// Replaces a stopped member's data directory with the result of a salvage, and returns the findings.
fn salvage(member: &mut Member, to: &Path, flags: &[&str]) -> Result<String, String> {
    let mut command = programs::command(Tool::Cairnctl.binary());
    command.arg("salvage").arg("--from-data-dir").arg(&member.data_dir).arg("--data-dir").arg(to).args(flags);
    command.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
    let findings = run(command.args(["--initial-advertise-peer-urls", &member.peer_url()])).into_result()?;
    member.data_dir = to.to_owned();
    Ok(findings)
}

#[test]
fn a_member_without_its_membership_waits_for_a_peer_and_keeps_the_damaged_file() {
    let mut cluster = Side::Cairn.start(3, FLAGS);
    let url = cluster.client_url(0);
    ctl(&url, "put key value");
    enable_auth(&url);
    for member in &mut cluster.members {
        member.terminate().unwrap();
    }
    let member = &mut cluster.members[0];
    let damaged = damage(member, "http://");
    // Neither the database nor the flags name the peers.
    member.initial_cluster = format!("{}={}", member.name, member.peer_url());
    member.spawn().unwrap();
    wait_until("the probe names the damage", || page(member, "/readyz").1.contains("database is damaged"));
    assert_eq!(page(member, "/livez").0, 200);
    let members = http::Request::new("GET", &format!("{}/members", member.peer_url()));
    assert_eq!(http::send(&members).unwrap().status, 503);
    let members = http::Request::new("GET", &format!("{url}/v2/members"));
    assert_eq!(http::send(&members.header("authorization".parse().unwrap(), "a token")).unwrap().status, 503);
    assert_ne!(page(member, "/config/local/log").0, 405, "a route for root is open");
    assert!(fs::read(member.data_dir.join("member/snap/db")).unwrap()[8192..] == damaged[8192..]);

    // The two members have no quorum until the repair is done.
    cluster.members[1].spawn().unwrap();
    cluster.members[0].wait_healthy().unwrap();
    assert_eq!(ctl(&url, "--user=root:r get key --print-value-only").trim(), "value");
    assert!(try_ctl(&url, "get key").is_err());
    wait_until("the record is removed", || {
        !cluster.members[0].data_dir.join("member/snap/db.suspect").exists()
    });
}

#[test]
fn a_state_with_the_largest_value_reaches_a_member() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let value = random_text(1_500_000);
    for key in ["a", "b"] {
        block_on(async { cluster.client(0).put(key, &value).await }).or_fail("put").unwrap();
    }
    let member = &mut cluster.members[2];
    member.terminate().unwrap();
    fs::remove_file(member.data_dir.join("member/snap/db")).unwrap();
    member.start().unwrap();
    assert!(member.log().contains("received and saved database snapshot"));
    assert_eq!(ctl(&member.client_url(), "get b --print-value-only").trim().len(), value.len());
}

#[test]
fn a_new_cluster_is_not_forced_from_a_damaged_database() {
    let mut cluster = Side::Cairn.start(2, FLAGS);
    let url = cluster.client_url(0);
    for word in ["first", "rotten", "last"] {
        ctl(&url, &format!("put {word} {}", large(word)));
    }
    let member = &mut cluster.members[0];
    member.terminate().unwrap();
    let damaged = damage(member, &large("rotten"));
    let empty_wal = format!("--wal-dir={}", member.data_dir.with_extension("wal").display());
    for flags in [&["--force-new-cluster"][..], &["--force-new-cluster", &empty_wal]] {
        assert!(!member.spawn_with(flags).unwrap().wait_exit().unwrap().success());
        assert!(member.log().contains("needs an intact database"), "{}", member.log_tail());
        assert!(fs::read(member.data_dir.join("member/snap/db")).unwrap() == damaged);
    }

    // A damaged log is not rebuilt either.
    let wal = member.data_dir.join("member/wal");
    let log_files = || {
        let paths = fs::read_dir(&wal).unwrap().map(|file| file.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect::<BTreeMap<_, _>>()
    };
    let is_segment = |path: &Path| path.extension().is_some_and(|extension| extension == "wal");
    let (segment, intact) = log_files().into_iter().find(|(path, _)| is_segment(path)).unwrap();
    fs::write(&segment, &intact[..8192]).unwrap();
    let before = log_files();
    assert!(!member.spawn_with(&["--force-new-cluster"]).unwrap().wait_exit().unwrap().success());
    assert!(log_files() == before, "{}", member.log_tail());
    fs::write(&segment, intact).unwrap();

    // Without a log, a lost head may cost the last commit.
    let database = member.data_dir.join("member/snap/db");
    fs::write(&database, [&[0; 4096], &damaged[4096..]].concat()).unwrap();
    assert!(!member.spawn_with(&["--force-new-cluster", &empty_wal]).unwrap().wait_exit().unwrap().success());
    assert!(member.log().contains("a head is lost"), "{}", member.log_tail());

    // The peer is still a member, so it can repair the damage.
    member.start().unwrap();
    wait_until("the value is repaired", || {
        try_ctl(&url, "get rotten --print-value-only").is_ok_and(|value| value.trim() == large("rotten"))
    });
}

#[test]
fn a_single_member_raises_an_alarm_and_is_salvaged() {
    let mut cluster = Side::Cairn.start(1, FLAGS);
    let (url, to) = (cluster.client_url(0), cluster.directory().join("salvaged"));
    for (key, word) in
        [("dead", "overwritten"), ("dead", "live"), ("old", "older"), ("old", "rotten"), ("new", "rotten")]
    {
        ctl(&url, &format!("put {key} {}", large(word)));
    }
    enable_auth(&url);
    let member = &mut cluster.members[0];
    // A start verifies the blocks of the last commit, so another run makes the values older than that commit.
    member.terminate().unwrap();
    member.start().unwrap();
    member.terminate().unwrap();
    damage(member, &large("overwritten"));
    damage(member, &large("rotten"));
    member.start().unwrap();
    let as_root = |line: &str| try_ctl(&url, &format!("--user=root:r {line}"));
    as_root("put last write").unwrap();
    // The compaction may or may not respond before it finds the damage.
    let _: Result<_, _> = as_root("compact 6");
    wait_until("the alarm is raised", || page(member, "/health").1.contains("ALARM CORRUPT"));
    assert_eq!(as_root("get dead --print-value-only").unwrap().trim(), large("live"));
    for refused in ["get old", "get a z", "put a b", "alarm disarm"] {
        assert!(as_root(refused).unwrap_err().contains("corrupt cluster"), "{refused}");
    }
    assert_eq!(member.log().matches("restarting the member").count(), 1, "{}", member.log_tail());
    member.kill();

    let database = member.data_dir.join("member/snap/db");
    let before = fs::read(&database).unwrap();
    let (damaged, replayed) = (member.data_dir.clone(), to.with_extension("replayed"));
    let findings = salvage(member, &replayed, &[]).unwrap();
    assert!(
        findings.lines().all(|line| line.starts_with("unreadable:")),
        "the log has all values: {findings}"
    );
    member.data_dir = damaged;
    let findings = salvage(member, &to, &["--from-wal-dir=lost"]).unwrap();
    assert!(fs::read(&database).unwrap() == before);
    assert!(findings.contains("lost: key \"new\", written at revision 6"), "{findings}");
    assert!(findings.contains("key \"old\" at revision 5; it has its value of revision 4"), "{findings}");
    assert!(!findings.contains("\"dead\""), "{findings}");
    member.start().unwrap();
    let values = as_root("get a z --print-value-only").unwrap();
    assert_eq!(
        values.lines().filter(|value| *value != "write").collect::<Vec<_>>(),
        [&large("live"), &large("older")]
    );
    assert!(as_root("get dead --rev 1000000000").unwrap_err().contains("compacted"));
    assert!(try_ctl(&url, "get dead").is_err());
    as_root("put a b").unwrap();
}

#[test]
fn a_salvage_drops_damaged_users_only_on_request() {
    let mut cluster = Side::Cairn.start(1, FLAGS);
    let (url, to) = (cluster.client_url(0), cluster.directory().join("salvaged"));
    ctl(&url, "put key value");
    enable_auth(&url);
    let member = &mut cluster.members[0];
    member.terminate().unwrap();
    damage(member, "uroot");
    member.spawn().unwrap();
    wait_until("the alarm is raised", || page(member, "/health").1.contains("ALARM CORRUPT"));
    assert!(try_ctl(&url, "--command-timeout=300ms get key").is_err());
    member.kill();

    // The log would restore the users.
    fs::remove_dir_all(member.data_dir.join("member/wal")).unwrap();
    assert!(salvage(member, &to, &[]).unwrap_err().contains("--discard-auth") && !to.exists());
    assert!(salvage(member, &to, &["--discard-auth"]).unwrap().contains("AUTHENTICATION IS OFF"));
    member.start().unwrap();
    assert_eq!(ctl(&url, "get key --print-value-only").trim(), "value");
}
