//! The findings about resources that are near their limit or that one client accumulates, and the holders in all findings.

use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::report::Cluster;
use crate::resource::{Holder, Resource, ResourceUse, Unit};
use crate::text::size;

const TOP_RESOURCES: &str = "cairnctl top resources --once";
/// The share of a limit from which a resource is nearly exhausted.
const NEAR: f64 = 0.8;
/// The thousandths of a core that one client's password checks use for a notice, and for a warning.
const PASSWORD_CPU_NOTABLE: u64 = 50;
const PASSWORD_CPU_HIGH: u64 = 200;
/// A client is named if it holds one part in this many.
const NAMED_SHARE: u64 = 5;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, report) in cluster.reports() {
        let name = member.label();
        for it in &report.resources {
            let finding = match it.resource {
                // A finding of another check covers these resources.
                Resource::UnsentEvents | Resource::Leases | Resource::Quota | Resource::Unknown => None,
                Resource::PasswordCpu => logins(name, it),
                _ => near_limit(name, it).or_else(|| accumulated(name, it)),
            };
            let Some(finding) = finding else { continue };
            let advice = advice(it.resource);
            found.push(Finding {
                resource: Some(it.resource),
                ..finding.on([member]).advice(advice).command(TOP_RESOURCES)
            });
        }
    }
    found
}

fn is_near_limit(used: u64, it: &ResourceUse) -> bool {
    it.limit.is_some_and(|limit| limit > 0 && used as f64 >= NEAR * limit as f64)
}

fn near_limit(name: &str, it: &ResourceUse) -> Option<Finding> {
    // Queues fill for moments in any burst, but connections stay.
    let is_connections = it.resource == Resource::Connections;
    let used = if is_connections { it.used } else { it.lasting };
    let limit = it.limit.filter(|_| is_near_limit(used, it))?;
    let noun = noun(it.resource);
    let (severity, title) = match used >= limit {
        true if is_connections => (Critical, format!("{name} accepts no more connections")),
        true => (Warning, format!("{name} has reached its limit on {noun}")),
        false => (Warning, format!("{name} is near its limit on {noun}")),
    };
    let evidence = format!("It uses {} of {}.", amount(it.resource, it.used), amount(it.resource, limit));
    Some(Finding::new(Kind::ResourceLow, severity, title).evidence(evidence).evidence(describe_growth(it)))
}

fn accumulated(name: &str, it: &ResourceUse) -> Option<Finding> {
    it.resource.large_holding().filter(|large| it.held >= *large)?;
    let noun = noun(it.resource);
    let (severity, title) = match it.growth > 0.0 {
        true => (Warning, format!("A client keeps adding {noun} on {name}")),
        false => (Notice, format!("A client holds many {noun} on {name}")),
    };
    let evidence = format!("One client holds {} of the {} {noun}.", it.held, it.used);
    Some(Finding::new(Kind::ResourceLeak, severity, title).evidence(evidence).evidence(describe_growth(it)))
}

fn logins(name: &str, it: &ResourceUse) -> Option<Finding> {
    let severity = match it.held {
        _ if is_near_limit(it.used, it) => Warning,
        PASSWORD_CPU_HIGH.. => Warning,
        PASSWORD_CPU_NOTABLE.. => Notice,
        _ => return None,
    };
    let evidence = format!("Password checks have used {} in the last 20 s.", amount(it.resource, it.used));
    Some(Finding::new(Kind::FrequentLogins, severity, format!("Logins load {name}")).evidence(evidence))
}

fn describe_growth(it: &ResourceUse) -> String {
    if it.growth > 0.0 && it.resource.large_holding().is_some() {
        format!("The largest holding grows by {:.0} a minute.", it.growth * 60.0)
    } else {
        String::new()
    }
}

fn amount(resource: Resource, amount: u64) -> String {
    match resource.unit() {
        Unit::Count => amount.to_string(),
        Unit::Bytes => size(amount),
        Unit::Millicores => format!("{:.2} cores", amount as f64 / 1000.0),
    }
}

fn noun(resource: Resource) -> &'static str {
    match resource {
        Resource::Connections => "connections",
        Resource::Streams => "open streams",
        Resource::ConnectionStreams => "streams per connection",
        Resource::Watchers => "watchers",
        Resource::UnsentEvents => "unsent events",
        Resource::Leases => "leases",
        Resource::ResponseMemory => "memory for responses",
        Resource::Requests => "pending requests",
        Resource::LargeReads => "queued large reads",
        Resource::LongPolls => "v2 long polls",
        Resource::Logins => "queued logins",
        Resource::PasswordCpu | Resource::Cpu => "CPU time",
        Resource::Quota | Resource::Unknown => "space",
    }
}

fn advice(resource: Resource) -> &'static str {
    match resource {
        Resource::Connections => {
            "New connections wait at the limit. Make the client close or reuse its connections. If it needs them, raise \
             the member's limit on open files."
        }
        Resource::ConnectionStreams => {
            "Further calls of that connection wait. Make the client end its unused streams, or raise \
             --max-concurrent-streams."
        }
        Resource::Streams | Resource::Watchers | Resource::LongPolls => {
            "Each one takes memory until its client ends it. Unless the client needs them all, restart it, and make it \
             cancel the watches and calls that it no longer reads."
        }
        Resource::ResponseMemory => {
            "Large reads wait at the limit. Make the client read its responses and list in pages, or raise \
             --response-buffer-bytes."
        }
        Resource::Logins | Resource::PasswordCpu => {
            "A password check costs as much as a thousand reads. Make the client log in once and keep its token, or let \
             it use a certificate without a password."
        }
        Resource::Cpu => "Limit the busiest client, or give the member more cores.",
        _ => {
            "Further requests fail at the limit. Unless another finding explains the wait, limit the client."
        }
    }
}

/// Adds the resource of a finding, and its largest holder if that is known.
pub(super) fn with_holder(mut finding: Finding, cluster: &Cluster) -> Finding {
    finding.resource = finding.resource.or(match finding.kind {
        Kind::LeaseLeak => Some(Resource::Leases),
        Kind::NoCompaction | Kind::QuotaLow | Kind::NoSpace => Some(Resource::Quota),
        Kind::SlowReads | Kind::Overloaded => Some(Resource::Cpu),
        Kind::StuckWatcher => Some(Resource::UnsentEvents),
        _ => None,
    });
    let is_at_member = |it: &Holder| {
        finding.members.is_empty() || it.member.iter().any(|name| finding.members.contains(name))
    };
    let holder = cluster.holders.iter().find(|it| Some(it.name) == finding.resource && is_at_member(it));
    match holder.and_then(describe_holder) {
        Some(sentence) => finding.evidence(sentence),
        None => finding,
    }
}

fn describe_holder(holder: &Holder) -> Option<String> {
    let Holder { name: resource, used, held, .. } = *holder;
    let client = holder.client.as_ref()?;
    let is_large = resource.large_holding().is_some_and(|large| held >= large);
    let keys = holder.prefix.as_ref().map(|prefix| format!(", mainly for {prefix}")).unwrap_or_default();
    let amount = amount(resource, held);
    Some(match resource {
        // The space may be much older than the counts, so a small writer is not the cause.
        Resource::Quota if held < used / NAMED_SHARE / 10 => return None,
        Resource::Quota => {
            format!("The main writer of the last hour is {client}, with at least {amount}{keys}.")
        }
        _ if held < used / NAMED_SHARE && !is_large => "No single client stands out.".to_owned(),
        Resource::Leases => format!("The client {client} has granted at least {amount} of the leases."),
        Resource::Cpu | Resource::PasswordCpu => format!("The client {client} causes about {amount}{keys}."),
        _ => format!("The client {client} holds {amount}{keys}."),
    })
}
