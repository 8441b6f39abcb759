//! Starts, stops and kills members through the harness, and records each event on the report's timeline.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use cairn_checkers::page::Kind;
use cairn_harness::client::retry;
use cairn_harness::{Binary, Cluster, Error, Leader, Member, Ports, Result, Signal, TIMEOUT};
use tempfile::TempDir;

use crate::report;

/// Substrings that mark a log line as an error or a panic, in etcd's log formats and in Cairn's.
const ERROR_MARKERS: [&str; 9] = [
    "\"level\":\"error\"",
    "\"level\":\"fatal\"",
    "\"level\":\"panic\"",
    "\"level\":\"dpanic\"",
    " E | ",
    " C | ",
    "panicked at",
    "panic:",
    " ERROR ",
];

/// Starts `size` members with additional `flags` and waits until all are healthy.
///
/// # Errors
/// A member does not become healthy.
pub fn start_cluster(binary: &Binary, size: usize, flags: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::new(&binary.path, &Ports::for_members(size), flags)?;
    cluster.members.iter_mut().try_for_each(spawn)?;
    cluster.start_all().map_err(|error| with_logs(&cluster, error))?;
    Ok(cluster)
}

/// Adds a member to the running cluster, starts it and promotes it if it is a learner. Returns the time from its start
/// until it is healthy and has caught up.
///
/// # Errors
/// One of these steps fails or times out.
pub async fn grow(cluster: &mut Cluster, name: &str, ports: Ports, is_learner: bool) -> Result<Duration> {
    let (leader, new) = (leader(cluster).await?.index, cluster.members.len());
    let member = cluster.new_member(name, ports);
    let id = cluster.announce(&member, is_learner).await?;
    let begin = Instant::now();
    cluster.members.push(member);
    spawn(&mut cluster.members[new])?;
    if is_learner {
        // A learner rejects linearizable reads, so its /health may stay false until it is promoted.
        let client = cluster.client(leader);
        retry(&format!("promote {name}"), || client.member_promote(id)).await?;
    }
    cluster.members[new].wait_healthy_async(TIMEOUT).await?;
    cluster.wait_caught_up(new, leader, TIMEOUT).await?;
    Ok(begin.elapsed())
}

/// Starts a member's process without waiting for it.
///
/// # Errors
/// The member is already running, or the process cannot be started.
pub fn spawn(member: &mut Member) -> Result<()> {
    spawn_with(member, &[])
}

/// Like [`spawn`], with additional flags for this start only.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_with(member: &mut Member, flags: &[&str]) -> Result<()> {
    member.spawn_with(flags)?;
    mark(member, Kind::Up, "starts");
    Ok(())
}

/// Sends SIGKILL and waits until the process is gone.
pub fn kill(member: &mut Member) {
    if member.is_running() {
        fault(member, "SIGKILL");
        mark(member, Kind::Down, "SIGKILL");
    }
    member.kill();
}

/// Sends SIGTERM and waits for the exit.
///
/// # Errors
/// The process does not exit in time.
pub async fn terminate(member: &mut Member) -> Result<ExitStatus> {
    member.process().signal(Signal::TERM);
    mark(member, Kind::Down, "SIGTERM");
    member.process().wait_exit_async(TIMEOUT).await
}

/// Records a fault that the caller injects itself.
pub fn fault(member: &Member, description: &str) {
    mark(member, Kind::Fault, description);
}

/// Records that a member's process has ended.
pub(crate) fn down(member: &Member, reason: &str) {
    mark(member, Kind::Down, reason);
}

fn mark(member: &Member, kind: Kind, text: &str) {
    report::mark(&member.client_url(), &member.name, kind, text);
}

/// Waits for a leader and records it.
///
/// # Errors
/// No member becomes the leader in time.
pub async fn leader(cluster: &Cluster) -> Result<Leader> {
    let leader = cluster.leader_async().await?;
    let member = &cluster.members[leader.index];
    report::leader(&member.client_url(), &member.name, leader.term);
    Ok(leader)
}

/// Returns the lines of a log that report an error or a panic.
pub fn error_lines(log: &str) -> impl Iterator<Item = &str> {
    log.lines().filter(|line| ERROR_MARKERS.iter().any(|marker| line.contains(marker)))
}

/// Adds the members' logged errors and the ends of their logs to an error, and saves the complete logs.
pub fn with_logs(cluster: &Cluster, mut error: Error) -> Error {
    for member in &cluster.members {
        // List the errors separately, because a backtrace can push them out of the log's tail.
        for line in error_lines(&member.log()) {
            error = error.with(format_args!("{}: {line}", member.name));
        }
    }
    error.with(cluster.log_tails()).with(match save_logs(cluster) {
        Ok(path) => format!("complete logs: {}", path.display()),
        Err(error) => format!("the complete logs could not be saved: {error}"),
    })
}

/// Copies all logs to a directory that outlives the cluster.
fn save_logs(cluster: &Cluster) -> std::io::Result<PathBuf> {
    let saved = TempDir::with_prefix("cairn-jepsen-logs-")?.keep();
    copy_logs(cluster, &saved)?;
    Ok(saved)
}

/// Copies all logs to the directory `saved`.
pub(crate) fn copy_logs(cluster: &Cluster, saved: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(cluster.directory())? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            std::fs::copy(entry.path(), saved.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Returns the segment files of a member's write-ahead log in order. The last segment is the active one.
///
/// # Errors
/// The log's directory cannot be read.
pub fn wal_segments(member: &Member) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(member.data_dir.join("member/wal"))?;
    let paths = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let mut segments: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect();
    segments.sort();
    Ok(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_found_in_both_log_formats() {
        let log = "{\"level\":\"info\"}\n{\"level\":\"error\",\"a\":1}\n2026 E | raft: x\nthread 'a' panicked at b\n";
        assert_eq!(error_lines(log).count(), 3);
    }
}
