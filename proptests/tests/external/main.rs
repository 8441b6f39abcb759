//! The differential test: sends the same random operations to etcd and to Cairn, and compares every response, error
//! and watch event. It needs `etcd` on the `PATH`.
//!
//! `CAIRN_DIFF_SEED` (default 1) and `CAIRN_DIFF_OPS` (default 20000) select the run. [`exceptions`] lists the
//! allowed differences. After a difference the list of operations is shrunk, with new servers for each attempt.

#![allow(clippy::unwrap_used)]

mod exceptions;
mod ops;
mod run;
mod watches;

use std::path::Path;

use cairn_harness::{Cluster, programs};
use cairn_proptests::{check, config, minimal_failure, operations};
use proptest::test_runner::{Config, RngSeed};

use crate::run::Run;

/// How long a failure is shrunk. The smallest failing list so far is reported after that time.
const SHRINK_MILLIS: u32 = 300_000;

fn variable(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(value) => value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")),
        Err(_) => default,
    }
}

fn single_case(seed: u64) -> Config {
    Config { cases: 1, rng_seed: RngSeed::Fixed(seed), max_shrink_time: SHRINK_MILLIS, ..config(1) }
}

/// Starts a new server from each binary, and passes a comparison of the two to `body`.
fn compare(etcd: &Path, ours: &Path, body: impl AsyncFnOnce(&mut Run<'_>)) {
    let [etcd, ours] = [etcd, ours].map(|binary| Cluster::start(binary, 1, &[]).unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { body(&mut Run::new(&etcd, &ours).await).await });
}

#[test]
fn cairn_and_etcd_respond_identically_to_random_operations() {
    let (etcd, cairn) = (programs::etcd().unwrap(), programs::cairn().unwrap());
    let seed = variable("CAIRN_DIFF_SEED", 1);
    let count = usize::try_from(variable("CAIRN_DIFF_OPS", 20_000)).unwrap();
    println!("CAIRN_DIFF_SEED={seed} CAIRN_DIFF_OPS={count}");
    check(single_case(seed), operations(ops::op(), count..=count), |ops| {
        compare(&etcd, &cairn, async |run| {
            run.play(&ops).await;
            println!("{} operations had equal results; successful on etcd: {:?}", ops.len(), run.succeeded);
        });
    });
}

/// Checks the test itself, with etcd on both sides.
#[test]
fn a_write_to_only_one_server_is_detected_and_the_failure_shrinks() {
    let etcd = programs::etcd().unwrap();
    let inputs = || operations(ops::op(), 100..=100);
    check(single_case(7), inputs(), |ops| compare(&etcd, &etcd, async |run| run.play(&ops).await));
    let failure = minimal_failure(single_case(7), inputs(), |ops| {
        compare(&etcd, &etcd, async |run| {
            run.put_on_our_side_only("a/1").await;
            run.play(&ops).await;
        });
    });
    let (ops, message) = failure.expect("the additional write was not detected");
    assert!(ops.is_empty() && message.contains("the servers differ"), "{ops:?}: {message}");
}
