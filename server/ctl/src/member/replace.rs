//! `member replace`: replaces a member with a new member.
//!
//! Each step is derived from the cluster's member list, so an interrupted command can simply be run again.
//! While the old member is up, it is removed last. If it is down or unhealthy and the cluster therefore refuses to add a
//! learner, it is removed first.

use std::time::Duration;

use cairn_client::error::{is_forwarding_timeout, is_transport_failure};
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::{Pool, advertised};
use cairn_core::api::Member;
use cairn_core::cluster::replace::{Step, next_step, only_shrinks};
use cairn_core::error::Error;
use cairn_core::identity::describe_foreign;
use cairn_core::types::MemberId;
use cairn_core::url::has_url;
use clap::Args;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output;

/// The pause between attempts to promote the learner, and after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a step is retried after transient errors. Members refuse changes while their connections are new.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The flags of `member replace`.
#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    words: Words,
    /// comma separated peer URLs for the new member
    #[arg(long, default_value = "")]
    peer_urls: String,
}

/// Runs `member replace` until the new member is a voter and the old member is removed.
pub(crate) async fn run(client: &Client, args: &ReplaceArgs) -> Outcome {
    if args.words.args.len() != 2 {
        return Err(CtlError::args(
            "member replace requires the old member's ID or name, and the new one's name",
        ));
    }
    let old = args.words.name(0)?;
    let name = args.words.name(1)?;
    let urls: Vec<String> =
        args.peer_urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
    if urls.is_empty() {
        return Err(CtlError::args("member peer urls not provided"));
    }
    let mut members = list(client).await?;
    let old = find(&members, &old)?;
    check_urls(&members, old, &name, &urls)?;
    check_not_new(&members, old, &urls)?;
    check_not_shrinking(&members, old, &urls)?;
    check_same_history(client, &members, old).await?;
    let (mut refused, mut explained) = (false, false);
    let mut failing_since = None;
    loop {
        let step = next_step(&members, old, &urls, refused);
        let outcome = match step {
            Step::Add => add(client, &urls).await.map(drop),
            Step::Promote(id) => {
                if !std::mem::replace(&mut explained, true) {
                    explain(&members, id, &name)?;
                }
                promote(client, &members, id).await
            }
            Step::Remove => remove(client, &members, old).await,
            Step::Done => return output::print_line(&format!("Member {old:x} is replaced by {name}")),
        };
        match outcome {
            // The old member may have been the only endpoint, so the list is not requested again.
            Ok(()) if step == Step::Remove => {
                members.retain(|member| member.id != old);
                failing_since = None;
                continue;
            }
            Ok(()) => failing_since = None,
            Err(error) => {
                let is_late = failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT;
                // The old member may run but be unable to persist. If it is healthy, the cluster refuses its removal too.
                if is_late && step == Step::Add && !refused && error.cause() == Some(Error::Unhealthy) {
                    refused = true;
                    continue;
                }
                if error.cause() == Some(Error::TooManyLearners) {
                    let advice = format!(
                        "promote or remove the other learner, and repeat this command with the ID {old:x}"
                    );
                    return Err(CtlError::new(EXIT_ERROR, format!("{}; {advice}", error.text)));
                }
                if is_late || !(is_blocked(&error) || is_transient(&error)) {
                    return Err(error);
                }
                if step == Step::Add
                    && is_blocked(&error)
                    && let Some(old) = members.iter().find(|member| member.id == old)
                {
                    refused = is_down(client, old).await;
                    if !refused && old.peer_urls.iter().any(|url| has_url(&urls, url)) {
                        let advice = "the old member still has these URLs: stop it first, or use other URLs";
                        return Err(CtlError::new(EXIT_ERROR, format!("{}; {advice}", error.text)));
                    }
                }
                sleep(PAUSE).await;
            }
        }
        members = list(client).await?;
    }
}

/// Returns whether a change was refused because a member is down or has just joined, or because the old member still
/// has the peer URLs.
fn is_blocked(error: &CtlError) -> bool {
    matches!(error.cause(), Some(Error::Unhealthy | Error::MemberNotEnoughStarted | Error::PeerUrlExists))
}

/// Returns whether the member list was outdated or the outcome is unknown, so that a new list decides the next step.
fn is_transient(error: &CtlError) -> bool {
    let Some(status) = &error.status else { return false };
    // etcd sends some errors of a forwarded promotion with the code Unknown, so check the error's own code too.
    let is_transient = match cairn_client::error::of(status) {
        Error::MemberNotFound | Error::MemberNotLearner => true,
        cause @ Error::Other(_) => is_forwarding_timeout(&cause),
        cause => cause.code() == cairn_core::error::Code::Unavailable,
    };
    is_transient
        || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
        || is_transport_failure(status)
}

/// Adds a learner, and returns all members.
pub(crate) async fn add(client: &Client, urls: &[String]) -> Outcome<Vec<Member>> {
    let mut cluster = ClusterClient::new(client.connect().await?);
    let request = pb::MemberAddRequest { peer_ur_ls: urls.to_vec(), is_learner: true };
    let response = client.call(cluster.member_add(request)).await?;
    output::print_line(&format!("Member {:x} added as a learner", response.member.unwrap_or_default().id))?;
    Ok(response.members.into_iter().map(Member::from).collect())
}

/// Promotes the learner, or pauses if it has not caught up yet. Catching up has no time limit.
pub(crate) async fn promote(client: &Client, members: &[Member], id: MemberId) -> Outcome {
    // A leader that runs etcd accepts a forwarded promotion only with a token, which a certificate does not give.
    let endpoints = client.connect().await?;
    let mut cluster =
        ClusterClient::new(connect_to_leader(client, &endpoints, members).await.unwrap_or(endpoints));
    match client.call(cluster.member_promote(pb::MemberPromoteRequest { id: id.0 })).await {
        Ok(_) => output::print_line(&format!("Member {id:x} promoted"))?,
        Err(error) if error.cause() == Some(Error::LearnerNotReady) => sleep(PAUSE).await,
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Removes one of `members`.
pub(crate) async fn remove(client: &Client, members: &[Member], id: MemberId) -> Outcome {
    let mut cluster = ClusterClient::new(client.connect().await?);
    if let Err(error) = client.call(cluster.member_remove(pb::MemberRemoveRequest { id: id.0 })).await {
        // A member that removes itself may stop before it responds.
        if is_blocked(&error) || !is_removed(client, members, id).await.unwrap_or(false) {
            return Err(error);
        }
    }
    output::print_line(&format!("Member {id:x} removed"))
}

/// Returns whether the other members confirm that they are the only members.
async fn is_removed(client: &Client, members: &[Member], old: MemberId) -> Outcome<bool> {
    let others = members.iter().filter(|member| member.id != old);
    let given = crate::client::urls(client.endpoints().await?, client.global.is_secure());
    let urls = others.clone().flat_map(|member| member.client_urls.iter().cloned());
    let urls: Vec<String> = urls.filter(|url| advertised::is_usable(url, &given)).collect();
    let mut cluster = ClusterClient::new(client.connect_to(&urls, Some(client.deadline())).await?);
    let listed = client.call(cluster.member_list(pb::MemberListRequest { linearizable: true })).await?;
    Ok(listed.members.iter().map(|member| MemberId(member.id)).eq(others.map(|member| member.id)))
}

async fn list(client: &Client) -> Outcome<Vec<Member>> {
    Ok(super::list(client).await?.members.into_iter().map(Member::from).collect())
}

/// Returns the old member's ID. A member that is not in the list must be given by ID: an interrupted command
/// may have removed it, whereas an unknown name may be a typo.
fn find(members: &[Member], old: &str) -> Outcome<MemberId> {
    let id = u64::from_str_radix(old, 16).ok().map(MemberId);
    let named = members.iter().find(|member| member.name == old || Some(member.id) == id);
    match (named, id) {
        (Some(member), _) => Ok(member.id),
        (None, Some(id)) if old.len() >= 15 => {
            eprintln!("member {old} is not in the cluster any more: continuing with its replacement");
            Ok(id)
        }
        _ => Err(CtlError::new(
            EXIT_ERROR,
            format!("no member has the ID or the name {old:?}; if it was removed already, give its ID"),
        )),
    }
}

/// Rejects the peer URLs of another voter, which would be mistaken for the new member of an interrupted
/// replacement.
fn check_urls(members: &[Member], old: MemberId, name: &str, urls: &[String]) -> Outcome {
    let voters = members.iter().filter(|member| member.id != old && !member.is_learner);
    for other in voters.filter(|member| !member.name.is_empty() && member.name != name) {
        if let Some(url) = other.peer_urls.iter().find(|url| has_url(urls, url)) {
            let advice = "use other peer URLs, or that member's name if it is the new member";
            return Err(CtlError::new(
                EXIT_ERROR,
                format!("{url} belongs to member {}: {advice}", other.name),
            ));
        }
    }
    Ok(())
}

/// Rejects a repeated command in which the old member's name has come to mean the new member.
fn check_not_new(members: &[Member], old: MemberId, urls: &[String]) -> Outcome {
    let has_urls = |member: &Member| member.peer_urls.iter().any(|url| has_url(urls, url));
    if !members.iter().any(|member| member.id == old && member.is_learner && has_urls(member)) {
        return Ok(());
    }
    let text = format!(
        "member {old:x} is a learner with these peer URLs; if it is the new member of an interrupted replacement, run \
         \"member promote {old:x}\", and otherwise remove it and add it again"
    );
    Err(CtlError::new(EXIT_ERROR, text))
}

/// Rejects a replacement whose new member is an established voter.
fn check_not_shrinking(members: &[Member], old: MemberId, urls: &[String]) -> Outcome {
    if !only_shrinks(members, old, urls) {
        return Ok(());
    }
    let text = format!(
        "the member with these peer URLs already votes, so the cluster would only lose a voter; give the name and the URLs \
         of a new member, or run \"member remove {old:x}\" if that is intended"
    );
    Err(CtlError::new(EXIT_ERROR, text))
}

/// Returns whether none of a member's client URLs responds.
async fn is_down(client: &Client, member: &Member) -> bool {
    status(client, member).await.is_none()
}

async fn status(client: &Client, member: &Member) -> Option<pb::StatusResponse> {
    status_at(client, connect(client, member).await?).await
}

async fn status_at(client: &Client, connection: Pool) -> Option<pb::StatusResponse> {
    client.call(MaintenanceClient::new(connection).status(pb::StatusRequest {})).await.ok()
}

async fn connect(client: &Client, member: &Member) -> Option<Pool> {
    if member.client_urls.is_empty() {
        return None;
    }
    client.look_up(&member.client_urls).await;
    let deadline = Instant::now() + client.global.dial_timeout;
    let urls = advertised::keep_tls(&member.client_urls, client.global.is_secure());
    client.connect_to(&urls, Some(deadline)).await.ok()
}

/// Returns a connection to the leader, unless its client URLs lead elsewhere from this host.
async fn connect_to_leader(client: &Client, endpoints: &Pool, members: &[Member]) -> Option<Pool> {
    let leader = status_at(client, endpoints.clone()).await?.leader;
    let connection = connect(client, members.iter().find(|member| member.id.0 == leader)?).await?;
    (status_at(client, connection.clone()).await?.header?.member_id == leader).then_some(connection)
}

/// Rejects a member that runs with another history, because it may have the only good copy.
async fn check_same_history(client: &Client, members: &[Member], old: MemberId) -> Outcome {
    let report = describe_foreign(old);
    for peer in members.iter().filter(|member| member.id != old) {
        let Some(status) = status(client, peer).await else { continue };
        if status.errors.contains(&report) {
            let advice = "it may have the only good copy: compare the data of both sides, stop the side that you give up, \
                          and keep its directories until the replacement has ended";
            return Err(CtlError::new(EXIT_ERROR, format!("{report}; {advice}")));
        }
        break;
    }
    Ok(())
}

/// Prints how to start the new member.
fn explain(members: &[Member], new: MemberId, name: &str) -> Outcome {
    let mut list = Vec::new();
    for member in members {
        let shown = if member.id == new { name } else { &member.name };
        list.extend(member.peer_urls.iter().map(|url| format!("{shown}={url}")));
    }
    let quote = |text: &str| output::quote(text.as_bytes());
    let own = members.iter().find(|member| member.id == new).map(|member| member.peer_urls.join(","));
    output::print_line(&format!(
        "Waiting until it has caught up. Unless it runs already, start it with\n\nETCD_NAME={}\n\
         ETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name),
        quote(&list.join(",")),
        quote(&own.unwrap_or_default())
    ))
}
