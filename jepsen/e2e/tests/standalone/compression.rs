//! The quota, the snapshots and the tools of a cluster that compresses.

use cairn_e2e::ctl::{Tool, ctl, output, restore_command, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Member, Ports, http};
use serde_json::Value;

const QUOTA: u64 = 2_000_000;
const VALUE_BYTES: u64 = 100_000;

fn status(url: &str) -> Value {
    serde_json::from_str::<Value>(&ctl(url, "compression status -w json")).unwrap()[0].take()
}

#[test]
fn a_new_cluster_holds_at_most_eight_times_its_quota_and_so_does_its_restore() {
    let quota = format!("--quota-backend-bytes={QUOTA}");
    let cluster = Side::Cairn.start(3, &[&quota]);
    let (url, value) = (cluster.client_url(0), "v".repeat(VALUE_BYTES as usize));
    wait_until("the cluster compresses", || status(&url)["enabled"] == true);
    let put = |number: &u64| try_ctl(&url, &format!("put k{number} {value}")).is_ok();
    let written = (0..1000).take_while(put).count() as u64 * VALUE_BYTES;
    assert!((4 * QUOTA..=8 * QUOTA).contains(&written), "{written}");
    let plain = eventually("the values are flushed", || {
        status(&url)["plainBytes"].as_u64().filter(|it| *it > written)
    });
    assert!(
        plain <= 8 * QUOTA + 8 * VALUE_BYTES
            && ctl(&url, "compression status").contains("needs a larger one in etcd")
    );
    wait_until("the metric follows", || {
        http::metric(&url, "cairn_backend_plain_size_bytes").unwrap() > written as f64
    });

    let file = cluster.directory().join("snapshot.db");
    ctl(&url, &format!("snapshot save {}", file.display()));
    assert!(file.metadata().unwrap().len() > written);
    let mut restored = Member::new(&Side::Cairn.binary(), cluster.directory(), "restored", Ports::free());
    output(&mut restore_command(Tool::Cairnctl.binary(), &file, &restored));
    restored.start().unwrap();
    let (copy, hash) = (restored.client_url(), |url: &str| ctl(url, "endpoint hashkv").replace(url, ""));
    assert!(status(&copy)["storedBytes"].as_u64().unwrap() < written / 4);
    assert_eq!((hash(&copy), ctl(&copy, "get k0 --print-value-only")), (hash(&url), value + "\n"));
    let doctor = run(&mut Tool::Cairnctl.command_at(&copy, "doctor")).text();
    assert!(!doctor.contains("compression enable"), "{doctor}");
}
