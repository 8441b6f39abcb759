//! Measures the write throughput of three real members on this host, with their network and their syncs.
//!
//! `cluster/put/CLIENTS` is the time in which each of CLIENTS concurrent clients completes one put of 256 bytes at the
//! leader. `elem/s` is puts per second.

use std::time::{Duration, Instant};

use cairn_harness::{Cluster, programs};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

fn cluster(criterion: &mut Criterion) {
    let server = programs::cairn().expect("the server builds");
    let cluster = Cluster::start(&server, 3, &[]).expect("the members start");
    let leader = cluster.leader().expect("the members elect a leader");
    let runtime = Runtime::new().expect("the runtime starts");
    let client = runtime.block_on(async { cluster.client(leader) });
    let mut group = criterion.benchmark_group("cluster");
    group.sample_size(10).warm_up_time(Duration::from_secs(1));
    for clients in [1, 16, 256] {
        let write = async |puts: u64| {
            let started = Instant::now();
            let tasks = (0..clients).map(|number| {
                let (client, key, value) = (client.clone(), format!("bench/{number}"), "v".repeat(256));
                async move {
                    for _ in 0..puts {
                        client.put(&key, &value).await.or_fail("put").expect("the cluster is healthy");
                    }
                }
            });
            JoinSet::from_iter(tasks).join_all().await;
            started.elapsed()
        };
        group.throughput(Throughput::Elements(clients));
        group.bench_function(format!("put/{clients}"), |b| {
            b.iter_custom(|puts| runtime.block_on(write(puts)))
        });
    }
}

criterion_group!(benches, cluster);
criterion_main!(benches);
