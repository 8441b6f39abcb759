//! The findings about space: the quota, the volumes, the history and free blocks.
//!
//! Counters cannot tell history from live data, and a compaction is irreversible. Only NOSPACE therefore prints the command
//! that compacts, if that ends the alarm. The estimate of the history decides only where nobody can measure.

use cairn_core::api::AlarmKind;
use cairn_core::node::condition::Disk;

use super::modes::condition;
use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind, Severity};
use crate::report::{Cluster, Member, Report, Source};
use crate::text::{duration, list, plural, size};

const TOP_SPACE: &str = "cairnctl top space --once";
const DEFRAGMENT: &str = "cairnctl defrag --cluster --command-timeout 10m";
const DISARM: &str = "cairnctl alarm disarm";
/// Below this share of the quota, writes do not raise the alarm again at once.
const ROOMY_SHARE: f64 = 0.9;
/// A compaction that frees a smaller share of the quota is not worth the history.
const FREED_SHARE_MIN: f64 = 0.1;
/// The approximate bytes that the database adds to an old version, and to a live key with its index row.
const VERSION_OVERHEAD: f64 = 30.0;
const KEY_OVERHEAD: f64 = 90.0;
const HOUR: f64 = 3600.0;
/// Below this share of the quota, fast growth cannot be told from a short import.
const IMPORT_SHARE_MAX: f64 = 0.1;
/// Less history is not worth a finding, unless the quota is small.
const HISTORY_BYTES_MIN: u64 = 32 << 20;
/// With this many uncompacted revisions, their ratio to the keys estimates the history from before the member's start.
const REVISIONS_MIN: i64 = 100_000;
/// A compaction within this time shows that some program compacts. Kubernetes does so every five minutes.
const COMPACTION_AGE_MIN: f64 = 900.0;
const FRAGMENTED_BYTES_MIN: u64 = 100 << 20;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let quota = quota(cluster);
    let is_short = quota.as_ref().is_some_and(|finding| finding.severity > Notice);
    let mut found = Vec::from_iter(history(cluster, is_short));
    found.extend(quota.filter(|_| !has_alarm(cluster)));
    found.extend(cluster.reports().filter_map(|(member, report)| volume(member, report)));
    found.extend(fragmentation(cluster));
    found
}

/// A member's use of its quota.
pub(super) struct Usage<'a> {
    member: &'a Member,
    report: &'a Report,
}

impl Usage<'_> {
    pub(super) fn share(&self) -> f64 {
        self.report.charged_bytes() as f64 / self.report.quota as f64
    }

    pub(super) fn describe(&self) -> String {
        let used = size(self.report.charged_bytes());
        let quota = size(self.report.quota.unsigned_abs());
        format!("The database of {} uses {used} of its quota of {quota}.", self.member.label())
    }
}

/// Returns the member that is nearest to its quota. That member stops the writes of all.
pub(super) fn fullest(cluster: &Cluster) -> Option<Usage<'_>> {
    let limited = cluster.reports().filter(|(_, report)| report.quota > 0);
    limited.map(|(member, report)| Usage { member, report }).max_by(|a, b| a.share().total_cmp(&b.share()))
}

/// Adds the advice and the commands that end the alarm NOSPACE.
pub(super) fn with_remedy(mut finding: Finding, cluster: &Cluster) -> Finding {
    // The finding about the history comes first, and has this command.
    if history(cluster, true).is_none() {
        finding = finding.command(TOP_SPACE);
    }
    if let Some(space) = cluster.space {
        let (live, history) = (size(space.live_bytes), size(space.history_bytes));
        finding = finding
            .evidence(format!("The keys and values are {live} of live data and {history} of history."));
    }
    if cluster.measuring && cluster.space.is_none() {
        return finding.advice(
            "Reads and deletions still work. The member is measuring whether history or live keys take the space, so look \
             again in a minute.",
        );
    }
    let revision = cluster.reports().map(|(_, report)| report.revision).max().unwrap_or(0);
    let unknown = format!(
        "Reads and deletions still work. Whether history or live keys take the space is unknown. For history, compact at \
         revision {revision}, defragment, then disarm the alarm. For live keys, delete some first, or raise \
         --quota-backend-bytes."
    );
    let Some(Usage { report, .. }) = fullest(cluster) else { return finding.advice(unknown) };
    let estimate = || history_bytes(report).max(replaced_bytes(report));
    let freed = measured_history(cluster, report).unwrap_or_else(estimate);
    let quota = report.quota as f64;
    let has_room = |bytes: u64| (bytes as f64) < ROOMY_SHARE * quota;
    // A status without metrics may lack the size in use.
    let in_use = if report.db_size_in_use > 0 { report.db_size_in_use } else { report.db_size };
    if freed as f64 >= FREED_SHARE_MIN * quota && has_room(in_use.saturating_sub(freed)) {
        // A second compaction at the same revision would fail.
        if cluster.reports().all(|(_, report)| report.compacted < revision) {
            finding =
                finding.command(format!("cairnctl compact --physical --command-timeout 10m {revision}"));
        }
        let advice =
            "Reads and deletions still work. Compact old revisions, defragment, then disarm the alarm.";
        return finding.advice(advice).command(DEFRAGMENT).command(DISARM);
    }
    if has_room(in_use) && !has_room(report.charged_bytes()) {
        let advice = "Free pages take the space. Defragment, then disarm the alarm.";
        return finding.advice(advice).command(DEFRAGMENT).command(DISARM);
    }
    if has_room(in_use) {
        let advice = "Some of the quota is free, so disarm the alarm. It returns unless you stop the writer, delete keys, \
                      or raise --quota-backend-bytes.";
        return finding.advice(advice).command(DISARM);
    }
    if cluster.space.is_none() {
        return finding.advice(unknown);
    }
    finding.advice(
        "Live keys take the space, so a compaction alone does not help. Stop their writer and delete the keys that you do \
         not need, or restart one member at a time with a larger --quota-backend-bytes. Then run cairnctl doctor again.",
    )
}

/// Returns the bytes that a compaction would free, if the store has been scanned.
fn measured_history(cluster: &Cluster, report: &Report) -> Option<u64> {
    let space = cluster.space?;
    let history = space.history_bytes as f64 + space.old_versions as f64 * VERSION_OVERHEAD;
    let live = space.live_bytes as f64 + space.keys as f64 * KEY_OVERHEAD;
    Some((report.db_size_in_use as f64 * history / (history + live).max(1.0)) as u64)
}

fn has_alarm(cluster: &Cluster) -> bool {
    cluster.alarms.iter().any(|alarm| alarm.alarm == AlarmKind::NoSpace.name())
}

/// Returns the severity and the seconds until `free` bytes are used up, if that happens soon. Growth far
/// from the limit is usually an import or the time before the first compaction.
fn forecast(free: u64, growth: f64, is_near: bool) -> Option<(Severity, f64)> {
    let seconds = free as f64 / growth;
    let [urgent, horizon] = if is_near { [4.0 * HOUR, 24.0 * HOUR] } else { [HOUR / 4.0, 4.0 * HOUR] };
    let severity = if seconds < urgent { Warning } else { Notice };
    (growth > 0.0 && seconds < horizon).then_some((severity, seconds))
}

fn describe_growth(growth: f64) -> String {
    if growth > 0.0 {
        format!("The use grows by {} a minute.", size((growth * 60.0) as u64))
    } else {
        String::new()
    }
}

fn quota(cluster: &Cluster) -> Option<Finding> {
    let usage = fullest(cluster)?;
    let report = usage.report;
    // A member that catches up grows faster than the cluster's data.
    let leader = cluster.leader().and_then(|leader| leader.report.as_ref()?.recent.as_ref());
    let growth = leader.or(report.recent.as_ref()).map_or(0.0, |recent| recent.db_growth);
    let free = report.quota.unsigned_abs().saturating_sub(report.charged_bytes());
    let forecast = forecast(free, growth, usage.share() >= 0.5);
    let by_level = match usage.share() {
        0.95.. => Some(Critical),
        0.8.. => Some(Warning),
        _ => None,
    };
    let by_growth =
        forecast.map(|(severity, _)| if usage.share() < IMPORT_SHARE_MAX { Notice } else { severity });
    let severity = by_level.max(by_growth)?;
    let title = match forecast {
        Some((_, seconds)) => {
            format!("At its recent rate, the database reaches its quota in about {}", duration(seconds))
        }
        None => "The database has nearly reached its quota".to_owned(),
    };
    let finding = Finding::new(Kind::QuotaLow, severity, title)
        .evidence(usage.describe())
        .evidence(describe_growth(growth))
        .advice(
            "Writes stop at the quota. Find the prefix that takes the space. Compact if that space is history; \
             otherwise delete keys, or raise --quota-backend-bytes.",
        );
    Some(finding.command(TOP_SPACE))
}

fn history(cluster: &Cluster, is_short: bool) -> Option<Finding> {
    let age = cluster.recent().filter_map(|(_, _, recent)| recent.compaction_age).reduce(f64::min);
    // Only the leader compacts automatically.
    let is_automatic = match cluster.leader().and_then(|leader| leader.report.as_ref()) {
        Some(leader) => leader.auto_compaction,
        None => cluster.reports().any(|(_, report)| report.auto_compaction),
    };
    if is_automatic || age.is_some_and(|age| age < COMPACTION_AGE_MIN) {
        return None;
    }
    let (_, report, _) = cluster.recent().max_by_key(|(_, report, _)| history_bytes(report))?;
    let bytes = measured_history(cluster, report).unwrap_or_else(|| history_bytes(report));
    let is_large = report.quota > 0 && bytes >= report.quota.unsigned_abs() / 4;
    if bytes < report.db_size_in_use / 2 || (bytes < HISTORY_BYTES_MIN && !is_large) {
        return None;
    }
    let unchanged_for = age.unwrap_or(report.uptime as f64);
    let last = match report.compacted {
        ..=0 => "The cluster has never been compacted.".to_owned(),
        revision => format!(
            "The last compaction, at revision {revision}, is at least {} old.",
            duration(unchanged_for)
        ),
    };
    // A member that has just started has had no chance to see a compaction.
    if report.compacted > 0 && unchanged_for < COMPACTION_AGE_MIN {
        return None;
    }
    let severity = if is_short || is_large || unchanged_for > 25.0 * HOUR { Warning } else { Notice };
    let finding = Finding::new(Kind::NoCompaction, severity, "Nobody compacts, so old revisions may fill the database")
        .evidence(format!(
            "The database uses {} for {} and {}. {last}",
            size(report.db_size_in_use),
            plural(report.keys.unsigned_abs(), "key"),
            plural(revisions(report).unsigned_abs(), "revision")
        ))
        .advice(
            "Compare that size with the live data first, because a compaction cannot be undone. If much of it is \
             history that no client needs, compact, and start the members with --auto-compaction-retention=1h.",
        );
    Some(finding.command(TOP_SPACE))
}

fn revisions(report: &Report) -> i64 {
    report.revision.saturating_sub(report.compacted.max(0))
}

fn history_bytes(report: &Report) -> u64 {
    // The puts are counted with their plain values.
    let stored_share = (report.db_size_in_use as f64 / report.db_size_plain.max(1) as f64).min(1.0);
    let observed =
        report.recent.as_ref().map_or(0, |recent| (recent.history_bytes as f64 * stored_share) as u64);
    let replaced = if revisions(report) >= REVISIONS_MIN { replaced_bytes(report) } else { 0 };
    observed.max(replaced).min(report.db_size_in_use)
}

/// Estimates the history from the revisions per key, as if all values had one size.
fn replaced_bytes(report: &Report) -> u64 {
    // A status without metrics lacks the number of keys.
    if report.source == Source::Status {
        return 0;
    }
    let share = 1.0 - report.keys as f64 / revisions(report).max(1) as f64;
    (share * report.db_size_in_use as f64) as u64
}

fn volume(member: &Member, report: &Report) -> Option<Finding> {
    let volume = report.volume.filter(|_| condition(report).disk == Disk::Free)?;
    let growth = report.recent.as_ref().map_or(0.0, |recent| recent.disk_growth);
    let forecast = forecast(volume.free, growth, volume.free < volume.size / 5);
    // A defragmentation and a snapshot from the leader need room for a second database.
    let is_low = volume.free < volume.size / 10 && volume.free < report.db_size.max(1 << 30);
    let severity = is_low.then_some(Warning).max(forecast.map(|(severity, _)| severity))?;
    let name = member.label();
    let (kind, title) = match forecast {
        // The member itself notices a full disk only when one of its files must grow.
        _ if volume.free == 0 => (Kind::DiskFull, format!("The disk of {name} is full")),
        Some((_, seconds)) => {
            (Kind::DiskLow, format!("The disk of {name} is full in about {}", duration(seconds)))
        }
        None => (Kind::DiskLow, format!("The disk of {name} is nearly full")),
    };
    let finding = Finding::new(kind, severity, title)
        .on([member])
        .evidence(format!("{} of {} are free.", size(volume.free), size(volume.size)))
        .evidence(describe_growth(growth))
        .evidence(format!("The database takes {}.", size(report.db_size)))
        .advice(format!("On the host of {name}, enlarge the volume or remove other files from it."));
    Some(finding.command("df -h DATA_DIR"))
}

fn fragmentation(cluster: &Cluster) -> Option<Finding> {
    let free = |report: &Report| report.db_size.saturating_sub(report.db_size_in_use);
    let is_sparse =
        |it: &Report| it.db_size_in_use > 0 && free(it) > it.db_size_in_use.max(FRAGMENTED_BYTES_MIN);
    let (members, reports): (Vec<_>, Vec<_>) = cluster.reports().filter(|(_, it)| is_sparse(it)).unzip();
    let worst = reports.into_iter().max_by_key(|report| free(report))?;
    let title = format!("Most of the database file is free on {}", list(members.iter().map(|it| it.label())));
    let finding = Finding::new(Kind::Fragmented, Notice, title)
        .on(members)
        .evidence(format!("{} of {} are free.", size(free(worst)), size(worst.db_size)))
        .advice("New data reuses that space. Defragment to return it to the file system.");
    Some(finding.command(DEFRAGMENT))
}
