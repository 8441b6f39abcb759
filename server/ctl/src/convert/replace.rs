//! `convert replace`: adds a learner, promotes it once it is verified, and removes the old member.
//!
//! If both members have the same peer URL, the old member leaves first.
//!
//! Invariant: a voter is removed only while all other voters respond, and never while it leads.

use cairn_client::Pool;
use cairn_client::dial::with_scheme;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::Member;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_core::url::parse_urls;
use clap::Args;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;
use serde_json::Value;

use super::status::fetch_json;
use super::survey::{Program, Survey, Surveyed};
use super::{POLL_INTERVAL, printable, refusal};
use crate::client::Client;
use crate::error::{CtlError, Outcome};
use crate::member::replace::check_not_shrinking;
use crate::output::print_line;

/// The arguments of `convert replace`.
#[derive(Debug, Args)]
pub(crate) struct Replace {
    /// The ID of the member to replace, in hexadecimal
    #[arg(value_name = "MEMBER_ID", value_parser = |id: &str| u64::from_str_radix(id, 16).map(MemberId))]
    old: MemberId,
    /// The name of the new member
    #[arg(long)]
    name: String,
    /// The peer URLs of the new member, separated by commas
    #[arg(long, value_delimiter = ',', required = true)]
    peer_urls: Vec<String>,
    /// The URL at which the new member serves HTTP to clients
    #[arg(long)]
    client_url: String,
    /// Promote a Cairn member once its keys are verified, without a comparison of the whole state
    #[arg(long)]
    keys_only: bool,
    /// Continue although MEMBER_ID is not a member, and the result is an even number of voters
    #[arg(long)]
    removed: bool,
}

/// The result of one step.
enum Step {
    /// The cluster has changed, as the text says.
    Changed(String),
    /// The text says what the command waits for.
    Waiting(String),
    /// The replacement cannot go on.
    Refused(CtlError),
    Done(String),
}

impl Replace {
    pub(super) async fn run(mut self, client: &Client) -> Outcome {
        self.peer_urls =
            parse_urls(&self.peer_urls).map_err(|_| CtlError::args(Error::MemberBadUrls.to_string()))?;
        self.client_url = with_scheme(&self.client_url, client.global.is_secure());
        let mut survey = Survey::take(client, client.endpoints().await?).await?;
        self.check(client, &survey).await?;
        let (mut endpoints, mut printed) = (Vec::new(), String::new());
        let mut print =
            |text: String| if text == printed { Ok(()) } else { print_line(&text).map(|()| printed = text) };
        loop {
            // The given endpoint may be the member that leaves.
            let staying =
                survey.serving().filter(|it| it.member.id != self.old || survey.serving().count() == 1);
            let staying: Vec<String> = staying.flat_map(|it| it.member.client_urls.clone()).collect();
            endpoints = if staying.is_empty() { endpoints } else { staying };
            match self.step(client, &survey).await {
                Ok(Step::Changed(text) | Step::Waiting(text)) => print(text)?,
                Ok(Step::Done(text)) => return print(text),
                Ok(Step::Refused(error)) => return Err(error),
                Err(error) if is_lasting(&error) => return Err(error),
                Err(error) => print(format!("Waiting: {}", printable(&error.text)))?,
            }
            survey = loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                match Survey::take(client, &endpoints).await {
                    Ok(survey) => break survey,
                    Err(error) => print(format!("Waiting: {}", printable(&error.text)))?,
                }
            };
        }
    }

    fn has_new_urls(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    fn new_member<'a>(&self, survey: &'a Survey) -> Option<&'a Surveyed> {
        survey.members.iter().find(|it| it.member.id != self.old && self.has_new_urls(&it.member))
    }

    /// Checks the preconditions. The way back to etcd has fewer, because it is the remedy for the others.
    async fn check(&self, client: &Client, survey: &Survey) -> Outcome {
        if survey.is_converted() {
            return Err(refusal(
                "the cluster is not being converted; use \"member replace\", or restore a snapshot with etcd",
            ));
        }
        let (old, new) = (survey.find(self.old), self.new_member(survey));
        match new {
            Some(new) if !new.member.name.is_empty() && new.member.name != self.name => {
                return Err(refusal(format!(
                    "{new}, and has the peer URLs that were given for {:?}",
                    self.name
                )));
            }
            Some(new) if !new.member.is_learner => {
                let members: Vec<Member> = survey.members.iter().map(|it| it.member.clone()).collect();
                return check_not_shrinking(&members, self.old, &self.peer_urls);
            }
            Some(_) => {}
            None => survey.check_no_learner()?,
        }
        let voters = survey.members.iter().filter(|it| !it.member.is_learner).count();
        // An earlier run may have removed the member, but that usually leaves an even number of voters.
        if old.is_none() && voters % 2 == 1 && !self.removed {
            return Err(refusal(format!(
                "the cluster has no member {:x}; add --removed if it has been removed",
                self.old
            )));
        }
        if voters == 1 && old.is_some_and(|old| self.has_new_urls(&old.member)) {
            return Err(refusal(
                "the only member cannot leave first; give the new member other ports or another host",
            ));
        }
        survey.check_voters(Some(self.old))?;
        match old.map(|old| &old.program) {
            Some(Program::Etcd { .. }) => survey.check_convertible(client).await,
            _ => Ok(()),
        }
    }

    async fn step(&self, client: &Client, survey: &Survey) -> Outcome<Step> {
        let old = survey.find(self.old).map(|old| &old.member);
        match (old, self.new_member(survey)) {
            (Some(old), None) if self.has_new_urls(old) => self.remove_old(client, survey).await,
            (_, None) => {
                let request = pb::MemberAddRequest { peer_ur_ls: self.peer_urls.clone(), is_learner: true };
                let added = client
                    .call(ClusterClient::new(leader(client, survey).await?).member_add(request))
                    .await?;
                Ok(Step::Changed(format!("Added the learner {:x}.", added.member.unwrap_or_default().id)))
            }
            (_, Some(Surveyed { member, .. })) if member.name.is_empty() => {
                let status = fetch_json(client, &self.client_url, "/shadow").await.unwrap_or_default();
                Ok(refusal_if_stopped(&status, member.id)
                    .unwrap_or_else(|| Step::Waiting(self.settings(survey, member))))
            }
            (_, Some(Surveyed { member, .. })) if member.is_learner => {
                self.promote(client, survey, member).await
            }
            (_, Some(Surveyed { program: Program::Unknown(_), .. })) => {
                Ok(Step::Waiting("Waiting for the new member to serve clients.".to_owned()))
            }
            (_, Some(new @ Surveyed { program: Program::Stopped, .. })) => {
                Ok(Step::Refused(refusal(format!("{new}"))))
            }
            (Some(_), Some(_)) => self.remove_old(client, survey).await,
            (None, Some(new)) => {
                Ok(Step::Done(format!("Done: {new}. \"cairnctl convert plan\" shows the next step.")))
            }
        }
    }

    /// Returns the instructions for starting the new member, with the variables that `member add` prints.
    fn settings(&self, survey: &Survey, new: &Member) -> String {
        let entries = survey.members.iter().flat_map(|Surveyed { member, .. }| {
            let name = if member.id == new.id { &self.name } else { &member.name };
            member.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        format!(
            "Start the new member with an empty data directory and these settings:\nETCD_NAME={:?}\n\
             ETCD_INITIAL_CLUSTER={:?}\nETCD_INITIAL_ADVERTISE_PEER_URLS={:?}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n\
             Waiting for the new member to join. If it has exited, read its log and start it again.",
            self.name,
            entries.collect::<Vec<_>>().join(","),
            self.peer_urls.join(",")
        )
    }

    async fn promote(&self, client: &Client, survey: &Survey, learner: &Member) -> Outcome<Step> {
        let (id, mut note) = (learner.id, "");
        survey.check_voters(Some(self.old))?;
        // Unlike a learner of etcd, a shadow publishes no client URL.
        if learner.client_urls.is_empty() {
            let status = fetch_json(client, &self.client_url, "/shadow").await?;
            if status["id"] != format!("{id:x}") {
                return Err(refusal(format!("{} is not the URL of member {id:x}", self.client_url)));
            }
            if let Some(refused) = refusal_if_stopped(&status, id) {
                return Ok(refused);
            }
            let checks = [("keys", "the keys", true), ("state", "the whole state", !self.keys_only)];
            let mut due = checks.into_iter().filter(|(.., is_needed)| *is_needed && survey.has_etcd());
            if let Some((check, what, _)) = due.find(|(check, ..)| status[check]["passed"] == 0) {
                let problem = status[check]["problem"].as_str().map(|why| format!(" ({})", printable(why)));
                return Ok(Step::Waiting(format!(
                    "Waiting for the new member to verify {what}{}.",
                    problem.unwrap_or_default()
                )));
            }
            survey.check_convertible(client).await?;
            if !survey.has_etcd() {
                note = ", without a comparison, because no member of etcd is left";
            }
        }
        let mut cluster = ClusterClient::new(leader(client, survey).await?);
        client.call(cluster.member_promote(pb::MemberPromoteRequest { id: id.0 })).await?;
        Ok(Step::Changed(format!("Promoted member {id:x}{note}.")))
    }

    async fn remove_old(&self, client: &Client, survey: &Survey) -> Outcome<Step> {
        survey.check_voters(Some(self.old))?;
        let leader = leader(client, survey).await?;
        if survey.leader != self.old {
            client
                .call(ClusterClient::new(leader).member_remove(pb::MemberRemoveRequest { id: self.old.0 }))
                .await?;
            let text = format!(
                "Removed member {:x}. Keep it from restarting, and move its data directory away.",
                self.old
            );
            return Ok(Step::Changed(text));
        }
        // A leader of Cairn would soon hand over to etcd.
        let others = survey.serving().filter(|it| it.member.id != self.old);
        let successor = others.max_by_key(|it| matches!(it.program, Program::Etcd { .. }));
        let target_id = successor.ok_or_else(|| refusal("no other member can lead"))?.member.id;
        client
            .call(
                MaintenanceClient::new(leader).move_leader(pb::MoveLeaderRequest { target_id: target_id.0 }),
            )
            .await?;
        Ok(Step::Changed(format!("Moved the leadership to member {target_id:x}.")))
    }
}

/// Checks the status of the shadow `id`.
fn refusal_if_stopped(status: &Value, id: MemberId) -> Option<Step> {
    let reason = status["stopped"].as_str().filter(|_| status["id"] == format!("{id:x}"))?;
    let text = format!("the new member has stopped: {}. Read its log, and remove it", printable(reason));
    Some(Step::Refused(refusal(text)))
}

/// Connects to the leader, because only the leader can move the leadership, or promote with any credentials.
async fn leader(client: &Client, survey: &Survey) -> Outcome<Pool> {
    let leader = survey.find(survey.leader).ok_or_else(|| refusal(Error::NoLeader.to_string()))?;
    client.connect_cached(&leader.member.client_urls).await
}

/// Returns whether repeating a request cannot help.
fn is_lasting(error: &CtlError) -> bool {
    matches!(
        error.cause(),
        Some(Error::PermissionDenied | Error::UserEmpty | Error::AuthFailed | Error::MemberBadUrls)
    )
}
