//! The incidents that a client causes. The client uses another member than the operator does.

use cairn_harness::TIMEOUT;
use cairn_harness::client::{Client, prefix_range, prefix_watcher, revision};
use cairn_harness::random_text;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::site::{Site, many, repeat, wait};

pub(super) fn hot_key(site: &mut Site<'_>) {
    let (client, address) = site.client(1);
    let _load = repeat(&client, 10, |client, _| async move { client.put("/jobs/counter", "1").await });
    site.await_top("keys", None, &[("name", "/jobs/counter"), ("client", &address)]);
}

pub(super) fn full_list(site: &mut Site<'_>) {
    let (writer, _) = site.client(0);
    many(&writer, 200, |client, number| put(client, format!("/pods/{number}"), 5000));
    let (client, address) = site.client(2);
    // The client sends fewer requests than the innocent one.
    let _load = repeat(&client, 250, |client, _| async move { client.range(prefix_range("/")).await });
    site.await_top("clients", None, &[("name", &address)]);
}

pub(super) fn stuck_watcher(site: &mut Site<'_>) {
    let (healthy, _) = site.client(1);
    let _reader = repeat(&healthy, 0, |client, _| async move {
        let mut watch = client.watch(vec![prefix_watcher("/app/", 0)]).await.expect("the watch opens");
        while watch.next_response().await.is_ok() {}
    });
    // The client has its own runtime, whose end closes the connection like the exit of a process.
    let program = Runtime::new().expect("a runtime can be created");
    let _watch = program.block_on(async {
        let stuck = Client::with_small_windows(&site.url(1), TIMEOUT);
        let mut watch = stuck.watch(vec![prefix_watcher("/events/", 0)]).await.expect("the watch opens");
        watch.next_response().await.expect("the watcher is created");
        watch
    });
    for number in 0..100 {
        wait(put(healthy.clone(), format!("/events/{number}"), 20_000));
    }
    site.await_cause("stuck_watcher", &["m1"]);
    site.await_top("watchers", None, &[("name", "/events/"), ("member", "m1")]);
    program.shutdown_background();
}

pub(super) fn lease_leak(site: &mut Site<'_>) {
    let (client, address) = site.client(1);
    let leases = many(&client, 1200, |client, _| async move {
        client.grant(86_400).await.or_fail("grant").expect("the lease is granted").id
    });
    site.await_cause("lease_leak", &[]);
    site.await_top("clients", Some("leases"), &[("name", &address)]);
    many(&client, leases.len(), |client, number| {
        let id = leases[number];
        async move { client.revoke(id).await }
    });
}

pub(super) fn no_compaction(site: &mut Site<'_>) {
    let (client, _) = site.client(1);
    many(&client, 450, |client, _| put(client, "/state/blob".to_owned(), 50_000));
    let finding = site.await_cause("no_compaction", &[]);
    site.await_top("space", None, &[("name", "/state/"), ("key", "/state/blob")]);
    site.follow(&finding);
    // The measurement has confirmed the finding, so the operator follows the manual.
    let (status, _) = site.poll("endpoint status", |status| status.is_array());
    let compaction = format!("compact --physical {}", status[0]["Status"]["header"]["revision"]);
    for line in [compaction.as_str(), "defrag --cluster"] {
        site.ctl(&format!("{line} --command-timeout 10m")).into_result().expect("the space is freed");
    }
}

pub(super) fn growth(site: &mut Site<'_>) {
    let (client, _) = site.client(1);
    let mut load = repeat(&client, 100, |client, round| put(client, format!("/logs/{round}"), 60_000));
    let finding = site.await_cause("quota_low", &[]);
    assert!(finding["title"].to_string().contains("reaches its quota in about"), "{finding}");
    wait(load.shutdown());
    site.await_top("space", None, &[("name", "/logs/")]);
    let deleted = wait(client.delete_prefix("/logs/")).or_fail("delete").expect("the keys are deleted");
    let compacted = site.ctl(&format!("compact --physical {}", revision(&deleted.header)));
    compacted.into_result().expect("the history is compacted");
}

pub(super) fn full_quota(site: &mut Site<'_>) {
    let (client, _) = site.client(1);
    let value = random_text(1_000_000);
    let refused =
        (0..500).find(|number| wait(client.put(&format!("/files/{number}"), &value)).ok().is_none());
    assert!(refused.is_some(), "the quota stops the writes");
    site.await_cause("no_space", &[]);
    site.await_top("space", None, &[("name", "/files/")]);
    let deleted = wait(client.delete_prefix("/files/")).or_fail("delete").expect("the keys are deleted");
    let compaction = format!(" {} --endpoints=", revision(&deleted.header));
    let remedy = |diagnosis: &Value| {
        let mut findings = diagnosis["findings"].as_array().into_iter().flatten();
        findings
            .find(|it| it["kind"] == "no_space" && it["commands"].to_string().contains(&compaction))
            .cloned()
    };
    let (diagnosis, _) = site.poll("doctor", |it| remedy(it).is_some());
    site.follow(&remedy(&diagnosis).expect("the poll has found it"));
}

async fn put(client: Client, key: String, bytes: usize) {
    client.put(&key, &random_text(bytes)).await.or_fail("put").expect("the key is stored");
}
