//! The rows in which `strace` delays the return of each sync, in any language's runtime.
//!
//! `strace` selects calls by name. It delays `pwritev2`, which can sync with `RWF_DSYNC`, but not a plain write to a file
//! that was opened with `O_DSYNC`.
//!
//! Invariant: a run fails if its median update is faster than one sync, because the server has then escaped the delay.

use cairn_harness::{Member, programs};

use super::loads::{Sample, Target, columns};
use crate::error::BenchError;
use crate::report::Report;
use crate::security::Security;
use crate::steady::{INTERVALS, RATE, Run, SteadyLoad, highest_rate, list};
use crate::testbed::Testbed;

const SYNCS: &str = "fsync,fdatasync,pwritev2";
const UPDATE_RATE: f64 = 500.0;
const GET_RATE: f64 = 100.0;

/// Measures the latency of updates and of gets beside them, and then one list.
pub(super) async fn latency(target: Target<'_>, delay_ms: u64) -> Result<Sample, BenchError> {
    let (keys, interval) = (target.options.keys as usize / 10, target.options.compaction_interval);
    let (tracer, mut testbed) = (tracer(delay_ms)?, target.start(3).await?);
    let mut load = SteadyLoad::create(&testbed, keys, interval).await?;
    load.build_history(UPDATE_RATE).await?;
    testbed.restart_all(&tracer).await?;
    let mut load = load.reopen(&testbed).await?;
    // The first updates compete with the deferred work of the restart.
    load.run(UPDATE_RATE, interval / 10).await?;

    let gets = load.gets(GET_RATE, INTERVALS * interval);
    let (run, gets) = tokio::join!(load.run(UPDATE_RATE, INTERVALS * interval), gets);
    let report = check_delay(run?, delay_ms)?;
    let values = vec![
        report.latency_us.p50 as f64 / 1e3,
        report.latency_us.p99 as f64 / 1e3,
        gets.latency.value_at_quantile(0.99) as f64 / 1e3,
        list(&load.member(), keys, 0).await?.as_secs_f64() * 1e3,
        (report.failures() + gets.errors.values().sum::<u64>()) as f64,
    ];
    Ok(Sample { values, loads: vec![("update", columns(&report))] })
}

/// Searches for the highest rate.
pub(super) async fn rate(target: Target<'_>, delay_ms: u64) -> Result<Sample, BenchError> {
    let (tracer, options) = (tracer(delay_ms)?, target.options);
    let traced = |member: &mut Member| member.wrapper.clone_from(&tracer);
    let testbed = Testbed::start_with(target.binary, target.parent, 3, Security::Open, traced).await?;
    let mut load =
        SteadyLoad::create(&testbed, options.keys as usize / 10, options.compaction_interval).await?;
    // The first updates compete with the deferred work of writing the keys, and would end the search too early.
    check_delay(load.run(RATE, options.duration).await?, delay_ms)?;
    Ok(vec![highest_rate(&mut load, options.duration).await?].into())
}

/// Returns the command that runs a server with delayed syncs.
///
/// `-D` keeps the server the direct child, and `--seccomp-bpf` lets other system calls run at full speed. That filter
/// takes effect for a thread only after its first traced call, so the calls with which threads start are traced too.
fn tracer(delay_ms: u64) -> Result<Vec<String>, BenchError> {
    // The tracers detach from their parents. As descendants of this process, they do not count as a disturbance.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| BenchError::io("adopting the tracers")(error.into()))?;
    let words: [&str; 9] = [
        &programs::find("strace")?.display().to_string(),
        "-D",
        "--follow-forks",
        "--seccomp-bpf",
        "--output=/dev/null",
        "--quiet=all",
        "--signal=none",
        &format!("--trace={SYNCS},set_robust_list,sigaltstack"),
        &format!("--inject={SYNCS}:delay_exit={}", delay_ms * 1_000),
    ];
    Ok(words.map(str::to_owned).into())
}

fn check_delay(run: Run, delay_ms: u64) -> Result<Report, BenchError> {
    let p50 = run.report.latency_us.p50;
    if p50 < delay_ms * 1_000 {
        return Err(BenchError::Failed(format!(
            "the median update took {p50} us, so it waited for none of {SYNCS}"
        )));
    }
    Ok(run.report)
}
