//! Tests that need `etcd` 3.5 or older on the `PATH`, or root and writable cgroups.

mod support;

use cairn_benches::scenario::{LatencyBound, Lists};
use cairn_harness::Binary;
use cairn_harness::programs::etcd;

use self::support::{MACHINE, check_http_loads, check_loads_with_credentials};

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_over_http1_on_etcd() {
    let _machine = MACHINE.lock().await;
    check_http_loads(&etcd().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_run_with_certificates_and_with_users_on_etcd() {
    let _machine = MACHINE.lock().await;
    check_loads_with_credentials(&etcd().unwrap()).await;
}

/// The responses add up to twice the server's memory limit. Latency is not checked, because the machine is shared.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_lists_complete_within_a_memory_limit() {
    let _machine = MACHINE.lock().await;
    let scenario = Lists {
        clients: 20,
        keys: 10_000,
        value_bytes: 1024,
        memory_mib: 96,
        seconds_max: 300,
        p99_ratio_max: LatencyBound(None),
        alone: true,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}
