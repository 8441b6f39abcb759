//! The limits of prefixes, and reverts in the incidents of a shared store.

use std::fs;

use cairn_client::proto::prefixpb::HoldRequest;
use cairn_client::proto::prefixpb::prefixes_client::PrefixesClient;
use cairn_e2e::ctl::{Tool, ctl, enable_auth, output, restore_command, run, try_ctl};
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::programs::Finished;
use cairn_harness::{Archive, http, random_text};
use serde_json::{Value, json};

use crate::archive::start;

/// Returns the rows of `prefix list` once all are counted.
fn rows(url: &str, login: &str) -> Value {
    eventually("the prefixes are counted", || {
        let report: Value = serde_json::from_str(&ctl(url, &format!("{login}prefix list -w json"))).unwrap();
        let is_counted = |row: &Value| row["number"].is_null() || !row["keys"].is_null();
        report["rows"].as_array().unwrap().iter().all(is_counted).then(|| report["rows"].clone())
    })
}

fn revert(archive: &Archive, url: &str, flags: &[&str]) -> Finished {
    run(archive.command("revert").args(["t/", "--prefix", "--yes", "--endpoints", url]).args(flags))
}

fn doctor(url: &str, login: &str) -> String {
    run(&mut Tool::Cairnctl.command_at(url, &format!("{login}doctor"))).text()
}

#[test]
fn limits_survive_a_snapshot_and_the_archive() {
    let (mut cluster, archive) = start(1, &[]);
    let url = cluster.client_url(0);
    "put t/a 1;put t/a 22;put t/b 1;prefix limit t/ --bytes 1MiB;prefix limit t/ --keys 2"
        .split(';')
        .for_each(|line| drop(ctl(&url, line)));
    let expected = json!([{
        "name": "t/", "number": 1, "bytes": 781, "historyBytes": 260, "bytesMax": 1 << 20, "keys": 2, "keysMax": 2,
        "writeBytesPerSecond": null, "revertingTo": null,
    }]);
    assert_eq!(rows(&url, ""), expected);
    ctl(&url, "put u 1");
    archive.wait_for(5).unwrap();
    output(&mut archive.command("verify"));
    let [saved, exported] = ["saved.db", "exported.db"].map(|name| archive.path(name));
    ctl(&url, &format!("snapshot save {}", saved.display()));
    output(archive.command("export").arg(&exported));
    for snapshot in [saved, exported] {
        cluster.kill_all();
        fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
        output(&mut restore_command(Tool::Cairnctl.binary(), &snapshot, &cluster.members[0]));
        cluster.start_all().unwrap();
        assert_eq!(rows(&url, ""), expected);
        assert!(try_ctl(&url, "put t/c 1").unwrap_err().contains("database space exceeded"));
    }
    ctl(&url, "prefix unlimit t/");
    ctl(&url, "put t/c 1");
}

#[test]
fn only_callers_who_may_read_a_prefix_learn_its_name() {
    let (cluster, _archive) = start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    "put secret/a 1;prefix limit secret/ --keys 1;prefix limit own/ --keys 9"
        .split(';')
        .for_each(|line| drop(ctl(&url, line)));
    enable_auth(&url);
    let (root, ann) = ("--user=root:r ", "--user=ann:a ");
    let script =
        "user add ann:a;role add app;user grant-role ann app;role grant-permission app read own/ --prefix";
    script.split(';').for_each(|line| drop(ctl(&url, &format!("{root}{line}"))));
    assert_eq!(rows(&url, root).as_array().unwrap().len(), 2);
    let own = rows(&url, ann);
    assert_eq!((&own[0]["name"], &own[1]), (&json!("own/"), &Value::Null));
    wait_until("the doctor names the prefix", || {
        doctor(&url, root).contains("The prefix \"secret/\" has 1 key of 1")
    });
    assert!(ctl(&url, &format!("{root}top limits")).contains("secret/"));
    let (diagnosis, metrics) = (doctor(&url, ann), http::get(&format!("{url}/metrics")).unwrap());
    assert!(diagnosis.contains("Prefix number 1 has") && !diagnosis.contains("secret"), "{diagnosis}");
    assert!(metrics.contains("cairn_prefix_used_keys{number=\"1\"} 1\n") && !metrics.contains("secret"));
    assert!(try_ctl(&url, &format!("{ann}top limits")).is_err());
}

#[test]
fn a_revert_completes_in_the_store_that_its_tenant_has_filled() {
    let (cluster, archive) = start(1, &["--quota-backend-bytes=1000000"]);
    let url = cluster.client_url(0);
    ctl(&url, "put t/a old");
    ctl(&url, "put t/a new");
    let value = random_text(100_000);
    assert!((0..20).any(|number| try_ctl(&url, &format!("put t/big{number} {value}")).is_err()));
    wait_until("the alarm is raised", || ctl(&url, "alarm list").contains("NOSPACE"));
    archive.wait_for(3).unwrap();

    let unheld = revert(&archive, &url, &["--revision=2", "--no-hold"]);
    assert!(!unheld.success() && unheld.stderr.contains("the deletions are done"), "{}", unheld.text());
    assert_eq!(ctl(&url, "get t/ --prefix"), "t/a\nnew\n");
    let held = revert(&archive, &url, &["--revision=2"]);
    assert!(held.success(), "{}", held.text());
    assert_eq!(ctl(&url, "get t/ --prefix"), "t/a\nold\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_run_completes_a_revert_that_has_died() {
    let (cluster, archive) = start(1, &[]);
    let url = cluster.client_url(0);
    ctl(&url, "put t/a old");
    ctl(&url, "put t/a new");
    archive.wait_for(3).unwrap();
    let mut service = PrefixesClient::connect(url.clone()).await.unwrap();
    service.hold(HoldRequest { prefix: "t/".into(), id: 1, target: 2 }).await.unwrap();

    wait_until("the doctor knows of the hold", || doctor(&url, "").contains("--prefix --revision 2 --yes"));
    assert!(try_ctl(&url, "get t/a --command-timeout=200ms").is_err());
    // An age means a later state by now.
    let second = revert(&archive, &url, &["--time=1ms"]);
    assert!(second.success(), "{}", second.text());
    assert_eq!((ctl(&url, "get t/ --prefix"), rows(&url, "")), ("t/a\nold\n".to_owned(), json!([])));
}

#[test]
fn a_revert_outlasts_a_rate_limit_and_ignores_the_limits_of_its_prefix() {
    let (cluster, archive) = start(1, &["--client-requests-per-second-per-address=5"]);
    let url = cluster.client_url(0);
    let patient = |line: &str| eventually(line, || try_ctl(&url, line).ok());
    (0..8).for_each(|number| drop(patient(&format!("put t/{number} old"))));
    patient("del t/ --prefix");
    patient("prefix limit t/ --bytes 1");
    archive.wait_for(10).unwrap();
    let done = revert(&archive, &url, &["--revision=9", "--max-txn-ops=1"]);
    assert!(done.success(), "{}", done.text());
    assert_eq!(patient("get t/ --prefix --print-value-only"), "old\n".repeat(8));
}

#[test]
fn a_user_may_revert_what_one_transaction_can_and_is_told_the_alternative_to_a_hold() {
    let (cluster, archive) = start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    "put t/a old;put t/a new;put t/b new;user add ann:a;role add app;user grant-role ann app;role grant-permission app readwrite t/ --prefix"
        .split(';')
        .for_each(|line| drop(ctl(&url, line)));
    enable_auth(&url);
    archive.wait_for(4).unwrap();
    let refused = revert(&archive, &url, &["--revision=2", "--user=ann:a", "--max-txn-ops=1"]);
    assert!(!refused.success() && refused.stderr.contains("add --no-hold"), "{}", refused.text());
    assert_eq!(ctl(&url, "--user=ann:a get t/a"), "t/a\nnew\n");
    assert!(revert(&archive, &url, &["--revision=2", "--user=ann:a"]).success());
    assert_eq!(ctl(&url, "--user=ann:a get t/ --prefix"), "t/a\nold\n");
}
