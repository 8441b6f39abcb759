//! The rows of the steady load and of paged lists.

use cairn_harness::{Member, programs};

use super::loads::{Sample, Target, check_report, columns, cpu_us};
use crate::connection::{Access, Connections};
use crate::error::BenchError;
use crate::median::median;
use crate::report::mebibytes;
use crate::security::Security;
use crate::steady::{Class, Objects, RATE, Run, SteadyLoad, highest_rate, list};
use crate::testbed::Testbed;

/// The length of a run in compaction intervals.
const INTERVALS: u32 = 3;
/// The number of lists whose median is reported.
const LISTS: usize = 3;

/// The arguments with which `strace` delays the return of each sync by 2 ms, in any language's runtime.
///
/// `-D` keeps the server the direct child, and `--seccomp-bpf` lets other system calls run at full speed. That filter
/// takes effect for a thread only after its first traced call, so the calls with which threads start are traced too.
const SLOW_SYNCS: [&str; 8] = [
    "-D",
    "--follow-forks",
    "--seccomp-bpf",
    "--output=/dev/null",
    "--quiet=all",
    "--signal=none",
    "--trace=fsync,fdatasync,set_robust_list,sigaltstack",
    "--inject=fsync,fdatasync:delay_exit=2000",
];

/// Runs the load, then lists the small objects of the idle cluster, and finally searches for the highest rate.
pub(super) async fn full(target: Target<'_>) -> Result<Sample, BenchError> {
    let (testbed, keys) = (target.start(3).await?, target.options.keys as usize / 10);
    let (mut load, run) = run(target, &testbed, keys).await?;
    let mut values = vec![
        cpu_us(&run.report),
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
    values.push(highest_rate(&mut load, target.options.duration).await?);
    Ok(Sample { values, loads: vec![("update", columns(&run.report))] })
}

pub(super) async fn tenth(target: Target<'_>) -> Result<Sample, BenchError> {
    let testbed = target.start(3).await?;
    let (_, Run { report, .. }) = run(target, &testbed, target.options.keys as usize / 100).await?;
    let values = vec![cpu_us(&report), report.latency_us.p99 as f64];
    Ok(Sample { values, loads: vec![("update", columns(&report))] })
}

pub(super) async fn slow_syncs(target: Target<'_>) -> Result<Sample, BenchError> {
    let strace = programs::find("strace")?.display().to_string();
    // The tracers detach from their parents. As descendants of this process, they do not count as a disturbance.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| BenchError::io("adopting the tracers")(error.into()))?;
    let traced = |member: &mut Member| {
        member.wrapper = [strace.clone()].into_iter().chain(SLOW_SYNCS.map(str::to_owned)).collect();
    };
    let testbed = Testbed::start_with(target.binary, target.parent, 3, Security::Open, traced).await?;
    let options = target.options;
    let mut load =
        SteadyLoad::create(&testbed, options.keys as usize / 10, options.compaction_interval).await?;
    // The first updates compete with the deferred work of writing the keys, and would end the search too early.
    load.run(RATE, options.duration).await?;
    Ok(vec![highest_rate(&mut load, options.duration).await?].into())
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
    load.build_history().await?;
    let run = load.run(RATE, INTERVALS * interval).await?;
    Ok((load, Run { report: check_report(run.report)?, ..run }))
}
