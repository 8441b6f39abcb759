//! The findings that clients cause. `resources` adds the client, if the caller may know it.

use crate::finding::Severity::{Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::report::{Cluster, Report};
use crate::text::{duration, plural};
use crate::trend::Recent;

const TOP_CLIENTS: &str = "cairnctl top clients --once";
/// A request that spends this many seconds in one stage is slow.
const STAGE_SLOW: f64 = 0.15;
/// A watcher that reads its stream gets each event within this many seconds.
const WATCH_LAG_MAX: u64 = 15;
const LEAKED_LEASES_MIN: u64 = 1000;
/// Leases with a shorter TTL, in seconds, either expire soon or are sessions that a client keeps alive.
const LEAKED_TTL_MIN: u64 = 300;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::from_iter(cluster.recent().find_map(|(_, report, recent)| leases(report, recent)));
    for (member, report, recent) in cluster.recent() {
        let name = member.label();
        let all = [reads(name, recent), queue(name, recent), refusals(name, recent), watchers(name, report)];
        found.extend(all.into_iter().flatten().map(|finding| finding.on([member])));
    }
    found
}

fn leases(report: &Report, recent: &Recent) -> Option<Finding> {
    let keyless = report.leases.saturating_sub(report.keys.unsigned_abs());
    // A small change of a large number of leases is ordinary.
    let surplus = if recent.surplus_leases >= report.leases / 4 { recent.surplus_leases } else { 0 };
    let persists = report.lease_ttl >= LEAKED_TTL_MIN || recent.leases_keep_rising;
    if keyless.max(surplus) < LEAKED_LEASES_MIN || !persists {
        return None;
    }
    let evidence = if keyless >= surplus {
        format!("At least {keyless} of {} leases have no key.", report.leases)
    } else {
        format!(
            "The cluster has {} leases, and has gained {surplus} more leases than keys within an hour.",
            report.leases
        )
    };
    let finding = Finding::new(Kind::LeaseLeak, Warning, "A client leaks leases")
        .evidence(evidence)
        .evidence(format!("The mean TTL is {}.", duration(report.lease_ttl as f64)))
        .advice(
            "Find the client that grants the leases, and make it reuse or revoke them. The manual has a command \
             that revokes the leases without keys.",
        );
    Some(
        finding
            .command("cairnctl top clients --once --sort leases")
            .command("cairnctl lease list")
            .command("cairnctl lease timetolive --keys ID"),
    )
}

fn reads(name: &str, recent: &Recent) -> Option<Finding> {
    let seconds = recent.read.filter(|seconds| *seconds > STAGE_SLOW)?;
    let finding = Finding::new(Kind::SlowReads, Warning, format!("Large reads load {name}"))
        .evidence(format!("The mean read takes {}.", duration(seconds)))
        .advice(
            "Find the client that lists many keys, and make it use a limit, a narrower prefix or a watch.",
        );
    Some(finding.command(TOP_CLIENTS).command("cairnctl top prefixes --once"))
}

fn queue(name: &str, recent: &Recent) -> Option<Finding> {
    let seconds = recent.queue.filter(|seconds| *seconds > STAGE_SLOW)?;
    let finding = Finding::new(Kind::Overloaded, Warning, format!("{name} is overloaded"))
        .evidence(format!("A request waits {} before the member processes it.", duration(seconds)))
        .advice("Find the busiest client and limit its rate, or give the member more CPU time.");
    Some(finding.command(TOP_CLIENTS).command("cairnctl top keys --once"))
}

fn refusals(name: &str, recent: &Recent) -> Option<Finding> {
    (recent.refusal_rate > 1.0).then(|| {
        Finding::new(Kind::RequestsRefused, Warning, format!("{name} refuses requests"))
            .evidence(format!(
                "{:.1} requests a second exceed a rate limit, or the memory for responses.",
                recent.refusal_rate
            ))
            .advice("Find the client. Slow it down, or raise the limit.")
            .command(TOP_CLIENTS)
    })
}

fn watchers(name: &str, report: &Report) -> Option<Finding> {
    let (severity, evidence) = match report.watch_lag {
        Some(lag @ WATCH_LAG_MAX..) => {
            (Warning, format!("An event has waited {} for its client.", duration(lag as f64)))
        }
        // This count cannot tell a stuck watcher from one that catches up.
        None if report.slow_watchers > 0 => (
            Notice,
            format!("The member has {} behind its revision.", plural(report.slow_watchers, "watcher")),
        ),
        _ => return None,
    };
    let finding = Finding::new(Kind::StuckWatcher, severity, format!("A watcher on {name} does not keep up"))
        .evidence(evidence)
        .advice("The client acts on old data, and a compaction can cancel its watch. Find the client, and restart it.");
    Some(finding.command("cairnctl top watchers --once"))
}
