//! The findings that follow from what members observe when they connect to each other, and from their clocks.

use cairn_core::error::Error;
use cairn_core::url::{Url, has_url};

use super::refusals::{lasts, reason, sentence, withheld};
use crate::causes::{self, OF_CONNECTIONS, UNRESOLVED};
use crate::finding::Severity::{Critical, Notice, Warning};
use crate::finding::{Finding, Kind};
use crate::journal::{Observation, Topic};
use crate::report::{Cluster, Member, Source};
use crate::text::{duration, list};

const MEMBER_LIST: &str = "cairnctl member list -w table";
/// A member redials twice a second, so this many seconds separate a lasting failure from a passing one.
const REDIAL: u64 = 3;
/// A detour may outlast the restart of a member by this many seconds.
const DETOUR_LINGER: u64 = 10;
/// The most sentences of one kind in a finding.
const SENTENCES_MAX: usize = 4;
/// The differences between clocks, in seconds, that are a notice and a warning. etcd logs the first one.
const SKEW_NOTICE: f64 = 1.0;
const SKEW_WARNING: f64 = 10.0;

/// A member's current failure to connect to a peer's URL.
pub(super) struct Failure<'a> {
    from: &'a Member,
    to: &'a Member,
    seen: &'a Observation,
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let lasting = failures(cluster).into_iter().filter(|it| it.seen.seconds >= REDIAL);
    let (foreign, mut lasting): (Vec<_>, Vec<_>) = lasting.partition(Failure::is_foreign);
    let mut found = Vec::from_iter(other_cluster(cluster, &foreign));
    for member in &cluster.members {
        let Some(advertised) = new_urls(member) else { continue };
        let to_member: Vec<_> = lasting.extract_if(.., |it| it.to.id == member.id).collect();
        found.extend((!to_member.is_empty()).then(|| outdated_url(cluster, member, advertised, &to_member)));
    }
    let (explained, others): (Vec<_>, Vec<_>) = lasting.into_iter().partition(Failure::is_explained);
    found.extend(refused(cluster, &explained));
    for member in &cluster.members {
        // The findings above have the cause of a one-way link.
        if found.iter().all(|it| it.members.iter().all(|name| name != member.label())) {
            found.extend(one_way(cluster, member, &others));
        }
    }
    found.extend(clocks(cluster));
    found
}

/// Returns each member's latest failure to connect to each peer.
pub(super) fn failures(cluster: &Cluster) -> Vec<Failure<'_>> {
    let mut found = Vec::new();
    for (from, report) in cluster.reports() {
        for to in &cluster.members {
            // A failure from before the peer's start says nothing about the running peer.
            let uptime = to.report.as_ref().map_or(u64::MAX, |report| report.uptime);
            let is_current = |seen: &&Observation| {
                (seen.topic, &seen.peer) == (Topic::Dial, &to.id)
                    && seen.silence.saturating_add(REDIAL) < uptime
                    && seen.addresses.first().is_some_and(|(url, _)| has_url(&to.peer_urls, url))
            };
            // A refused handshake may alternate between its reason and a broken connection.
            let current = report.observations.iter().filter(is_current);
            let latest = current.min_by_key(|seen| (seen.silence / REDIAL, !has_cause(seen)));
            found.extend(latest.map(|seen| Failure { from, to, seen }));
        }
    }
    found
}

/// Describes the failures that `selects` accepts by their two ends, except those that have a finding of their own.
pub(super) fn evidence(cluster: &Cluster, selects: impl Fn(&Member, &Member) -> bool) -> String {
    let has_finding = |it: &Failure<'_>| it.seen.seconds >= REDIAL && (it.is_foreign() || it.is_explained());
    describe(failures(cluster).iter().filter(|it| selects(it.from, it.to) && !has_finding(it)))
}

/// Describes the callers that the peer ports have refused, however briefly. A new member exits at such a refusal.
pub(super) fn refused_callers(cluster: &Cluster) -> String {
    let refused = cluster.observations().filter(|(_, seen)| seen.topic == Topic::PeerPort);
    let sentences = refused.take(SENTENCES_MAX).map(|(member, seen)| describe_rejection(member, seen));
    sentences.collect::<Vec<_>>().join(" ")
}

fn describe_rejection(member: &Member, seen: &Observation) -> String {
    let seen = Observation { reason: reason(seen).to_owned(), ..seen.clone() };
    sentence(&format!("The peer port of {} has refused a caller", member.label()), &seen)
}

/// Returns whether a detour to this member may be left from its start.
pub(super) fn has_just_started(member: &Member) -> bool {
    member.report.as_ref().is_some_and(|it| it.source == Source::Member && it.uptime < DETOUR_LINGER)
}

impl Failure<'_> {
    /// Returns whether the host of `member` has answered that nothing listens at the peer URL.
    pub(super) fn finds_port_closed(&self, member: &Member) -> bool {
        self.to.id == member.id && self.seen.reason.contains("Connection refused")
    }

    fn is_foreign(&self) -> bool {
        self.seen.reason.starts_with(Error::ClusterIdMismatch.to_string().trim_start_matches("etcdserver: "))
    }

    fn is_explained(&self) -> bool {
        !self.shows_absence() && (has_cause(self.seen) || rejections(self.to).next().is_some())
    }

    /// Returns whether the failure may follow from a stopped member, because pods and containers then lose their names. Every
    /// other cause is a response of something that runs.
    fn shows_absence(&self) -> bool {
        let cause = causes::find(OF_CONNECTIONS, &[&self.seen.reason]);
        self.to.is_down() && cause.is_some_and(|cause| cause.name == UNRESOLVED)
    }
}

fn has_cause(seen: &Observation) -> bool {
    causes::find(OF_CONNECTIONS, &[&seen.reason]).is_some()
}

fn describe<'a>(failures: impl IntoIterator<Item = &'a Failure<'a>>) -> String {
    let describe = |Failure { from, to, seen }: &Failure<'_>| {
        let url = seen.addresses.first().map_or("", |(url, _)| url);
        sentence(&format!("{} has failed to connect to {} at {url}", from.label(), to.label()), seen)
    };
    failures.into_iter().take(SENTENCES_MAX).map(describe).collect::<Vec<_>>().join(" ")
}

/// Returns the series of a topic that a peer's redials keep going at `member`.
fn repeated(member: &Member, topic: Topic) -> impl Iterator<Item = &Observation> {
    let all = member.report.iter().flat_map(|report| &report.observations);
    all.filter(move |seen| seen.topic == topic && seen.continues && seen.silence <= REDIAL)
}

fn rejections(member: &Member) -> impl Iterator<Item = &Observation> {
    repeated(member, Topic::PeerPort)
}

/// Returns the members that the failures lead to, each once.
fn targets<'a>(failures: &[Failure<'a>]) -> Vec<&'a Member> {
    let mut members: Vec<&Member> = failures.iter().map(|failure| failure.to).collect();
    members.sort_by_key(|member| &member.id);
    members.dedup_by_key(|member| &member.id);
    members
}

fn other_cluster(cluster: &Cluster, foreign: &[Failure<'_>]) -> Option<Finding> {
    let callers =
        cluster.members.iter().flat_map(|it| repeated(it, Topic::OtherCluster).map(move |seen| (it, seen)));
    let callers: Vec<_> = callers.collect();
    let mut members = targets(foreign);
    let title = if members.is_empty() {
        members.push(callers.first()?.0);
        format!("Another cluster takes {} for one of its members", members[0].label())
    } else {
        format!("Another cluster answers at the peer URL of {}", list(members.iter().map(|it| it.label())))
    };
    let mut finding =
        Finding::new(Kind::OtherCluster, Critical, title).on(members).evidence(describe(foreign));
    for (member, seen) in callers.into_iter().take(SENTENCES_MAX) {
        let id = if seen.reason.is_empty() { "another one" } else { &seen.reason };
        let seen = Observation { reason: format!("its cluster ID is {id}"), ..seen.clone() };
        finding = finding.evidence(sentence(&format!("{} has refused a caller", member.label()), &seen));
    }
    let finding = finding.evidence(format!("This cluster's ID is {}.", cluster.id)).advice(
        "Both sides may serve clients, with different data. One side was restored or wiped alone, or was founded with \
         another --initial-cluster or token. Compare the sides, stop the wrong one, and keep its data. Then add its \
         members to the other side.",
    );
    Some(finding.command("cairnctl endpoint status --endpoints ALL_CLIENT_URLS -w json"))
}

/// Returns the peer URLs that a member's flags advertise, if it has left the URLs in the membership.
fn new_urls(member: &Member) -> Option<&[String]> {
    let report = member.report.as_ref()?;
    let is_listed = |url: &String| has_url(&member.peer_urls, url);
    let is_local = |url: &String| Url::parse(url).is_ok_and(|url| url.is_local());
    let advertised = &report.advertised_peer_urls;
    // The flag has no effect after the first start, so it may be outdated itself, or have its default.
    let is_default = advertised.iter().all(is_local) && !member.peer_urls.iter().any(is_local);
    let has_moved = !advertised.iter().chain(&report.listen_peer_urls).any(is_listed);
    (has_moved && !is_default && !advertised.is_empty()).then_some(advertised)
}

fn outdated_url(
    cluster: &Cluster,
    member: &Member,
    advertised: &[String],
    failures: &[Failure<'_>],
) -> Finding {
    let name = member.label();
    let listened = member.report.as_ref().map_or(&[][..], |report| &report.listen_peer_urls);
    let is_plain =
        |url: &String| url.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:/-".contains(&byte));
    // Only a URL at which the member listens is known to work.
    let is_certain = advertised.iter().all(|url| is_plain(url) && has_url(listened, url));
    let urls = if is_certain { advertised.join(",") } else { "NEW_URL".to_owned() };
    let finding = Finding::new(
        Kind::PeerUrlOutdated,
        Warning,
        format!("{name} runs at another address than its peers dial"),
    )
    .on([member])
    .evidence(format!("{name} advertises {} and listens at {}.", advertised.join(","), listened.join(",")))
    .evidence(describe(failures));
    if !cluster.has_leader() {
        return finding.advice(
            "Give the member its old address until there is a quorum, and then update its peer URL.",
        );
    }
    finding
        .advice("Update the peer URL in the membership. The member keeps its data, and needs no restart.")
        .command(format!("cairnctl member update {} --peer-urls={urls}", member.argument()))
}

/// Returns one finding for all failures with a known cause, because one wrong certificate breaks many links.
fn refused(cluster: &Cluster, failures: &[Failure<'_>]) -> Option<Finding> {
    let rejected =
        cluster.members.iter().flat_map(|member| rejections(member).map(move |seen| (member, seen)));
    let rejected: Vec<_> = rejected.filter(|(_, seen)| lasts(seen) || !failures.is_empty()).collect();
    let seen = failures.iter().map(|it| it.seen).chain(rejected.iter().map(|(_, seen)| *seen));
    let reasons: Vec<&str> = seen.map(reason).collect();
    let cause = causes::find(OF_CONNECTIONS, &reasons);
    let name = cause.map(|cause| cause.name).or(reasons.first().copied())?;
    let is_in_all =
        |member: &&Member| failures.iter().all(|it| it.from.id == member.id || it.to.id == member.id);
    let mut members: Vec<&Member> = cluster.members.iter().filter(is_in_all).collect();
    if failures.is_empty() {
        members.retain(|member| rejected.iter().any(|(it, _)| it.id == member.id));
    } else if members.len() != 1 {
        members = targets(failures);
    } else if cluster.reports().count() == 1 && failures.iter().any(|it| it.seen.reason.contains("x509: ")) {
        // The only witness rejects its peers' certificates, and either those or its own CA may be wrong.
        let is_target = |member: &Member| failures.iter().any(|it| it.to.id == member.id);
        members = cluster.members.iter().filter(|member| is_in_all(member) || is_target(member)).collect();
    }
    let title = format!("Peer connections of {} fail: {name}", list(members.iter().map(|it| it.label())));
    let mut finding =
        Finding::new(Kind::PeerConnectionsFail, Warning, title).on(members).evidence(describe(failures));
    for (member, seen) in rejected.iter().take(SENTENCES_MAX) {
        finding = finding.evidence(describe_rejection(member, seen));
    }
    let witnesses = failures.iter().map(|it| it.from).chain(rejected.iter().map(|(member, _)| *member));
    finding = finding.evidence(withheld(witnesses));
    let advice = cause.map_or("Compare the peer URLs and the peer TLS flags of the members.", |it| it.advice);
    Some(finding.advice(advice).command(MEMBER_LIST))
}

/// Finds a member that works only because it can dial its peers. Other checks find the links that carry nothing.
fn one_way(cluster: &Cluster, member: &Member, failures: &[Failure<'_>]) -> Option<Finding> {
    let borrowers = cluster.reports().filter(|(_, report)| report.lenders.contains(&member.id));
    let borrowers = list(borrowers.map(|(borrower, _)| borrower.label()));
    if borrowers.is_empty() || !member.up {
        return None;
    }
    let failures: Vec<&Failure<'_>> = failures.iter().filter(|it| it.to.id == member.id).collect();
    let severity = if failures.is_empty() && has_just_started(member) { Notice } else { Warning };
    let name = member.label();
    let mut finding =
        Finding::new(Kind::LinkDown, severity, format!("{name} runs, but its peer port is unreachable"))
            .on([member])
            .evidence(format!(
                "Only the connections that {name} has dialled carry the messages of {borrowers}."
            ))
            .evidence(describe(failures));
    let listened = member.report.as_ref().map_or(&[][..], |report| &report.listen_peer_urls);
    if !listened.is_empty() {
        finding = finding.evidence(format!("{name} listens at {}.", listened.join(",")));
    }
    let finding = finding.advice(
        "Open that port in the firewall, or correct --listen-peer-urls. If the member's address has changed, run \
         cairnctl member update. Two members in this state cannot reach each other.",
    );
    Some(finding.command("curl --max-time 5 PEER_URL/version"))
}

fn clocks(cluster: &Cluster) -> Option<Finding> {
    let mut offsets: Vec<(&Member, f64)> =
        cluster.members.iter().filter_map(|it| Some((it, it.clock?))).collect();
    offsets.sort_by(|one, other| one.1.total_cmp(&other.1));
    let ((slowest, least), (fastest, most)) = (*offsets.first()?, *offsets.last()?);
    let median = offsets[offsets.len() / 2].1;
    let odd = offsets
        .iter()
        .filter(|(_, offset)| offsets.len() == 2 || (offset - median).abs() >= (most - least) / 2.0);
    let odd: Vec<&Member> = odd.map(|(member, _)| *member).collect();
    (most - least >= SKEW_NOTICE).then(|| {
        let title = format!("The clock of {} differs from the others", list(odd.iter().map(|it| it.label())));
        Finding::new(Kind::ClockSkew, if most - least >= SKEW_WARNING { Warning } else { Notice }, title)
            .on(odd)
            .evidence(format!(
                "{} is {} ahead of {}.",
                fastest.label(),
                duration(most - least),
                slowest.label()
            ))
            .advice(
                "Synchronize the hosts' clocks. Certificates, JWTs and the times of backups depend on them.",
            )
            .command("timedatectl status")
    })
}
