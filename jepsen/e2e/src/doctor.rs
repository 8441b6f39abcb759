//! Runs `cairnctl doctor`, and stages the incidents that it must diagnose on any server.

use std::path::Path;

use cairn_harness::{Cluster, Deadline, TIMEOUT, block_on, random_text};
use serde_json::{Value, json};

use crate::ctl::{Tool, ctl, enable_auth, run};
use crate::wait::{eventually, wait_until};

/// The findings that a busy or full host can cause in any test.
const OF_THE_HOST: [&str; 5] = ["slow_disk", "slow_link", "disk_low", "overloaded", "slow_reads"];

/// Repeats the command until its first problem is `expected`, which is a kind with its members, or empty for no problem.
/// Checks the exit code, and returns the diagnosis without notices.
#[track_caller]
pub fn await_first(endpoints: &str, flags: &str, expected: &[&str]) -> Value {
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let finished = run(&mut Tool::Cairnctl.command_at(endpoints, &format!("doctor -w json {flags}")));
        let mut diagnosis: Value =
            serde_json::from_str(&finished.stdout).unwrap_or_else(|_| panic!("{finished:?}"));
        let code = match diagnosis["severity"].as_str() {
            Some("critical") => 2,
            Some("warning") => 1,
            _ => 0,
        };
        assert_eq!(finished.code, Some(code), "{finished:?}");
        let findings = diagnosis["findings"].as_array_mut().expect("a list");
        findings
            .retain(|it| it["severity"] != "notice" && OF_THE_HOST.iter().all(|kind| it["kind"] != *kind));
        let is_expected = match (findings.first(), expected) {
            (None, []) => true,
            (Some(first), [kind]) => first["kind"] == *kind,
            (Some(first), [kind, members @ ..]) => {
                first["kind"] == *kind && first["members"] == json!(members)
            }
            _ => false,
        };
        if is_expected {
            return diagnosis;
        }
        if let Err(error) = deadline.pause(format!("{expected:?}")) {
            panic!("{error}: {diagnosis:#}");
        }
    }
}

/// Takes three members of `server` through a full quota, a lost member and a lost quorum, the last two with
/// authentication. Returns the diagnosis of the healthy cluster.
pub fn check_common_incidents(server: &Path) -> Value {
    let flags = ["--quota-backend-bytes=4000000", "--bcrypt-cost=4"];
    let mut cluster = Cluster::start(server, 3, &flags).expect("the cluster starts");
    let url = cluster.client_url(0);
    let healthy = await_first(&url, "", &[]);
    assert_eq!(healthy["failuresTolerated"], 1, "{healthy:#}");

    wait_until("the quota is exceeded", || {
        let stored = block_on(async { cluster.client(0).put("key", &random_text(200_000)).await.ok() });
        stored.is_none() && ctl(&url, "alarm list").contains("NOSPACE")
    });
    let full = eventually("the alarm follows its cause", || {
        Some(await_first(&url, "", &["no_compaction"])).filter(|it| it["findings"][1]["kind"] == "no_space")
    });
    for command in (0..2).flat_map(|at| full["findings"][at]["commands"].as_array().expect("a list")) {
        let line =
            command.as_str().and_then(|it| it.strip_prefix("cairnctl ")).expect("a command of cairnctl");
        assert!(line.ends_with(&format!(" --endpoints={url}")), "{line}");
        run(&mut Tool::Cairnctl.command(line)).into_result().expect("the command works as it is printed");
    }
    ctl(&url, "put key value");

    enable_auth(&url);
    cluster.members[2].kill();
    let degraded = await_first(&url, "--user root:r", &["member_down", "m2"]);
    assert_eq!(degraded["failuresTolerated"], 0, "{degraded:#}");
    cluster.members[1].kill();
    await_first(&cluster.client_urls().join(","), "--user root:r --command-timeout 2s", &["no_quorum"]);
    healthy
}
