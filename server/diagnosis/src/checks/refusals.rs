//! The findings for refused clients, for long commands, and for any other warning that a member keeps logging.
//!
//! Invariant: only a series that has lasted and still continues is a warning.

use std::collections::BTreeMap;

use crate::causes::{self, Cause};
use crate::finding::Severity::{Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::journal::{Observation, Topic};
use crate::report::{Cluster, Member};
use crate::text::{duration, list, plural};

/// A series that has lasted this many seconds is more than a restart or a port scan.
const LASTING: u64 = 10;
/// A few restarts of a peer cause fewer lines of one kind.
const LOGGED_MIN: u64 = 10;

type Witnesses<'a> = Vec<(&'a Member, &'a Observation)>;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut groups = BTreeMap::<(Kind, &str), (Option<&Cause>, Witnesses<'_>)>::new();
    for (member, seen) in cluster.observations() {
        let Some((kind, cause)) = classify(seen) else { continue };
        let subject = match kind {
            Kind::RepeatedWarning => seen.message.as_str(),
            _ => cause.map_or(reason(seen), |cause| cause.name),
        };
        if lasts(seen) || (kind != Kind::RepeatedWarning && !is_ordinary(seen, cause)) {
            groups.entry((kind, subject)).or_insert((cause, Vec::new())).1.push((member, seen));
        }
    }
    let findings = groups.into_iter();
    findings
        .map(|((kind, subject), (cause, seen))| finding(cluster, kind, subject, cause, &seen))
        .chain(long_commands(cluster))
        .collect()
}

/// All members apply each command, so the latest observation of one member describes it.
fn long_commands(cluster: &Cluster) -> Option<Finding> {
    let long = cluster.observations().filter(|(_, seen)| seen.topic == Topic::LongCommand);
    let (member, seen) = long.min_by_key(|(_, seen)| seen.silence)?;
    let finding = Finding::new(Kind::LongCommand, Notice, "One command has delayed all writes")
        .evidence(sentence(&format!("{} has applied such a command", member.label()), seen))
        .advice(
            "Make the client delete fewer keys at once, and attach fewer keys to one lease. The log line \
             \"apply request took too long\" has the command.",
        );
    Some(finding.command("journalctl -u cairn --since -5min"))
}

/// Counts the series of one member that are warnings, for each kind of finding in this file.
pub fn count_failures(observations: &[Observation]) -> [(Kind, usize); 3] {
    [Kind::ConnectionsRefused, Kind::RequestsFail, Kind::RepeatedWarning]
        .map(|kind| (kind, observations.iter().filter(|seen| warning(seen) == Some(kind)).count()))
}

fn classify(seen: &Observation) -> Option<(Kind, Option<&'static Cause>)> {
    let (kind, causes) = match seen.topic {
        Topic::ClientPort | Topic::Handshake => (Kind::ConnectionsRefused, causes::OF_CONNECTIONS),
        Topic::Request => (Kind::RequestsFail, causes::OF_REQUESTS),
        Topic::Warning | Topic::Remark => (Kind::RepeatedWarning, causes::OF_CONNECTIONS),
        Topic::Dial | Topic::OtherCluster | Topic::PeerPort | Topic::LongCommand | Topic::Archive => {
            return None;
        }
    };
    Some((kind, causes::find(causes, &[reason(seen)])))
}

/// Returns the kind of the warning that a series causes.
fn warning(seen: &Observation) -> Option<Kind> {
    let (kind, cause) = classify(seen)?;
    let is_fault = match seen.topic {
        Topic::Handshake | Topic::Remark => false,
        Topic::Warning => seen.count >= LOGGED_MIN,
        _ => !is_ordinary(seen, cause),
    };
    (is_fault && lasts(seen)).then_some(kind)
}

/// Returns whether a series is an error that correct clients also get.
fn is_ordinary(seen: &Observation, cause: Option<&Cause>) -> bool {
    seen.topic == Topic::Request && cause.is_none_or(|cause| cause.is_ordinary)
}

pub(super) fn lasts(seen: &Observation) -> bool {
    seen.continues && seen.seconds >= LASTING
}

/// Returns the reason of a series, or its message if that has the reason.
pub(super) fn reason(seen: &Observation) -> &str {
    if seen.reason.is_empty() { &seen.message } else { &seen.reason }
}

/// Describes a series in one sentence, which starts with `what`.
pub(super) fn sentence(what: &str, seen: &Observation) -> String {
    let mut text = format!("{what} {}", plural(seen.count, "time"));
    if seen.seconds > 0 {
        text += &format!(" in {}", duration(seen.seconds as f64));
    }
    if seen.silence > 0 {
        text += &format!(", last {} ago", duration(seen.silence as f64));
    }
    if seen.topic != Topic::Dial && !seen.addresses.is_empty() {
        let counted: Vec<String> =
            seen.addresses.iter().map(|(it, count)| format!("{it}: {count}")).collect();
        text += &format!(" (from {})", counted.join("; "));
    }
    if seen.reason.is_empty() { format!("{text}.") } else { format!("{text}: {}.", seen.reason) }
}

/// Returns the sentence that points to the details, if any of the `witnesses` has withheld them.
pub(super) fn withheld<'a>(witnesses: impl IntoIterator<Item = &'a Member>) -> &'static str {
    match witnesses.into_iter().any(|member| member.report.as_ref().is_some_and(|report| report.withheld)) {
        true => "For addresses and details, run cairnctl doctor as root, with all members in --endpoints.",
        false => "",
    }
}

fn finding(
    cluster: &Cluster,
    kind: Kind,
    subject: &str,
    cause: Option<&Cause>,
    witnesses: &Witnesses<'_>,
) -> Finding {
    let is_warning = witnesses.iter().any(|(_, seen)| warning(seen).is_some());
    let mut members: Vec<&Member> = witnesses.iter().map(|(member, _)| *member).collect();
    members.dedup_by_key(|member| &member.id);
    let names = list(members.iter().map(|member| member.label()));
    let (title, verb, advice) = match kind {
        Kind::ConnectionsRefused => (
            format!("Connections to {names} {}: {subject}", if is_warning { "fail" } else { "have failed" }),
            "has refused a connection",
            "Compare the client's URL and TLS settings with the member's.",
        ),
        Kind::RequestsFail => (
            format!("Requests to {names} {}: {subject}", if is_warning { "fail" } else { "have failed" }),
            "has refused a request",
            "Check that the client expects this error.",
        ),
        _ => (
            format!("A warning repeats on {names}: {subject}"),
            "has logged it",
            "The member's log has the details.",
        ),
    };
    let mut finding = Finding::new(kind, if is_warning { Warning } else { Notice }, title).on(members);
    for (member, seen) in witnesses {
        let about = if seen.peer.is_empty() {
            String::new()
        } else {
            format!(" about {}", cluster.label(&seen.peer))
        };
        finding = finding.evidence(sentence(&format!("{} {verb}{about}", member.label()), seen));
    }
    finding = finding.evidence(withheld(witnesses.iter().map(|(member, _)| *member)));
    if witnesses.iter().all(|(_, seen)| seen.topic == Topic::Handshake) {
        finding = finding.evidence("A balancer's health check looks the same, and is harmless.");
    }
    let command = match kind {
        Kind::RequestsFail => "cairnctl top clients --once --sort failed",
        _ => "journalctl -u cairn --since -5min",
    };
    finding.advice(cause.map_or(advice, |cause| cause.advice)).command(command)
}
