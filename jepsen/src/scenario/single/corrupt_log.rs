//! Corrupts a follower's log while the follower is down. The follower must fetch the entries from the other
//! members.
//!
//! The corruption is in one of the last entries written under load, so the backend usually does not contain
//! its effect yet.

use std::fs;
use std::time::Duration;

use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Cluster, Error, Member, Result, TIMEOUT, random_text};

use super::Row;
use crate::control;
use crate::workload::Workloads;

pub(super) const VALUE_BYTES: usize = 512;
/// The server logs this message when all entries are repaired.
const REPAIRED: &str = "repaired the log from other members";
/// The server logs this message when it finds the corruption.
const DAMAGED: &str = "an entry of the log is damaged";

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut repaired = 0;
    for round in 1..=row.rounds {
        load.wait_for_operations(row.between, &format!("round {round}")).await?;
        let leader = control::leader(cluster).await?.index;
        let follower = (leader + 1) % 3;
        let member = &mut cluster.members[follower];
        control::kill(member);
        corrupt_log(member)?;
        control::fault(member, "a bit of its log is flipped");
        control::spawn(member)?;
        member.wait_healthy_async(TIMEOUT).await?;
        let (name, log) = (member.name.clone(), member.log());
        cluster.wait_caught_up(follower, leader, TIMEOUT).await?;
        // If the backend was flushed just before the kill, the entry is not needed and is not repaired.
        if let (Some(damaged), Some(repair)) = (time_of(&log, DAMAGED), time_of(&log, REPAIRED)) {
            repaired += 1;
            figures.add(format!("round {round}: {name} repaired after"), ms(repair.saturating_sub(damaged)));
        }
    }
    if repaired * 2 < row.rounds {
        return Err(Error::new(format!("only {repaired} of {} logs were repaired", row.rounds)));
    }
    Ok(figures)
}

/// Flips a bit in one of the last values of the log.
fn corrupt_log(member: &Member) -> Result<()> {
    let segments = control::wal_segments(member)?;
    let segment = segments.last().ok_or_else(|| Error::new("the log has no segments"))?;
    let mut bytes = fs::read(segment)?;
    let padding = random_text(VALUE_BYTES).into_bytes();
    // Skip the last values: the SIGKILL may have interrupted their append, which then needs no repair.
    let offset = (0..bytes.len()).rev().filter(|at| bytes[*at..].starts_with(&padding)).nth(20);
    let offset = offset.ok_or_else(|| Error::new("the log contains no values"))?;
    bytes[offset + 5] ^= 4;
    fs::write(segment, bytes)?;
    Ok(())
}

/// Returns the time of day of the first log line that contains `what`.
fn time_of(log: &str, what: &str) -> Option<Duration> {
    let line = log.lines().find(|line| line.contains(what))?;
    let (_, rest) = line.split_once("\"ts\":\"")?;
    let clock = rest.get(11..23)?;
    let mut parts = clock.split([':', '.']).map(|part| part.parse::<u64>().ok());
    let (hours, minutes, seconds, millis) = (parts.next()??, parts.next()??, parts.next()??, parts.next()??);
    Some(Duration::from_millis(((hours * 60 + minutes) * 60 + seconds) * 1000 + millis))
}
