//! The connections to a cluster whose members change, and the requests that survey it.
//!
//! Invariant: the given endpoints only identify the cluster. Every other URL must report that cluster's ID before it gets
//! a request or credentials.

use std::collections::HashMap;
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb::{self, migration_client::MigrationClient};
use cairn_client::{Pool, advertised};
use cairn_core::api::Member;
use cairn_core::error::Error;
use cairn_core::etcd_release::check_release;
use cairn_core::types::{ClusterId, MemberId, Term};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use serde_json::Value;
use tonic::{Code, Response};

use super::status::fetch_json;
use super::survey::{Program, Survey, Surveyed, numbers};
use super::{printable, refusal};
use crate::client::{Client, urls};
use crate::error::{CtlError, EXIT_BAD_ARGS, Outcome};

/// The head start of an endpoint over the next one.
const HEAD_START: Duration = Duration::from_millis(500);

pub(super) struct Cluster<'a> {
    pub(super) client: &'a Client,
    id: ClusterId,
    /// The client URLs of each voter of the last survey, starting with the leader.
    pub(super) known: Vec<Vec<String>>,
    /// The pools are kept, because each login costs the cluster a password check and a log entry.
    pools: Mutex<HashMap<Vec<String>, Pool>>,
    v2_warning: Once,
}

/// Returns whether repeating a request cannot help.
pub(super) fn is_lasting(client: &Client, error: &CtlError) -> bool {
    // A rejected login has only its message.
    match error.cause().unwrap_or_else(|| cairn_client::error::parse(&error.text)) {
        Error::PermissionDenied
        | Error::UserEmpty
        | Error::UserNotFound
        | Error::AuthFailed
        | Error::MemberBadUrls => true,
        Error::InvalidAuthToken | Error::AuthOldRevision => !client.global.login.auth_jwt_token.is_empty(),
        _ => error.code == EXIT_BAD_ARGS,
    }
}

impl<'a> Cluster<'a> {
    pub(super) fn new(client: &'a Client, id: ClusterId, known: Vec<Vec<String>>) -> Self {
        Self { client, id, known, pools: Mutex::default(), v2_warning: Once::new() }
    }

    /// Identifies the cluster at the first of the command's endpoints that serves, and surveys it.
    pub(super) async fn open(client: &'a Client) -> Outcome<(Self, Survey)> {
        let attempts = client
            .endpoints()
            .await?
            .iter()
            .map(|endpoint| async move { list(client, &client.connect_one(endpoint).await?).await });
        let (id, members) = first_success(client, attempts).await?;
        let mut cluster = Self::new(client, id, Vec::new());
        let survey = cluster.inspect_all(members).await?;
        Ok((cluster, survey))
    }

    pub(super) async fn survey(&mut self) -> Outcome<Survey> {
        let this = &*self;
        let attempts =
            this.known.iter().map(|urls| async move { list(this.client, &this.connect(urls).await?).await });
        let (_, members) = first_success(this.client, attempts).await?;
        self.inspect_all(members).await
    }

    /// Connects to the leader, because only the leader can move the leadership, or promote with any credentials.
    pub(super) async fn leader(&self, survey: &Survey) -> Outcome<Pool> {
        let leader = survey.find(survey.leader).ok_or_else(|| refusal(Error::NoLeader.to_string()))?;
        self.connect(&leader.member.client_urls).await
    }

    async fn connect(&self, urls: &[String]) -> Outcome<Pool> {
        let pools = || self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = pools().get(urls).cloned();
        let pool = match cached {
            Some(pool) => pool,
            None => {
                let pool = self.client.advertised(self.id, urls).await?;
                pools().entry(urls.to_vec()).or_insert(pool).clone()
            }
        };
        let connected = tokio::time::timeout_at(self.client.deadline(), pool.connect()).await;
        match connected.map_err(|_| CtlError::deadline())? {
            Ok(_) => Ok(pool),
            Err(status) => Err(pool.dial_error().await.map_or_else(|| status.into(), refusal)),
        }
    }

    async fn inspect_all(&mut self, mut members: Vec<Member>) -> Outcome<Survey> {
        sort_client_urls(&mut members, &urls(self.client.endpoints().await?, self.client.global.is_secure()));
        let inspected = join_all(members.into_iter().map(|member| self.inspect(member))).await;
        let (members, terms): (Vec<_>, Vec<_>) = inspected.into_iter().collect::<Outcome<_>>()?;
        let claims = members.iter().zip(terms).filter_map(|(it, term)| Some((term?, it.member.id)));
        let leader = claims.max().map_or(MemberId::NONE, |(_, id)| id);
        let survey = Survey { cluster: self.id, members, leader };
        let mut voters: Vec<_> = survey.voters().filter(|it| !it.member.client_urls.is_empty()).collect();
        voters.sort_by_key(|it| (it.member.id != leader, !it.serves()));
        self.known = voters.into_iter().map(|it| it.member.client_urls.clone()).collect();
        Ok(survey)
    }

    /// Finds out what a member runs, and its term if it leads.
    async fn inspect(&self, mut member: Member) -> Outcome<(Surveyed, Option<Term>)> {
        member.client_urls = advertised::keep_tls(&member.client_urls, self.client.global.is_secure());
        let unknown = |why: &str| (Program::Unknown(why.to_owned()), None);
        let (program, term) = if member.is_learner {
            unknown("is a learner")
        } else if member.client_urls.is_empty() {
            unknown("has published no client URL")
        } else {
            let asked = self.ask(&member).await;
            let may_be_cairn = !matches!(asked, Ok((Program::Etcd { .. }, _)));
            if may_be_cairn && self.has_stopped(&member).await {
                (Program::Stopped, None)
            } else {
                match asked {
                    // Wrong credentials must not make a member look dead.
                    Err(error) if is_lasting(self.client, &error) => return Err(error),
                    asked => {
                        asked.unwrap_or_else(|error| unknown(&format!("does not serve: {}", error.text)))
                    }
                }
            }
        };
        Ok((Surveyed { member, program }, term))
    }

    async fn ask(&self, member: &Member) -> Outcome<(Program, Option<Term>)> {
        let (client, pool) = (self.client, self.connect(&member.client_urls).await?);
        let mut maintenance = MaintenanceClient::new(pool.clone());
        let status = match client.call(maintenance.status(pb::StatusRequest {})).await {
            // The connection may have belonged to an earlier process.
            Err(error) if error.status.as_ref().is_some_and(|it| it.code() == Code::Unavailable) => {
                self.connect(&member.client_urls).await?;
                client.call(maintenance.status(pb::StatusRequest {})).await?
            }
            status => status?,
        };
        let id = MemberId(status.header.unwrap_or_default().member_id);
        if id != member.id {
            return Err(refusal(format!("its client URL leads to member {id:x}")));
        }
        // etcd lacks this service.
        let in_transition = async {
            match MigrationClient::new(pool).status(migrationpb::StatusRequest {}).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                reply => reply.map(|reply| reply.map(|status| Some(status.in_transition))),
            }
        };
        let program = match client.call(in_transition).await? {
            Some(in_transition) => Program::Cairn { in_transition },
            None if status.leader == 0 => return Err(refusal(Error::NoLeader.to_string())),
            None => Program::Etcd {
                version: status.version,
                is_downgrading: status.downgrade_info.is_some_and(|it| it.enabled),
            },
        };
        Ok((program, (MemberId(status.leader) == id).then_some(Term(status.raft_term))))
    }

    async fn has_stopped(&self, member: &Member) -> bool {
        let found = self.shadow_status(member.id, &member.client_urls).await;
        found.is_some_and(|(_, status)| status["stopped"].is_string())
    }

    /// Returns the one of `urls` at which the Cairn member `id` responds, and the member's status.
    pub(super) async fn shadow_status(&self, id: MemberId, urls: &[String]) -> Option<(String, Value)> {
        let pages = join_all(urls.iter().map(|url| fetch_json(self.client, url, "/shadow"))).await;
        let mut pages = urls.iter().zip(pages).filter_map(|(url, page)| Some((url.clone(), page.ok()?)));
        pages.find(|(_, page)| page["id"] == format!("{id:x}"))
    }

    /// Looks for a shadow among the command's endpoints, because it publishes no client URL.
    pub(super) async fn find_shadow(&self, id: MemberId) -> Outcome<Option<(String, Value)>> {
        let given = urls(self.client.endpoints().await?, self.client.global.is_secure());
        Ok(self.shadow_status(id, &given).await)
    }

    /// Checks that Cairn can vote beside the members of etcd.
    pub(super) async fn check_convertible(&self, survey: &Survey) -> Outcome {
        if let Some(stopped) = survey.members.iter().find(|it| it.program == Program::Stopped) {
            return Err(refusal(format!("{stopped}; replace it first")));
        }
        let mut maintenance = MaintenanceClient::new(self.leader(survey).await?);
        if !self.client.call(maintenance.alarm(pb::AlarmRequest::default())).await?.alarms.is_empty() {
            return Err(refusal("an alarm is active; remove its cause, and run \"alarm disarm\""));
        }
        for surveyed in &survey.members {
            let Program::Etcd { version, is_downgrading } = &surveyed.program else { continue };
            if *is_downgrading {
                return Err(refusal("the cluster is being downgraded; finish or cancel the downgrade"));
            }
            // etcd logs the question about authentication as a failed login, so it is asked only if it matters.
            let has_auth = check_release(version, true).is_err() && self.has_auth(survey).await?;
            check_release(version, has_auth).map_err(|why| refusal(format!("{surveyed}, {why}")))?;
            let keys = fetch_json(self.client, &surveyed.member.client_urls[0], "/v2/keys").await;
            // Later releases have no v2 API.
            if let (Err(error), [3, 4 | 5, ..]) = (&keys, numbers(version).as_slice()) {
                self.v2_warning.call_once(|| {
                    eprintln!(
                        "Warning: cannot look for keys of the v2 API, which would stop a Cairn member: {}. Check \
                         /v2/keys on etcd's port for HTTP.",
                        printable(&error.text)
                    );
                });
            }
            let root = &keys.unwrap_or_default()["node"];
            if root["nodes"].as_array().is_some_and(|nodes| !nodes.is_empty()) {
                return Err(refusal(
                    "the cluster has keys of the v2 API; delete them, or use \"migrate\" or a takeover",
                ));
            } else if root.is_object() {
                self.v2_warning.call_once(|| {
                    eprintln!(
                        "Warning: etcd serves the v2 API, where one write would stop all Cairn members. Restart etcd's \
                         members with --enable-v2=false to rule that out."
                    );
                });
            }
        }
        Ok(())
    }

    /// etcd 3.4 has no request for the status of authentication, but refuses a login for a different reason if it is off.
    pub(super) async fn has_auth(&self, survey: &Survey) -> Outcome<bool> {
        let mut auth = AuthClient::new(self.leader(survey).await?);
        match self.client.call(auth.authenticate(pb::AuthenticateRequest::default())).await {
            Err(error) if error.cause() == Some(Error::AuthNotEnabled) => Ok(false),
            Err(error) if error.cause() != Some(Error::AuthFailed) => Err(error),
            _ => Ok(true),
        }
    }
}

/// Puts the client URL first that is most likely to reach each member safely: its own URL, and at best a `given` one.
fn sort_client_urls(members: &mut [Member], given: &[String]) {
    let all: Vec<String> = members.iter().flat_map(|member| member.client_urls.clone()).collect();
    for member in members {
        member.client_urls.sort_by_key(|url| {
            let is_shared = all.iter().filter(|other| *other == url).count() > 1;
            (is_shared, !given.contains(url), !advertised::is_usable(url, given))
        });
    }
}

/// Returns the cluster's ID and its current members.
async fn list(client: &Client, pool: &Pool) -> Outcome<(ClusterId, Vec<Member>)> {
    // etcd 3.4 ignores `linearizable` below, so a read brings the member up to date first.
    let read = pb::RangeRequest { key: "\0".into(), count_only: true, ..Default::default() };
    if let Err(error) = client.call(KvClient::new(pool.clone()).range(read)).await
        && !matches!(error.cause(), Some(Error::Corrupt | Error::PermissionDenied | Error::UserEmpty))
    {
        return Err(error);
    }
    let request = pb::MemberListRequest { linearizable: true };
    let listed = client.call(ClusterClient::new(pool.clone()).member_list(request)).await?;
    Ok((listed.header.unwrap_or_default().cluster_id, listed.members.into_iter().map(Member::from).collect()))
}

/// Starts the attempts in order, without waiting long for a member that hangs. Of several errors, a lasting one wins.
async fn first_success<T>(
    client: &Client,
    attempts: impl Iterator<Item = impl Future<Output = Outcome<T>>>,
) -> Outcome<T> {
    let delayed = attempts.zip(0..).map(|(attempt, number)| async move {
        tokio::time::sleep(HEAD_START * number).await;
        attempt.await
    });
    let (mut running, mut failure) = (delayed.collect::<FuturesUnordered<_>>(), None);
    while let Some(outcome) = running.next().await {
        match outcome {
            Ok(value) => return Ok(value),
            Err(error) if failure.is_none() || is_lasting(client, &error) => failure = Some(error),
            Err(_) => {}
        }
    }
    Err(failure.unwrap_or_else(|| CtlError::args("no endpoint is given")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_reached_at_a_url_of_its_own() {
        let urls = |line: &str| line.split(' ').map(String::from).collect::<Vec<_>>();
        let mut members = [
            "https://127.0.0.1:1 https://a:1",
            "https://127.0.0.1:1 https://b:1 https://b:2",
            "http://c:1 https://c:2",
        ]
        .map(|line| Member { client_urls: urls(line), ..Member::from(pb::Member::default()) });
        sort_client_urls(&mut members, &urls("https://127.0.0.1:1 https://b:2"));
        assert_eq!(
            members.map(|it| it.client_urls[0].clone()),
            ["https://a:1", "https://b:2", "https://c:2"]
        );
    }
}
