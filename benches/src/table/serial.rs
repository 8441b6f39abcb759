//! The row of the leader's serial work under the saturating loads of etcd's `benchmark`.
//!
//! Any thread may run the event loop, so its share comes from the stacks of a CPU profile. The shares of the single
//! threads come from `/proc`, and include the time in which those threads run the loop.

use std::fs;
use std::time::{Duration, Instant};

use cairn_harness::Member;
use cairn_harness::usage::TICKS;

use super::MEMBERS;
use super::benchmark::{Load, Tool};
use super::options::TableOptions;
use super::profile::Profile;
use crate::error::BenchError;
use crate::runner::{Bound, Figure, Server};
use crate::security::Security;
use crate::testbed::Testbed;

/// The threads of which a member has only one, on any number of cores.
const THREADS: [&str; 4] = ["log", "storage", "peers-0", "clients-busy"];

pub(super) async fn measure(options: &TableOptions, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let profiled = |member: &mut Member| member.flags.push("--enable-pprof".to_owned());
    let testbed =
        Testbed::start_with(&server.binary.path, &options.dir, MEMBERS, Security::Open, profiled).await?;
    let (tool, cluster) = (Tool { options, testbed: &testbed }, &testbed.cluster);
    let leader = cluster.leader_async().await?;
    let (url, pid) = (cluster.client_url(leader.index), testbed.pids()[leader.index]);
    let file = cluster.directory().join("profile.gz");
    // The first profile starts late, because the server must load its unwinding tables.
    Profile::fetch(&url, Duration::from_secs(1), &file).await?;
    let time = options.kubernetes_duration;
    let mut figures = Vec::new();
    for (load, must, aim) in [(Load::Put, 25.0, 15.0), (Load::Get, 10.0, 3.0)] {
        testbed.settle().await?;
        let (profile, (used, shares), ()) = tokio::try_join!(
            Profile::fetch(&url, time, &file),
            thread_shares(pid, time),
            repeat(&tool, load, time)
        )?;
        let serial = profile.time_in(is_event_loop);
        if serial.is_zero() {
            return Err(BenchError::Failed(
                "no sample has inbox::Shared::run; is it inlined or stripped?".to_owned(),
            ));
        }
        let percent = 100.0 * serial.div_duration_f64(profile.total());
        figures.push(Figure::new(format!("{load:?}: event loop, %"), percent).bounded(
            Bound::Below,
            must,
            aim,
        ));
        for (thread, share) in THREADS.iter().zip(shares) {
            figures.push(Figure::new(format!("{load:?}: thread {thread}, %"), 100.0 * share));
        }
        figures.push(Figure::new(format!("{load:?}: sampled CPU s"), profile.total().as_secs_f64()));
        figures.push(Figure::new(format!("{load:?}: used CPU s"), used));
    }
    if cluster.leader_async().await? != leader {
        return Err(BenchError::Failed("the leader changed".to_owned()));
    }
    Ok(figures)
}

/// Repeats a load for at least `time`. The tool reports its errors only if it runs to its end.
async fn repeat(tool: &Tool<'_>, load: Load, time: Duration) -> Result<(), BenchError> {
    let started = Instant::now();
    while started.elapsed() < time {
        tool.saturate(load).await?;
    }
    Ok(())
}

/// The spelling of the type's parameter depends on the compiler, which may also add a suffix after a dot.
fn is_event_loop(function: &str) -> bool {
    let name = function.split_once('.').map_or(function, |(name, _)| name);
    name.contains("driver::inbox::Shared<") && name.ends_with(">::run")
}

/// Returns the CPU seconds that a process uses during `time`, and the share of each of [`THREADS`].
async fn thread_shares(pid: u32, time: Duration) -> Result<(f64, Vec<f64>), BenchError> {
    let (total_before, before) = ticks(pid).map_err(BenchError::io("inspecting the leader"))?;
    tokio::time::sleep(time).await;
    let (total_after, after) = ticks(pid).map_err(BenchError::io("inspecting the leader"))?;
    let total = total_after - total_before;
    let shares = after.iter().zip(before).map(|(after, before)| (after - before) / total);
    Ok((total / TICKS as f64, shares.collect()))
}

/// Returns the CPU time of a process and of each of [`THREADS`]. A thread that does not exist has none.
fn ticks(pid: u32) -> std::io::Result<(f64, [f64; THREADS.len()])> {
    let mut threads = [0.0; THREADS.len()];
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        // The thread may exit meanwhile.
        let stat = fs::read_to_string(task?.path().join("stat")).unwrap_or_default();
        if let Some((name, ticks)) = parse_stat(&stat)
            && let Some(index) = THREADS.iter().position(|thread| *thread == name)
        {
            threads[index] += ticks;
        }
    }
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, total) = parse_stat(&stat).ok_or(std::io::ErrorKind::InvalidData)?;
    Ok((total, threads))
}

/// Returns the name, and the sum of the user and the system time.
fn parse_stat(stat: &str) -> Option<(&str, f64)> {
    let (_, rest) = stat.split_once('(')?;
    let (name, fields) = rest.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11).map_while(|field| field.parse::<f64>().ok());
    Some((name, times.next()? + times.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_loop_is_told_from_its_callers() {
        assert!(is_event_loop("cairn_server::driver::inbox::Shared<M>::run"));
        assert!(is_event_loop("<cairn_server::driver::inbox::Shared<Driver>>::run.cold"));
        assert!(!is_event_loop("cairn_server::driver::inbox::Shared<M>::run_dedicated_thread"));
    }

    #[test]
    fn a_thread_has_its_user_and_system_time() {
        assert_eq!(parse_stat("7 (peers-0) S 1 2 3 4 5 6 7 8 9 10 150 25 9 9"), Some(("peers-0", 175.0)));
        assert_eq!(parse_stat(""), None);
    }
}
