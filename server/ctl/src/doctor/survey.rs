//! Collects the reports of all members, starting from the operator's endpoints.
//!
//! The survey has three rounds, each of which asks its members concurrently. A healthy cluster of this release needs
//! only the first.
//!
//! Invariant: every endpoint is a member of the result, or is in its list of silent or of foreign endpoints.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_client::advertised;
use cairn_core::error::Error;
use cairn_core::url::has_url;
use cairn_diagnosis::{Cluster, Endpoint, Member, Relation, Report, Source};
use futures::future::join_all;

use super::agreement::{self, View};
use super::visit::Visit;
use crate::access::{Access, Failure};
use crate::client::{Client, urls};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};

pub(super) async fn run(client: &Client) -> Outcome<Cluster> {
    let given = urls(client.endpoints().await?, client.global.is_secure());
    if given.is_empty() {
        return Err(CtlError::new(EXIT_BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    let dialer = client.global.tls.dialer()?;
    let anonymous = Access { dialer: &dialer, credentials: None, timeout: client.global.command_timeout };
    let access = Access { credentials: client.credentials().await?, ..anonymous };

    let visits = join_all(given.iter().map(|url| Visit::new(access, url))).await;
    let is_denied = |visit: &Visit| matches!(visit.failure, Some(Failure::Refused(Error::AuthFailed)));
    if visits.iter().any(is_denied) && visits.iter().all(|visit| visit.failure.is_some()) {
        return Err(CtlError::new(EXIT_BAD_CONNECTION, Error::AuthFailed.to_string()));
    }
    let (mut visits, silent): (Vec<_>, Vec<_>) = visits.into_iter().partition(|it| it.member_id().is_some());
    let mut foreign_endpoints = take_foreign(&mut visits);

    let cluster = merge(&visits);
    let is_visited =
        |member: &Member| visits.iter().any(|visit| visit.member_id().as_ref() == Some(&member.id));
    let others = cluster.members.iter().filter(|member| !is_described(member) && !is_visited(member));
    let found = join_all(others.map(|member| visit_advertised(anonymous, &cluster, member, &given))).await;
    for answer in found.into_iter().flatten() {
        match answer {
            Ok(visit) => visits.push(visit),
            Err(foreign) => foreign_endpoints.push(foreign),
        }
    }

    let cluster = merge(&visits);
    let needs_metrics =
        |visit: &Visit| !visit.member_id().and_then(|id| cluster.find(&id)).is_some_and(is_described);
    join_all(visits.iter_mut().filter(|visit| needs_metrics(visit)).map(|visit| visit.observe(anonymous)))
        .await;

    foreign_endpoints.extend(take_conflicting(&mut visits));
    let silent_endpoints =
        silent.iter().map(|it| Endpoint { url: it.url.clone(), why: reason(it) }).collect();
    Ok(Cluster { silent_endpoints, foreign_endpoints, has_tried_clients: true, ..merge(&visits) })
}

/// Returns whether the member itself has reported all that the diagnosis uses.
fn is_described(member: &Member) -> bool {
    member.report.as_ref().is_some_and(is_complete)
}

fn is_complete(report: &Report) -> bool {
    report.source == Source::Member && report.recent.is_some()
}

fn reason(visit: &Visit) -> String {
    match &visit.failure {
        Some(Failure::Refused(Error::UserEmpty)) => "the cluster requires a login, so add --user".to_owned(),
        Some(failure) => failure.to_string(),
        None => "the endpoint is a proxy".to_owned(),
    }
}

/// Removes the visits that do not belong to the cluster of most endpoints, or else of the first one.
fn take_foreign(visits: &mut Vec<Visit>) -> Vec<(Relation, Endpoint)> {
    let ids: Vec<String> = visits.iter().filter_map(Visit::cluster_id).collect();
    let commonest = ids.iter().rev().max_by_key(|id| ids.iter().filter(|other| other == id).count());
    let Some(expected) = commonest else { return Vec::new() };
    let foreign = visits.extract_if(.., |visit| visit.cluster_id().is_some_and(|id| id != *expected));
    foreign.map(|visit| foreign_endpoint(visit, expected)).collect()
}

fn foreign_endpoint(visit: Visit, expected: &str) -> (Relation, Endpoint) {
    let why = format!("Its cluster ID is {} instead of {expected}.", visit.cluster_id().unwrap_or_default());
    (Relation::OtherCluster, Endpoint { url: visit.url, why })
}

/// Removes the visits whose views conflict with the one that [`merge`] starts from.
fn take_conflicting(visits: &mut Vec<Visit>) -> Vec<(Relation, Endpoint)> {
    let views = views(visits, now());
    let conflicts = agreement::conflicts(&views);
    let mut keeps = conflicts.iter().map(Option::is_none);
    visits.retain(|_| keeps.next() == Some(true));
    let endpoint = |(view, conflict): (View, Option<_>)| {
        conflict.map(|(relation, why)| (relation, Endpoint { url: view.url, why }))
    };
    views.into_iter().zip(conflicts).filter_map(endpoint).collect()
}

/// Returns one view for each visit.
fn views(visits: &[Visit], now: u64) -> Vec<View> {
    let view = |visit: &Visit| View {
        url: visit.url.clone(),
        cluster: visit.view(now).expect("the survey keeps only the visits that a member has answered"),
        has_membership: visit.has_membership(),
        start_time: visit.start_time(),
    };
    visits.iter().map(view).collect()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Visits a member at its advertised URLs, which may lead elsewhere from this host. Another cluster there counts only if
/// the peers miss the member too.
async fn visit_advertised(
    access: Access<'_>,
    cluster: &Cluster,
    member: &Member,
    given: &[String],
) -> Option<Result<Visit, (Relation, Endpoint)>> {
    let usable =
        member.client_urls.iter().filter(|url| !has_url(given, url) && advertised::is_usable(url, given));
    let visits = join_all(usable.map(|url| Visit::new(access, url))).await;
    let is_foreign =
        |visit: &Visit| visit.cluster_id().is_some_and(|id| !cluster.id.is_empty() && id != cluster.id);
    let (foreign, own): (Vec<_>, Vec<_>) = visits.into_iter().partition(is_foreign);
    let found = own.into_iter().find(|visit| visit.member_id().as_ref() == Some(&member.id));
    let foreign = foreign.into_iter().next().filter(|_| member.is_down());
    found.map(Ok).or(foreign.map(|visit| Err(foreign_endpoint(visit, &cluster.id))))
}

/// Takes the membership and the alarms from the most current view, and each member's fullest report from any view.
fn merge(visits: &[Visit]) -> Cluster {
    let now = now();
    let views = views(visits, now);
    let Some(best) = agreement::reference(&views) else { return Cluster::default() };
    let (source, mut cluster) = (&visits[best], views[best].cluster.clone());
    // Metrics, and a member without data, may not know all members that have answered.
    for own in views.iter().filter_map(|view| view.cluster.find(&view.cluster.member)) {
        if cluster.find(&own.id).is_none() {
            cluster.members.push(own.clone());
        }
    }
    // The members' timestamps are best compared with a member's clock.
    if cluster.now == 0 {
        cluster.now = now;
    }
    for member in &mut cluster.members {
        let copies: Vec<&Member> = views.iter().filter_map(|view| view.cluster.find(&member.id)).collect();
        let reports = copies.iter().filter_map(|copy| copy.report.as_ref());
        member.report = reports
            .max_by_key(|it| (is_complete(it), it.recent.is_some(), !it.withheld, it.applied))
            .cloned();
        member.is_unknown = copies.iter().all(|copy| copy.is_unknown);
        if member.report.is_none() && visits.iter().any(|visit| visit.finds_silent(member)) {
            member.up = false;
            member.why = "its peers receive no messages from it".to_owned();
        } else if let Some(reached) = copies.iter().find(|copy| copy.up) {
            member.up = true;
            member.why.clone_from(&reached.why);
        }
        if !source.has_membership() {
            member.learner = copies.iter().any(|copy| copy.learner);
            if let Some(view) = views.iter().find(|view| view.cluster.member == member.id) {
                member.name.clone_from(&view.url);
            }
        }
    }
    if !source.has_membership() {
        cluster.unchecked.push(format!(
            "The members' names and roles, which no endpoint has listed ({}).",
            reason(source)
        ));
    }
    cluster
}
