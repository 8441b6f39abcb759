//! The findings about the membership, the quorum, the leader and broken links.

use std::collections::BTreeMap;

use cairn_core::node::condition::{Changeover, Log, Standing, Verdict};
use cairn_core::url::{Url, has_url};

use super::modes::{self, condition};
use super::peers;
use crate::causes::{self, OF_CONNECTIONS};
use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::report::{Cluster, Member, Relation};
use crate::text::{list, plural};

const MEMBER_LIST: &str = "cairnctl member list -w table";
/// A member may lack this many entries, and those of `REPORT_SKEW`.
const LAG_ENTRIES_MAX: f64 = 5000.0;
/// The reports of one diagnosis can be this many seconds apart.
const REPORT_SKEW: f64 = 15.0;
const ELECTIONS_MIN: u64 = 4;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut found = endpoints(cluster);
    // A member without a state knows nothing about the others.
    if cluster.voters().next().is_none() {
        return found;
    }
    found.extend(availability(cluster));
    found.extend(stragglers(cluster));
    found.extend(links(cluster));
    found.extend(other_history(cluster));
    found.extend(elections(cluster));
    found.extend(membership(cluster));
    found
}

/// Returns how many voters may fail, whichever they are, or `None` if the working voters are no quorum.
pub(crate) fn spare_voters(cluster: &Cluster) -> Option<usize> {
    let working: Vec<&Member> = cluster.voters().filter(|member| works(member)).collect();
    let spare = working.len().checked_sub(cluster.quorum())?;
    let lacks_link = |from: &Member, to: &Member| {
        let Some(report) = &from.report else { return false };
        report.relays.iter().map(|(peer, _)| peer).chain(&report.disconnected).any(|peer| *peer == to.id)
    };
    let broken_links =
        |one: &&Member| working.iter().filter(|it| lacks_link(one, it) || lacks_link(it, one)).count();
    let mut broken: Vec<usize> = working.iter().map(broken_links).collect();
    broken.sort_unstable();
    // At worst the best connected voters fail, and the relays with them. The next voter must then reach a quorum directly.
    Some((0..=spare).rfind(|failed| failed + broken[*failed] <= spare).unwrap_or(0))
}

/// Returns whether a member can help to commit a write.
pub(super) fn works(member: &Member) -> bool {
    let Some(report) = &member.report else { return member.up };
    let verdict = Verdict { condition: condition(report), referral: None };
    report.has_leader() && verdict.adds_fault_tolerance()
}

fn endpoints(cluster: &Cluster) -> Vec<Finding> {
    let owner = |url: &str| cluster.members.iter().find(|member| has_url(&member.client_urls, url));
    let mut found = Vec::new();
    found.extend(cluster.foreign_endpoints.iter().map(|(relation, endpoint)| {
        foreign_endpoint(*relation, &endpoint.url).evidence(&endpoint.why).on(owner(&endpoint.url))
    }));
    for endpoint in &cluster.silent_endpoints {
        let owner = owner(&endpoint.url);
        if owner.is_some_and(Member::is_down) {
            continue;
        }
        let severity = if cluster.members.is_empty() { Critical } else { Warning };
        let cause = causes::find(OF_CONNECTIONS, &[&endpoint.why]);
        let title = match cause {
            Some(cause) => format!("The connection to {} fails: {}", endpoint.url, cause.name),
            None => format!("{} does not respond", endpoint.url),
        };
        let finding = Finding::new(Kind::EndpointDown, severity, title)
            .on(owner)
            .evidence(format!("The request failed: {}.", endpoint.why))
            .advice(cause.map_or(
                "Check that the member runs, and check --endpoints, its scheme, --cacert, --cert and --key. A member \
                 whose connections have reached the limit on open files is silent too, and its log names the client \
                 that holds most of them. Members of etcd answer only at their --listen-metrics-urls until they \
                 have found a quorum.",
                |cause| cause.advice,
            ));
        found.push(finding.command("cairnctl doctor --endpoints OTHER_URL"));
    }
    found
}

fn foreign_endpoint(relation: Relation, url: &str) -> Finding {
    let (kind, title, advice) = match relation {
        Relation::OtherCluster => (
            Kind::OtherCluster,
            "belongs to another cluster",
            "Clients with these endpoints see two sets of data. Correct the endpoints, or stop the member if it \
             has started without its data.",
        ),
        Relation::OtherSide => (
            Kind::OtherHistory,
            "has split from the other endpoints",
            "Clients with these endpoints may write to two sets of data. One side was forced, restored, wiped or copied. \
             Stop the clients, and replace no member before you have compared the data of both sides.",
        ),
        Relation::Outsider => (
            Kind::MemberRemoved,
            "is not a member",
            "The member was removed, or was left behind by --force-new-cluster. Stop it, keep its data until you know \
             which, and take it out of the clients' endpoints.",
        ),
    };
    Finding::new(kind, Critical, format!("{url} {title}"))
        .advice(advice)
        .command("cairnctl endpoint status -w json")
}

/// Returns whether the unreachable voters may have a quorum of their own, for all that was observed.
pub(crate) fn may_serve_elsewhere(cluster: &Cluster) -> bool {
    let failures = peers::failures(cluster);
    // A firewall can close a peer port too, so the client port must have been tried.
    let is_stopped =
        |member: &Member| cluster.has_tried_clients && failures.iter().any(|it| it.finds_port_closed(member));
    cluster.voters().filter(|member| !member.up && !is_stopped(member)).count() >= cluster.quorum()
}

fn availability(cluster: &Cluster) -> Vec<Finding> {
    let voters = cluster.voters().count();
    let missing: Vec<&Member> = cluster.voters().filter(|member| member.is_down()).collect();
    let has_quorum = voters - missing.len() >= cluster.quorum();
    let has_lost_data =
        |member: &&Member| member.report.as_ref().is_some_and(|it| condition(it).log == Log::Lost);
    let (lost, voting): (Vec<_>, Vec<_>) =
        cluster.voters().filter(|member| member.up).partition(has_lost_data);
    let mut counts = format!(
        "The quorum is {} of {}, with {} reachable",
        cluster.quorum(),
        plural(voters as u64, "voter"),
        voting.len()
    );
    if !lost.is_empty() {
        counts += &format!(", not counting {}, whose data is lost", list(lost.iter().map(|it| it.label())));
    }
    counts.push('.');
    if !has_quorum && !cluster.has_leader() {
        return vec![no_quorum(cluster, &missing).evidence(counts)];
    }
    let down = cluster.members.iter().filter(|member| member.is_down());
    let mut found: Vec<Finding> =
        down.map(|member| member_down(cluster, member, has_quorum).evidence(&counts)).collect();
    if !cluster.has_leader() && cluster.reports().next().is_some() {
        let advice = match voters - missing.len() - lost.len() >= cluster.quorum() {
            true => {
                "An election takes a few seconds. If this one lasts, check the routes, firewalls and peer \
                 certificates between the members, and their disks."
            }
            false => {
                "The members that have their data are no quorum. Start the others, or mount the missing volumes."
            }
        };
        let finding = Finding::new(Kind::NoLeader, Critical, "There is no leader, and writes fail")
            .evidence(counts)
            .evidence(peers::evidence(cluster, |_, to| to.up))
            .advice(advice);
        found.push(finding.command("cairnctl doctor"));
    }
    found
}

fn no_quorum(cluster: &Cluster, missing: &[&Member]) -> Finding {
    let names = list(missing.iter().map(|member| member.label()));
    let evidence = peers::evidence(cluster, |_, to| to.is_down());
    let finding = |title: String| {
        Finding::new(Kind::NoQuorum, Critical, title).on(missing.iter().copied()).evidence(&evidence)
    };
    if missing.iter().all(|member| member.name.is_empty()) {
        let urls = list(missing.iter().flat_map(|member| &member.peer_urls).map(String::as_str));
        return finding(format!("There is no quorum, because the added member {names} at {urls} has never started"))
            .evidence(peers::refused_callers(cluster))
            .advice(
                "Start that member at that URL, with the settings that member add has printed and with a peer certificate \
                 that the others accept. Without a quorum it cannot be removed. If it cannot start and only one member has \
                 the data, restart that one once with --force-new-cluster.",
            )
            .command(MEMBER_LIST);
    }
    let advice = format!(
        "Start {names}, and check the network and the host names: members that run may have a quorum of their own. Only if a majority is \
         permanently lost, stop the survivors and run cairnctl recover on their data."
    );
    if !may_serve_elsewhere(cluster) {
        let title = format!("There is no quorum without {names}, and writes fail");
        return finding(title).advice(advice).command("systemctl status cairn");
    }
    let reached = list(cluster.members.iter().filter(|member| member.up).map(Member::label));
    finding(format!("{reached} cannot reach {names}, and cannot take writes"))
        .evidence(format!("Whether {names} take writes is unknown."))
        .advice(advice)
        .command("cairnctl doctor --endpoints OTHER_URL")
}

/// No member heals itself during a conversion.
fn is_in_conversion(cluster: &Cluster) -> bool {
    let reports = cluster.members.iter().filter_map(|member| member.report.as_ref());
    reports.map(condition).any(|modes| modes.changeover == Changeover::Transition)
}

fn member_down(cluster: &Cluster, member: &Member, has_quorum: bool) -> Finding {
    let name = member.label();
    let mut evidence = peers::evidence(cluster, |_, to| to.id == member.id);
    if member.name.is_empty() {
        let title = format!("Member {name} at {} has never started", member.peer_urls.join(","));
        let refused = peers::refused_callers(cluster);
        let advice = if refused.is_empty() {
            "Start the member at that URL, or remove it if it was added by mistake."
        } else {
            "If the refused caller is that member, correct its peer certificate or its peer TLS flags. Then start the \
             member at that URL."
        };
        return Finding::new(Kind::MemberDown, Warning, title)
            .on([member])
            .evidence(refused)
            .evidence(evidence)
            .advice(advice)
            .command(MEMBER_LIST);
    }
    if evidence.is_empty() {
        evidence = format!("The member gives no report: {}.", member.why);
    }
    // No observation shows that a member's data is lost, so no command replaces the member.
    let otherwise = match has_quorum {
        _ if other_history(cluster).is_some() => {
            "It may have the only copy of another history, so keep its data."
        }
        true if is_in_conversion(cluster) => "Only if its data is lost, use cairnctl member replace.",
        true => {
            "Only if its data is lost, start it with --initial-cluster-state=existing, or use cairnctl member replace."
        }
        false => "The membership cannot change without a quorum.",
    };
    Finding::new(Kind::MemberDown, Warning, format!("{name} is unreachable"))
        .on([member])
        .evidence(evidence)
        .advice(format!(
            "On the host of {name}, check whether the member runs. If not, read its log and start it. If it runs, check \
             its host name and the firewall, or use cairnctl member update for a new address. {otherwise}"
        ))
        .command("systemctl status cairn")
}

/// Finds the members that do not keep up although no mode says so, as with etcd.
fn stragglers(cluster: &Cluster) -> Vec<Finding> {
    let committed = cluster.reports().map(|(_, report)| report.committed).max().unwrap_or(0);
    let rate = cluster.recent().map(|(_, _, recent)| recent.entry_rate).fold(0.0, f64::max);
    let mut found = Vec::new();
    for (member, report) in cluster.reports() {
        if report.modes.iter().any(|mode| Some(mode.as_str()) != Standing::Learner.name()) {
            continue;
        }
        let lag = committed.saturating_sub(report.applied);
        if cluster.has_leader() && !report.has_leader() {
            found.push(leaderless(cluster, member));
        } else if report.applied > 0 && lag as f64 > LAG_ENTRIES_MAX + REPORT_SKEW * rate {
            let evidence = format!("The member has not applied {lag} committed entries.");
            found.push(modes::behind(member.label()).on([member]).evidence(evidence));
        }
    }
    found
}

/// A member of etcd loses its leader with a single link, so its other links may work.
fn leaderless(cluster: &Cluster, member: &Member) -> Finding {
    let name = member.label();
    let leader =
        cluster.leader().filter(|leader| leader.id != member.id).map_or("the other members", Member::label);
    Finding::new(Kind::MemberCutOff, Warning, format!("{name} has no contact with the leader"))
        .on([member])
        .evidence("The member runs and knows no leader, although another member does.")
        .evidence(peers::evidence(cluster, |from, to| from.id == member.id || to.id == member.id))
        .advice(format!("Check the routes, firewalls and peer certificates between {name} and {leader}."))
        .command(MEMBER_LIST)
}

/// Returns one finding for each pair of running members whose link is down in either direction.
fn links(cluster: &Cluster) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for (member, report) in cluster.reports() {
        let relayed = report.relays.iter().map(|(peer, via)| {
            let via = cluster.find(via).map_or("Another member", Member::label);
            (peer, format!("{via} relays their messages."))
        });
        let broken =
            report.disconnected.iter().map(|peer| (peer, "Both run without a connection.".to_owned()));
        for (peer, evidence) in relayed.chain(broken) {
            let Some(peer) = cluster.find(peer).filter(|peer| peer.up) else { continue };
            let title = format!("The link between {} is down", list([member.label(), peer.label()]));
            let (severity, advice) = match [member, peer].into_iter().any(peers::has_just_started) {
                true => (Notice, "One of the two has just started, so check again in a few seconds."),
                false => {
                    (Warning, "Check the routes, firewalls and peer certificates between the two peer URLs.")
                }
            };
            let finding = Finding::new(Kind::LinkDown, severity, &title)
                .on([member, peer])
                .evidence(evidence)
                .evidence(peers::evidence(cluster, |from, to| {
                    [from, to].iter().all(|end| end.id == member.id || end.id == peer.id)
                }))
                .advice(advice);
            found.insert(title, finding.command(MEMBER_LIST));
        }
    }
    found.into_values().collect()
}

fn other_history(cluster: &Cluster) -> Option<Finding> {
    let witnesses = cluster.reports().filter(|(_, report)| report.foreign_peers > 0);
    let names = list(witnesses.map(|(member, _)| member.label()));
    (!names.is_empty()).then(|| {
        Finding::new(Kind::OtherHistory, Critical, "Members with this cluster's ID have different data")
            .evidence(format!("Peers of another history have contacted {names}."))
            .advice(
                "One side was wiped, restored, forced or rolled back. Replace no member before you have compared \
                 the data of both sides.",
            )
    })
}

fn elections(cluster: &Cluster) -> Option<Finding> {
    let (member, _, recent) = cluster.recent().max_by_key(|(_, _, recent)| recent.elections)?;
    let severity = if recent.latest_elections > 0 { Warning } else { Notice };
    (recent.elections >= ELECTIONS_MIN).then(|| {
        Finding::new(Kind::FrequentElections, severity, "The leader changes often")
            .evidence(format!("{} has seen {} changes within 15 minutes.", member.label(), recent.elections))
            .advice(
                "Unless you have restarted members or moved the leader, heartbeats are late. Check the CPUs, the disks \
                 and the network, or raise --election-timeout.",
            )
    })
}

/// Finds the members on several hosts whose client URLs lead each client to that client's own host.
fn local_client_urls(cluster: &Cluster) -> Option<Finding> {
    let is_local = |url: &String| Url::parse(url).is_ok_and(|url| url.is_local());
    let is_affected =
        |member: &&Member| member.client_urls.iter().any(is_local) && !member.peer_urls.iter().any(is_local);
    let members: Vec<&Member> = cluster.members.iter().filter(is_affected).collect();
    let first = members.first().filter(|_| cluster.members.len() > 1)?;
    let evidence = format!("{} advertises {}.", first.label(), first.client_urls.join(","));
    let title =
        format!("Other hosts cannot use a client URL of {}", list(members.iter().map(|it| it.label())));
    let finding = Finding::new(Kind::LocalClientUrl, Notice, title).on(members).evidence(evidence).advice(
        "Clients that discover the members, such as Patroni and etcdctl --cluster, dial their own host instead. Restart \
         each member with its host's address in --advertise-client-urls.",
    );
    Some(finding.command(MEMBER_LIST))
}

fn membership(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in cluster.members.iter().filter(|member| member.learner && member.up) {
        // A shadow may stay for any time, and a member outside the membership cannot be promoted.
        let modes = member.report.as_ref().map(condition).unwrap_or_default();
        if modes.changeover.name().is_some() || !matches!(modes.standing, Standing::Voter | Standing::Learner)
        {
            continue;
        }
        let finding = Finding::new(Kind::Learner, Notice, format!("{} is a learner", member.label()))
            .on([member])
            .evidence("A learner does not vote.")
            .advice("Promote the member once it has caught up.");
        found.push(finding.command(format!("cairnctl member promote {}", member.argument())));
    }
    found.extend(local_client_urls(cluster));
    let voters = cluster.voters().count();
    if voters.is_multiple_of(2) {
        let finding = Finding::new(Kind::EvenVoters, Notice, "The number of voters is even")
            .evidence(format!("{voters} voters survive no more failures than {}.", voters - 1))
            .advice("Add or remove a member.");
        found.push(finding.command(MEMBER_LIST));
    }
    let mut versions = BTreeMap::<&str, Vec<&str>>::new();
    for (member, report) in cluster.reports().filter(|(_, report)| !report.version.is_empty()) {
        versions.entry(&report.version).or_default().push(member.label());
    }
    if versions.len() > 1 {
        let finding = Finding::new(Kind::MixedVersions, Notice, "The members run different releases")
            .advice("Bring all members to one release. New features wait for the last member.");
        let sentences =
            versions.into_iter().map(|(version, names)| format!("{version} runs on {}.", list(names)));
        found.push(sentences.fold(finding, Finding::evidence));
    }
    found
}
