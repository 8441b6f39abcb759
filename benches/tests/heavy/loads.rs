//! Every load must complete all its operations against a real server.

use cairn_benches::load;
use cairn_benches::options::{Consistency, Kind, LoadOptions};
use cairn_benches::security::Security;
use cairn_harness::programs::cairn;

use crate::checks::{MACHINE, check_http_loads, check_loads_with_credentials};
use crate::support::{options, run, start};

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_of_variable_size_are_read_back() {
    let _machine = MACHINE.lock().await;
    let testbed = start(&cairn().unwrap(), 1, Security::Open).await;
    let options = LoadOptions {
        key_size: "10-64".parse().expect("a size"),
        val_size: "0-2000:0.9".parse().expect("a size"),
        zipf: Some(0.99),
        ..options(&testbed)
    };
    for kind in [
        Kind::Range { consistency: Consistency::L, rows: 50 },
        Kind::Mixed { consistency: Consistency::L, read_percent: 50 },
        Kind::Put,
    ] {
        run(kind, &options).await;
    }
    let watch = Kind::Watch { streams: 1, watchers: 1 };
    let rejected = load::run(watch, &options).await.map(drop);
    assert!(rejected.is_err_and(|error| error.to_string().contains("8 bytes")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_runs_on_all_members_after_the_leader_is_restarted() {
    let _machine = MACHINE.lock().await;
    let mut testbed = start(&cairn().unwrap(), 3, Security::Open).await;
    let leader = testbed.cluster.leader_async().await.unwrap().index;
    testbed.cluster.members[leader].kill();
    testbed.restart(leader).await.unwrap();
    let options = LoadOptions { endpoints: testbed.cluster.client_urls(), ..options(&testbed) };
    run(Kind::Put, &options).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_over_http1() {
    let _machine = MACHINE.lock().await;
    check_http_loads(&cairn().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_with_certificates_and_with_users() {
    let _machine = MACHINE.lock().await;
    check_loads_with_credentials(&cairn().unwrap()).await;
}
