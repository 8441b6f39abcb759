//! Measures the simulator: three members with the real storage engine on simulated disks, 50 operations per
//! second, all checks enabled and no faults.
//!
//! `simulation/steady` is the time for ten simulated seconds, and `elem/s` is simulated seconds per second.
//! This benchmark runs without madsim. `cargo sim speed` measures the same workload on madsim, in
//! cluster-hours per CPU minute.

use std::time::Duration;

use cairn_sim::{Options, run};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

const SECONDS: u64 = 10;
const OPERATIONS: u64 = 50;

fn simulation(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("simulation");
    group.sample_size(10).warm_up_time(Duration::from_millis(500));
    group.measurement_time(Duration::from_secs(10));
    group.throughput(Throughput::Elements(SECONDS));
    let mut seed = 0;
    group.bench_function("steady", |b| {
        b.iter(|| {
            seed += 1;
            let report = run(Options::steady(seed, SECONDS, OPERATIONS));
            assert_eq!(report.violation, None);
            report.hash
        });
    });
    group.finish();
}

criterion_group!(benches, simulation);
criterion_main!(benches);
