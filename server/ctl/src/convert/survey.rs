//! Finds out which program each member runs, and checks the preconditions of a replacement.

use std::fmt;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb::{self, migration_client::MigrationClient};
use cairn_client::{Pool, advertised};
use cairn_core::api::Member;
use cairn_core::error::Error;
use cairn_core::types::{MemberId, Term};
use futures::future::join_all;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::{Code, Response};

use super::status::fetch_json;
use super::{printable, refusal};
use crate::client::Client;
use crate::error::{CtlError, Outcome};

/// The minor versions of etcd 3 that Cairn can join, each with the first patch release that checks permissions as Cairn does.
const RELEASES: [(u64, u64); 4] = [(4, 44), (5, 30), (6, 11), (7, 0)];

/// What a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Etcd {
        version: String,
        is_downgrading: bool,
    },
    Cairn {
        in_transition: bool,
    },
    /// A Cairn voter that differs from etcd, and only votes.
    Stopped,
    /// The member is a learner or does not respond, as the text says.
    Unknown(String),
}

#[derive(Debug)]
pub(super) struct Surveyed {
    pub(super) member: Member,
    pub(super) program: Program,
}

/// The members of a cluster at one moment.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) members: Vec<Surveyed>,
    /// The leader that most recently claimed that role, or 0.
    pub(super) leader: MemberId,
    pool: Pool,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd { version, .. } => write!(f, "runs etcd {}", printable(version)),
            Self::Cairn { .. } => f.write_str("runs Cairn"),
            Self::Stopped => f.write_str("runs Cairn, and has stopped serving"),
            Self::Unknown(why) => f.write_str(&printable(why)),
        }
    }
}

impl fmt::Display for Surveyed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.member.name.is_empty() { "unstarted" } else { &self.member.name };
        write!(f, "member {:x} ({}) {}", self.member.id, printable(name), self.program)
    }
}

/// Returns a voter's program, and its term if it leads.
async fn inspect(client: &Client, member: &Member) -> Outcome<(Program, Option<Term>)> {
    let pool = client.connect_cached(&member.client_urls).await?;
    let status = client.call(MaintenanceClient::new(pool.clone()).status(pb::StatusRequest {})).await?;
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

impl Survey {
    /// Asks the first of `endpoints` that serves for the members, and then each voter for its program.
    pub(super) async fn take(client: &Client, endpoints: &[String]) -> Outcome<Self> {
        let mut listed = Err(CtlError::args("no endpoint is given"));
        for endpoint in endpoints {
            let list = async {
                let pool = client.connect_cached(std::slice::from_ref(endpoint)).await?;
                let request = pb::MemberListRequest { linearizable: true };
                Ok((client.call(ClusterClient::new(pool.clone()).member_list(request)).await?.members, pool))
            };
            listed = list.await;
            if listed.is_ok() {
                break;
            }
        }
        let (members, pool) = listed?;
        let inspected = members.into_iter().map(Member::from).map(|mut member| async move {
            member.client_urls = advertised::keep_tls(&member.client_urls, client.global.is_secure());
            let unknown = |why: &str| (Program::Unknown(why.to_owned()), None);
            let (program, term) = match (member.is_learner, member.client_urls.is_empty()) {
                (true, _) => unknown("is a learner"),
                (_, true) => unknown("has published no client URL"),
                _ => inspect(client, &member).await.unwrap_or_else(|error| match error.cause() {
                    Some(Error::NotSupportedForLearner) => (Program::Stopped, None),
                    _ => unknown(&format!("does not serve: {}", error.text)),
                }),
            };
            (term.map(|term| (term, member.id)), Surveyed { member, program })
        });
        let (claims, members): (Vec<_>, _) = join_all(inspected).await.into_iter().unzip();
        Ok(Self {
            members,
            leader: claims.into_iter().flatten().max().map_or(MemberId::NONE, |(_, id)| id),
            pool,
        })
    }

    pub(super) fn find(&self, id: MemberId) -> Option<&Surveyed> {
        self.members.iter().find(|it| it.member.id == id)
    }

    /// Returns the voters that serve clients.
    pub(super) fn serving(&self) -> impl Iterator<Item = &Surveyed> {
        self.members.iter().filter(|it| matches!(it.program, Program::Etcd { .. } | Program::Cairn { .. }))
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        self.serving().flat_map(|it| it.member.client_urls.clone()).collect()
    }

    pub(super) fn has_etcd(&self) -> bool {
        self.members.iter().any(|it| matches!(it.program, Program::Etcd { .. }))
    }

    pub(super) fn is_converted(&self) -> bool {
        self.members.iter().any(|it| it.program == Program::Cairn { in_transition: false })
    }

    pub(super) fn table(&self) -> String {
        let line =
            |it: &Surveyed| format!("{it}{}", if it.member.id == self.leader { ", and leads" } else { "" });
        self.members.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Checks that all voters respond, except for the one that is about to leave.
    pub(super) fn check_voters(&self, leaving: Option<MemberId>) -> Outcome {
        let mut staying =
            self.members.iter().filter(|it| !it.member.is_learner && Some(it.member.id) != leaving);
        match staying.find(|it| matches!(it.program, Program::Unknown(_))) {
            Some(absent) => Err(refusal(format!("{absent}; start it, or replace it first"))),
            None if self.leader.is_none() => Err(refusal(Error::NoLeader.to_string())),
            None => Ok(()),
        }
    }

    /// Returns the only learner, if it is a shadow that can replace a member of etcd. With an even number of voters, an
    /// interrupted replacement may have removed its member already.
    pub(super) fn shadow(&self) -> Option<&Member> {
        let (learners, voters): (Vec<_>, Vec<_>) =
            self.members.iter().map(|it| &it.member).partition(|member| member.is_learner);
        let [learner] = learners[..] else { return None };
        let is_shadow = !learner.name.is_empty() && learner.client_urls.is_empty();
        (is_shadow && voters.len() % 2 == 1 && self.has_etcd()).then_some(learner)
    }

    pub(super) fn check_no_learner(&self) -> Outcome {
        match self.members.iter().find(|it| it.member.is_learner) {
            Some(learner) => Err(refusal(format!(
                "{learner}; start it and complete \"convert replace\" with --peer-urls {}, or remove it",
                printable(&learner.member.peer_urls.join(","))
            ))),
            None => Ok(()),
        }
    }

    /// Checks that Cairn can vote beside the members of etcd.
    pub(super) async fn check_convertible(&self, client: &Client) -> Outcome {
        if let Some(stopped) = self.members.iter().find(|it| it.program == Program::Stopped) {
            return Err(refusal(format!("{stopped}; replace it first")));
        }
        let alarms =
            client.call(MaintenanceClient::new(self.pool.clone()).alarm(pb::AlarmRequest::default())).await?;
        if !alarms.alarms.is_empty() {
            return Err(refusal("an alarm is active; remove its cause, and run \"alarm disarm\""));
        }
        for surveyed in &self.members {
            let Program::Etcd { version, is_downgrading } = &surveyed.program else { continue };
            if *is_downgrading {
                return Err(refusal("the cluster is being downgraded; finish or cancel the downgrade"));
            }
            let numbers: Vec<u64> =
                version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect();
            let Some((minor, strict)) =
                RELEASES.into_iter().find(|(minor, _)| numbers.starts_with(&[3, *minor]))
            else {
                return Err(refusal(format!(
                    "{surveyed}, but Cairn can join only 3.4 to 3.7; upgrade the older of the two"
                )));
            };
            if numbers.get(2).is_none_or(|patch| *patch < strict) && self.has_auth(client).await? {
                return Err(refusal(format!(
                    "{surveyed}, which checks fewer permissions than Cairn; upgrade it to 3.{minor}.{strict} or later"
                )));
            }
            let keys =
                fetch_json(client, &surveyed.member.client_urls[0], "/v2/keys").await.unwrap_or_default();
            if keys["node"]["nodes"].as_array().is_some_and(|nodes| !nodes.is_empty()) {
                return Err(refusal(
                    "the cluster has keys of the v2 API; delete them, or use \"migrate\" or a takeover",
                ));
            }
        }
        Ok(())
    }

    /// etcd 3.4 has no request for the status of authentication, but refuses a login for a different reason if it is off.
    async fn has_auth(&self, client: &Client) -> Outcome<bool> {
        match client
            .call(AuthClient::new(self.pool.clone()).authenticate(pb::AuthenticateRequest::default()))
            .await
        {
            Err(error) if error.cause() == Some(Error::AuthNotEnabled) => Ok(false),
            Err(error) if error.cause() != Some(Error::AuthFailed) => Err(error),
            _ => Ok(true),
        }
    }
}
