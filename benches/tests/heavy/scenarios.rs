//! The stress scenarios with small sizes.
//!
//! A shared machine makes latencies and rates unreliable, so `.ci/full latencies` checks their bounds.
//! `cairn-bench` has the full sizes and the bounds as its defaults.

use cairn_benches::scenario::{Big, HalfOpen, LatencyBound, Overload, Stalls};
use cairn_harness::Binary;

use crate::checks::MACHINE;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_range_returns_every_key_and_causes_no_election() {
    let _machine = MACHINE.lock().await;
    let scenario = Big {
        keys: 20_000,
        value_bytes: 256,
        members: 3,
        seconds: 1,
        putters: 4,
        p99_ratio_max: LatencyBound(None),
        alone: true,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_client_causes_no_election_and_no_expiry() {
    let _machine = MACHINE.lock().await;
    let scenario = Overload {
        load_factor: 20.0,
        clients: 8,
        leases: 10,
        ttl: 3,
        rounds: 2,
        phase_ms: 1_500,
        throughput_min: 0.0,
        p99_ratio_max: LatencyBound(None),
        members: 1,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn expensive_requests_cause_no_election() {
    let _machine = MACHINE.lock().await;
    let scenario = Stalls {
        full: false,
        large_values: 30,
        streams: 50,
        events: 3_000,
        versions: 3_000,
        keys: 10_000,
        waiting: 2_000,
        put_ms: LatencyBound(None),
        resume_ms: LatencyBound(None),
        alone: true,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn half_open_connections_do_not_block_other_clients() {
    let _machine = MACHINE.lock().await;
    let scenario = HalfOpen {
        connections: 500,
        clients: 4,
        rounds: 4,
        phase_ms: 2_000,
        p99_ratio_max: LatencyBound(None),
        kib_per_connection: 60,
    };
    println!("{}", scenario.run(&Binary::under_test().unwrap()).await.unwrap());
}
