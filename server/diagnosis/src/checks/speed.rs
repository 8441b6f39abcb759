//! The findings about slow disks and slow links, and whose they are.

use std::collections::BTreeMap;

use cairn_core::node::condition::Pace;

use super::members::works;
use super::modes::condition;
use crate::finding::Severity::{Notice, Warning};
use crate::finding::{Finding, Kind, Severity};
use crate::report::{Cluster, Member, Source};
use crate::text::{duration, list};

/// The thresholds in seconds. A slow sync takes as long as the default heartbeat interval.
const SYNC_NOTABLE: f64 = 0.025;
const SYNC_SLOW: f64 = 0.1;
const COMMIT_SLOW: f64 = 5.0;
const ROUND_TRIP_SLOW: f64 = 0.15;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut found = disks(cluster);
    found.extend(links(cluster));
    found
}

fn disks(cluster: &Cluster) -> Vec<Finding> {
    let syncs = cluster.recent().filter_map(|(member, _, recent)| Some((member, recent.sync?)));
    let fast = syncs.filter(|(member, sync)| *sync < SYNC_NOTABLE && !member.learner && works(member));
    let fastest = fast.min_by(|a, b| a.1.total_cmp(&b.1));
    let mut found = Vec::new();
    for (member, _, recent) in cluster.recent().filter(|(_, it, _)| condition(it).pace != Pace::LogHangs) {
        let (severity, operation, seconds) = match (recent.sync, recent.commit) {
            (Some(sync @ SYNC_SLOW..), _) => (Warning, "sync of its log", sync),
            (_, Some(commit @ COMMIT_SLOW..)) => (Warning, "commit of its database", commit),
            (Some(sync @ SYNC_NOTABLE..), _) => (Notice, "sync of its log", sync),
            _ => continue,
        };
        let name = member.label();
        let mut finding = Finding::new(Kind::SlowDisk, severity, format!("The disk of {name} is slow"))
            .on([member])
            .evidence(format!("A {operation} takes {}.", duration(seconds)))
            .advice(format!(
                "On the host of {name}, stop other users of the disk, or move the data or --wal-dir to a faster \
                 disk. Writes stay fast only while a quorum has fast disks."
            ))
            .command("iostat -x 1 5");
        if let Some((other, sync)) = fastest.filter(|(other, _)| other.id != member.id) {
            finding = finding.evidence(format!("{} syncs in {}.", other.label(), duration(sync)));
            if cluster.leader().is_some_and(|leader| leader.id == member.id) {
                // The command fails at any other endpoint.
                finding = finding
                    .command(format!("cairnctl move-leader {} --endpoints LEADER_URL", other.argument()));
            }
        }
        found.push(finding);
    }
    found
}

struct SlowLink<'a> {
    ends: [&'a Member; 2],
    severity: Severity,
    evidence: String,
}

fn links(cluster: &Cluster) -> Vec<Finding> {
    let slow = slow_links(cluster);
    let finding = |severity, title: String| {
        Finding::new(Kind::SlowLink, severity, title)
            .advice(
                "Check the network for loss and saturation, and the hosts for a lack of CPU time. If the members \
                 are that far apart, raise --heartbeat-interval and --election-timeout.",
            )
            .command("cairnctl member list -w table")
            .command("ping PEER_HOST")
    };
    // The one member that all slow links share is at fault.
    let is_shared =
        |member: &&Member| slow.iter().all(|link| link.ends.iter().any(|end| end.id == member.id));
    if let Some(member) = cluster.members.iter().find(is_shared).filter(|_| slow.len() > 1) {
        let severity = slow.iter().map(|link| link.severity).fold(Notice, Ord::max);
        let shared = finding(severity, format!("The network of {} is slow", member.label())).on([member]);
        return vec![slow.iter().map(|link| &link.evidence).fold(shared, Finding::evidence)];
    }
    let single = |link: SlowLink<'_>| {
        let title = format!("The link between {} is slow", list(link.ends.map(Member::label)));
        finding(link.severity, title).on(link.ends).evidence(link.evidence)
    };
    slow.into_iter().map(single).collect()
}

fn slow_links(cluster: &Cluster) -> Vec<SlowLink<'_>> {
    let mut slow = BTreeMap::<String, SlowLink<'_>>::new();
    for (member, report, recent) in cluster.recent() {
        // A longer heartbeat interval shows that the operator expects the distance.
        let limit = ROUND_TRIP_SLOW.max(1.5 * report.heartbeat_ms as f64 / 1000.0);
        // A mean since the start says little about the present.
        let (severity, period) = match report.source {
            Source::Member => (Warning, ""),
            _ => (Notice, ", on average since the start"),
        };
        for (peer, seconds) in recent.round_trips.iter().filter(|(_, seconds)| **seconds > limit) {
            let Some(peer) = cluster.find(peer).filter(|peer| peer.up) else { continue };
            let names = list([member.label(), peer.label()]);
            if slow.get(&names).is_none_or(|known| known.severity < severity) {
                let evidence = format!("A round trip between {names} takes {}{period}.", duration(*seconds));
                slow.insert(names, SlowLink { ends: [member, peer], severity, evidence });
            }
        }
    }
    slow.into_values().collect()
}
