//! The rows of the steady load and of paged lists.

use super::loads::{Sample, Target, check_report, columns, cpu_us};
use crate::connection::{Access, Connections};
use crate::error::BenchError;
use crate::median::median;
use crate::report::mebibytes;
use crate::steady::{Class, INTERVALS, Objects, RATE, Run, SteadyLoad, add_member, list, sustained_rate};
use crate::testbed::Testbed;

/// The number of lists whose median is reported.
const LISTS: usize = 3;

/// Runs the load, then lists the small objects of the idle cluster, and finally searches for the highest rate.
pub(super) async fn full(target: Target<'_>) -> Result<Sample, BenchError> {
    let (testbed, keys) = (target.start(3).await?, target.options.keys as usize / 10);
    let (mut load, run) = run(target, &testbed, keys).await?;
    let mut values = vec![
        cpu_us(&run.report),
        run.report.latency_us.p50 as f64,
        run.report.latency_us.p99 as f64,
        run.compaction_ms(),
        mebibytes(run.database_bytes),
    ];
    for revision in [0, load.compacted()] {
        let mut times = Vec::new();
        for _ in 0..LISTS {
            times.push(list(&load.member(), keys, revision).await?.as_secs_f64() * 1e3);
        }
        values.push(median(&times));
    }
    values.push(sustained_rate(&mut load, target.options.duration).await?);
    Ok(Sample::with_loads(values, vec![("update", columns(&run.report))]))
}

pub(super) async fn tenth(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(3).await?;
    let (_, Run { report, .. }) = run(target, &testbed, target.options.keys as usize / 100).await?;
    let values = vec![cpu_us(&report), report.latency_us.p99 as f64];
    Ok(Sample::with_loads(values, vec![("update", columns(&report))]))
}

/// Runs the load from the addition of a fourth member to its promotion.
pub(super) async fn join(target: Target<'_>) -> Result<Sample, BenchError> {
    let (mut testbed, options) = (target.start(3).await?, target.options);
    // 550,000 objects of each kind and their history have 2 GB.
    let mut load =
        SteadyLoad::create(&testbed, options.keys as usize * 11 / 20, options.compaction_interval).await?;
    // These entries also make etcd truncate its log, so that it sends a snapshot.
    load.build_history(RATE).await?;
    testbed.settle().await?;
    // A compaction would determine etcd's p99, with or without a new member.
    load.stop_compacting();
    let ((), took, Run { report, database_bytes, .. }) =
        load.run_during(RATE, add_member(&mut testbed.cluster)).await?;
    let p99 = report.latency_us.p99 as f64 / 1e3;
    let values = vec![p99, took.as_secs_f64(), mebibytes(database_bytes), report.failures() as f64];
    Ok(Sample::with_loads(values, vec![("update", columns(&report))]))
}

/// Compares the time of a list in a small and a large store. Both servers run at once and their lists alternate,
/// because the speed of the machine varies over time.
pub(super) async fn list_growth(target: Target<'_>) -> Result<Sample, BenchError> {
    let mut sizes = Vec::new();
    for keys in [target.options.keys as usize / 10, target.options.keys as usize] {
        let testbed = target.start(1).await?;
        let members = Connections::open(&[testbed.endpoint()], 1, &Access::default()).await?;
        Objects::default().grow(&members, Class::Small, keys).await?;
        sizes.push((testbed, members, keys, Vec::new()));
    }
    for _ in 0..LISTS {
        for (_, members, keys, times) in &mut sizes {
            times.push(list(&members.of(0), *keys, 0).await?.as_secs_f64() * 1e3);
        }
    }
    let (short, long) = (median(&sizes[0].3), median(&sizes[1].3));
    Ok(vec![long / short, short, long].into())
}

async fn run(target: Target<'_>, testbed: &Testbed, keys: usize) -> Result<(SteadyLoad, Run), BenchError> {
    let interval = target.options.compaction_interval;
    let mut load = SteadyLoad::create(testbed, keys, interval).await?;
    load.build_history(RATE).await?;
    let run = load.run(RATE, INTERVALS * interval).await?;
    Ok((load, Run { report: check_report(run.report)?, ..run }))
}
