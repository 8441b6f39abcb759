//! The diagnosis of a cluster, which `cairnctl doctor` and the status page share.
//!
//! - `resource` has the resources that clients can exhaust.
//! - `report` has the input: the members, and what each says about itself.
//! - `trend` turns samples of a member's counters into the recent figures of its report.
//! - `journal` counts a member's refusals, connection errors and warnings for its report.
//! - `checks` has the rules, `causes` the meanings of error messages, and `finding` the results and their order.
//!
//! Invariant: [`diagnose`] depends only on its argument. This crate has no clock and no IO.

mod causes;
mod checks;
mod finding;
mod journal;
mod prefix;
mod report;
mod resource;
#[cfg(test)]
mod tests;
mod text;
mod trend;

use cairn_core::api::AlarmKind;
use serde::Serialize;

pub use self::checks::may_exceed_quota_of_etcd;
pub use crate::checks::count_failures;
pub use crate::finding::{Finding, Kind, Severity};
pub use crate::journal::{Journal, Observation, Occurrence, Topic};
pub use crate::report::{
    Alarm, Archive, BACKUP_GRACE, Backup, Certificate, Cluster, Endpoint, Member, Relation, Report, Source,
    Volume, backup_time,
};
pub use crate::resource::{Holder, Resource, ResourceTrend, ResourceUse, Space, Unit};
pub use crate::text::printable;
use crate::text::{list, plural};
pub use crate::trend::{Recent, Sample, Timing, Trend};
pub use prefix::Prefix;

/// The HTTP path at which a member describes its cluster.
pub const PATH: &str = "/diagnosis";
/// The path of a member's ID and its own observations with the clients' addresses, which needs `root`.
pub const ROOT_PATH: &str = "/diagnosis/clients";
/// The metrics, in the form that a member also serves before its first quorum.
pub const METRICS_PATH: &str = "/metrics?diagnosis";

/// Returns whether a path with its query is one of those above.
pub fn is_path(path: &str) -> bool {
    [PATH, ROOT_PATH, METRICS_PATH].contains(&path)
}

/// The result of [`diagnose`]. Its texts have no control characters.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Diagnosis {
    /// The severity of the first finding.
    pub severity: Option<Severity>,
    /// The cluster's state in one or two words.
    pub verdict: &'static str,
    /// The reachable members, the leader and the tolerated failures, as sentences.
    pub summary: String,
    /// How many more voters may fail before writes stop.
    pub failures_tolerated: usize,
    /// The names of the members on whose reports the findings rest.
    pub covered: Vec<String>,
    /// The findings, gravest first. A cause precedes its consequences.
    pub findings: Vec<Finding>,
    /// What the reports do not allow to check.
    pub unchecked: Vec<String>,
}

/// Turns the members' reports into ranked findings.
pub fn diagnose(cluster: &Cluster) -> Diagnosis {
    let mut findings = checks::run(cluster);
    finding::rank(&mut findings);
    finding::withhold_unsafe_commands(&mut findings);
    let has_top = cluster.has_top();
    for finding in &mut findings {
        finding.finish(has_top);
    }
    let severity = findings.first().map(|finding| finding.severity);
    let has = |kind| findings.iter().any(|finding| finding.kind == kind);
    let unchecked = unchecked(cluster);
    let verdict = match severity {
        _ if cluster.members.is_empty() => "Unreachable",
        Some(Severity::Critical) if has(Kind::NoQuorum) && checks::may_serve_elsewhere(cluster) => {
            "No quorum here"
        }
        Some(Severity::Critical) if has(Kind::NoQuorum) => "Quorum lost",
        Some(Severity::Critical) => "Alarm",
        Some(Severity::Warning) if has(Kind::MemberDown) => "Degraded",
        Some(Severity::Warning) => "Attention",
        Some(Severity::Notice) | None if unchecked.is_empty() => "Healthy",
        Some(Severity::Notice) | None => "Healthy as far as checked",
    };
    let failures_tolerated = checks::spare_voters(cluster).unwrap_or(0);
    let mut covered: Vec<String> = cluster.reports().map(|(member, _)| printable(member.label())).collect();
    covered.sort();
    Diagnosis {
        severity,
        verdict,
        summary: summary(cluster),
        failures_tolerated,
        covered,
        findings,
        unchecked,
    }
}

fn summary(cluster: &Cluster) -> String {
    if cluster.members.is_empty() {
        return "No endpoint has described a member.".to_owned();
    }
    if cluster.voters().next().is_none() {
        return "This member does not know the voters yet.".to_owned();
    }
    let up = cluster.members.iter().filter(|member| member.up).count();
    let mut text = format!("{up} of {} reachable.", plural(cluster.members.len() as u64, "member"));
    let unknown: Vec<&str> = cluster.members.iter().filter(|it| it.is_unknown).map(Member::label).collect();
    if !unknown.is_empty() {
        text += &format!(" The state of {} is unknown.", list(unknown.iter().copied()));
    }
    if (1..cluster.members.len()).contains(&cluster.reports().count()) {
        text +=
            &format!(" This is the view of {}.", list(cluster.reports().map(|(member, _)| member.label())));
    }
    if let Some(leader) = cluster.leader().filter(|_| cluster.members.len() > 1) {
        text += &format!(" The leader is {}.", leader.label());
    }
    let stops_writes =
        |it: &Alarm| it.alarm == AlarmKind::NoSpace.name() || it.alarm == AlarmKind::Corrupt.name();
    let is_split = cluster.foreign_endpoints.iter().any(|(relation, _)| *relation == Relation::OtherSide);
    match checks::spare_voters(cluster) {
        _ if is_split => text += " This is only one side of a split.",
        _ if checks::has_begun_empty(cluster) => text += " The cluster serves nothing.",
        _ if cluster.alarms.iter().any(stops_writes) => text += " The cluster rejects writes.",
        None => {}
        Some(_) if !unknown.is_empty() => {}
        Some(0) => text += " One more failure can stop the cluster.",
        Some(spare) => text += &format!(" The cluster survives {}.", plural(spare as u64, "more failure")),
    }
    printable(&text)
}

fn unchecked(cluster: &Cluster) -> Vec<String> {
    let mut gaps: Vec<(String, Vec<&str>)> = Vec::new();
    for member in cluster.members.iter().filter(|member| !member.is_down()) {
        let gap = match member.report.as_ref().map(|report| (report.source, report.recent.is_some())) {
            Some((Source::Member, true)) => continue,
            Some((Source::Member, false)) => {
                "sync times, links, free disk space, growth, leases and watchers, which that release does not report"
            }
            Some((Source::Metrics, _)) => {
                "growth, failed backups, recent elections and round trips, which a few seconds of metrics do not show"
            }
            Some((Source::EtcdMetrics, _)) => {
                "hung disks, links that drop packets between followers, free disk space, growth, recent elections and \
                 round trips, certificates and backups, which etcd does not report"
            }
            Some((Source::Status, _)) => {
                "everything except the leader, the alarms and the database's size, because /metrics is not available"
            }
            None if member.is_unknown => &format!("everything ({})", member.why),
            None => &format!("everything except the connection to its peers ({})", member.why),
        };
        match gaps.iter_mut().find(|(known, _)| known == gap) {
            Some((_, members)) => members.push(member.label()),
            None => gaps.push((gap.to_owned(), vec![member.label()])),
        }
    }
    let is_alone = !cluster.members.is_empty() && cluster.voters().next().is_none();
    let voters =
        is_alone.then(|| "The voters, which this member does not know. Ask another member.".to_owned());
    let gaps = gaps.into_iter().map(|(gap, members)| format!("On {}: {gap}.", list(members)));
    cluster.unchecked.iter().cloned().chain(voters).chain(gaps).map(|text| printable(&text)).collect()
}
