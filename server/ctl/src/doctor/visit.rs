//! Asks one URL for everything that a diagnosis can use, within one command timeout.

use std::time::Duration;

use cairn_client::pool::FailFastOptions;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::cluster_client::ClusterClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::{Pool, error};
use cairn_diagnosis::{Alarm, Cluster, Member, Report, Source};
use futures::future::join;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::metrics::{self, Scrape};
use crate::access::{Access, Failure};
use crate::login::Credentials;

/// The number of scrapes after the first one, and the pause before each.
const FURTHER_SCRAPES: usize = 3;
const SCRAPE_INTERVAL: Duration = Duration::from_secs(1);

impl Access<'_> {
    async fn scrape(self, url: &str) -> Result<Scrape, Failure> {
        // A password cannot be checked without a quorum, and the metrics need none.
        let anonymous = Self { credentials: None, ..self };
        let page = timeout(self.timeout, anonymous.get(url, cairn_diagnosis::METRICS_PATH))
            .await
            .map_err(|_| Failure::Timeout)??;
        Scrape::parse(&String::from_utf8_lossy(&page)).ok_or(Failure::Unsupported)
    }

    /// Returns whether the port of an `http` URL completes or refuses a TLS handshake.
    async fn speaks_tls(self, url: &str) -> bool {
        let Some(address) = url.strip_prefix("http://") else { return false };
        match self.scrape(&format!("https://{address}")).await {
            Ok(_) | Err(Failure::Unsupported | Failure::Refused(_)) => true,
            Err(Failure::Transport(why)) => {
                is_of_tls(&why) && !why.contains("does not look like a TLS handshake")
            }
            Err(Failure::Timeout) => false,
        }
    }

    async fn description(self, url: &str) -> Result<Cluster, Failure> {
        let body: Value =
            serde_json::from_slice(&self.get(url, cairn_diagnosis::PATH).await?).unwrap_or_default();
        serde_json::from_value(body["cluster"].clone()).map_err(|_| Failure::Unsupported)
    }
}

/// What one URL has answered.
#[derive(Default)]
pub(super) struct Visit {
    pub(super) url: String,
    /// Why the URL has not listed the members.
    pub(super) failure: Option<Failure>,
    description: Option<Cluster>,
    status: Option<pb::StatusResponse>,
    members: Vec<pb::Member>,
    scrapes: Vec<Scrape>,
}

impl Visit {
    pub(super) async fn new(access: Access<'_>, url: &str) -> Self {
        access.dialer.look_up(url).await;
        let mut visit = Self { url: url.to_owned(), ..Self::default() };
        let (asked, scrape) = join(timeout(access.timeout, visit.ask(access)), access.scrape(url)).await;
        let alert = visit.failure.take();
        visit.failure = asked.unwrap_or(Err(alert.unwrap_or(Failure::Timeout))).err();
        if let Ok(scrape) = scrape {
            visit.add_scrape(scrape);
        }
        // A port with TLS closes a connection without it, and gives no reason.
        if let Some(Failure::Transport(why)) = &mut visit.failure
            && !why.starts_with("dial tcp")
            && access.speaks_tls(url).await
        {
            *why = "the port expects TLS".to_owned();
        }
        visit
    }

    /// Scrapes the metrics for a few seconds, which gives the recent figures of a member that reports none.
    pub(super) async fn observe(&mut self, access: Access<'_>) {
        if self.scrapes.is_empty() {
            return;
        }
        for _ in 0..FURTHER_SCRAPES {
            sleep(SCRAPE_INTERVAL).await;
            let Ok(scrape) = access.scrape(&self.url).await else { return };
            self.add_scrape(scrape);
        }
    }

    /// Returns the ID of the member that has answered.
    pub(super) fn member_id(&self) -> Option<String> {
        let described = self.description.as_ref().map(|cluster| cluster.member.clone());
        let in_header = || self.header().map(|header| format!("{:x}", header.member_id));
        described.or_else(in_header).or_else(|| self.scrapes.first().map(|scrape| scrape.member_id.clone()))
    }

    /// Returns the ID of the member's cluster, which the metrics lack.
    pub(super) fn cluster_id(&self) -> Option<String> {
        let described = self.description.as_ref().map(|cluster| cluster.id.clone());
        described.or_else(|| self.header().map(|header| format!("{:x}", header.cluster_id)))
    }

    /// Returns whether the members' names, URLs and roles are known.
    pub(super) fn has_membership(&self) -> bool {
        self.description.is_some() || !self.members.is_empty()
    }

    /// Returns when the member's process has started.
    pub(super) fn start_time(&self) -> Option<f64> {
        self.scrapes.first()?.start_time()
    }

    /// Returns whether `peer` ignores this member's messages.
    pub(super) fn finds_silent(&self, peer: &Member) -> bool {
        metrics::is_silent(peer, &self.scrapes)
    }

    /// Returns the cluster as this member sees it, or `None` if no member has answered.
    pub(super) fn view(&self, now: u64) -> Option<Cluster> {
        let id = self.member_id()?;
        let mut cluster = self.description.clone().unwrap_or_else(|| self.assemble(&id));
        if let Some(own) = cluster.members.iter_mut().find(|member| member.id == id)
            && own.report.as_ref().is_none_or(|report| report.recent.is_none())
        {
            own.report = metrics::complete(own.report.take(), &self.scrapes, now);
        }
        Some(cluster)
    }

    async fn ask(&mut self, access: Access<'_>) -> Result<(), Failure> {
        let described = access.description(&self.url).await;
        // A starting member lets the gRPC call wait, and that timeout must not hide a refused handshake.
        if let Err(Failure::Transport(why)) = &described
            && is_of_tls(why)
        {
            self.failure = Some(Failure::Transport(why.clone()));
        }
        match described {
            Ok(cluster) => complete_for_root(access, &self.url, self.description.insert(cluster)).await,
            Err(refusal @ Failure::Refused(_)) => return Err(refusal),
            Err(failure) => self.ask_grpc(access).await.map_err(|status| {
                if error::is_refusal(&status) { Failure::Refused(error::of(&status)) } else { failure }
            })?,
        }
        Ok(())
    }

    /// Asks without a login first, because a login needs a quorum.
    async fn ask_grpc(&mut self, access: Access<'_>) -> Result<(), tonic::Status> {
        let options = FailFastOptions { dial_timeout: access.timeout, ..FailFastOptions::default() };
        let pool = Pool::fail_fast(access.dialer.clone(), vec![self.url.clone()], options);
        let anonymous = self.call(pool.clone()).await;
        match access.credentials.filter(|_| anonymous.as_ref().is_err_and(error::is_refusal)).cloned() {
            Some(Credentials::Password(name, password)) => self.call(pool.logged_in(name, password)).await,
            Some(Credentials::Token(token)) => self.call(pool.with_token(token)).await,
            None => anonymous,
        }
    }

    async fn call(&mut self, pool: Pool) -> Result<(), tonic::Status> {
        // Either call may need a permission that the other does not.
        let status = MaintenanceClient::new(pool.clone()).status(pb::StatusRequest {}).await;
        let stored = status.map(|status| self.status = Some(status.into_inner()));
        let listed =
            ClusterClient::new(pool).member_list(pb::MemberListRequest { linearizable: false }).await?;
        // A gRPC proxy lists itself, without an ID.
        self.members = listed.into_inner().members.into_iter().filter(|member| member.id != 0).collect();
        stored
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        self.status.as_ref()?.header
    }

    /// A load balancer may pass each request to another member.
    fn add_scrape(&mut self, scrape: Scrape) {
        if self.member_id().is_none_or(|id| id == scrape.member_id) {
            self.scrapes.push(scrape);
        }
    }

    /// Describes the cluster from the member list, the status and the metrics, as far as they have arrived.
    fn assemble(&self, own: &str) -> Cluster {
        let scrape = self.scrapes.last();
        let mut members: Vec<Member> = self.members.iter().map(listed_member).collect();
        if members.is_empty() {
            let mut ids = scrape.map(Scrape::peers).unwrap_or_default();
            ids.insert(own);
            members.extend(ids.into_iter().map(|id| Member {
                id: id.into(),
                name: id.into(),
                ..Member::default()
            }));
        }
        for member in &mut members {
            member.up = member.id == own || scrape.is_some_and(|scrape| scrape.is_connected(&member.id));
            if member.id == own {
                member.report = self.status.as_ref().map(status_report);
                member.learner |= scrape.is_some_and(Scrape::is_learner);
            } else if member.up || scrape.is_none() {
                member.is_unknown = !member.up;
                member.why = "add its URL to --endpoints".to_owned();
            } else {
                member.why = "the metrics of a peer show no connection to it".to_owned();
            }
        }
        let alarms = match &self.status {
            Some(status) => status.errors.iter().filter_map(|text| alarm(text)).collect(),
            None => scrape.map(Scrape::alarms).unwrap_or_default(),
        };
        Cluster {
            id: self.cluster_id().unwrap_or_default(),
            member: own.to_owned(),
            members,
            alarms,
            held_leases: scrape.map_or(0, Scrape::held_leases),
            ..Cluster::default()
        }
    }
}

fn is_of_tls(why: &str) -> bool {
    ["tls: ", "x509: "].iter().any(|prefix| why.contains(prefix))
}

/// Adds the details that the member shows only to `root`. Other users keep the description as it is.
async fn complete_for_root(access: Access<'_>, url: &str, cluster: &mut Cluster) {
    let own = cluster.members.iter_mut().find(|member| member.id == cluster.member);
    let Some(report) = own.and_then(|member| member.report.as_mut()).filter(|report| report.withheld) else {
        return;
    };
    let Ok(body) = access.get(url, cairn_diagnosis::ROOT_PATH).await else { return };
    // A load balancer may have passed this request to another member.
    if let Ok((id, observations)) = serde_json::from_slice::<(String, _)>(&body)
        && id == cluster.member
    {
        (report.observations, report.withheld) = (observations, false);
    }
}

fn listed_member(member: &pb::Member) -> Member {
    Member {
        id: format!("{:x}", member.id),
        name: member.name.clone(),
        learner: member.is_learner,
        client_urls: member.client_ur_ls.clone(),
        peer_urls: member.peer_ur_ls.clone(),
        ..Member::default()
    }
}

fn status_report(status: &pb::StatusResponse) -> Report {
    Report {
        source: Source::Status,
        leader: Some(format!("{:x}", status.leader)),
        term: status.raft_term,
        committed: status.raft_index,
        applied: status.raft_applied_index,
        revision: status.header.unwrap_or_default().revision,
        db_size: status.db_size.unsigned_abs(),
        db_size_in_use: status.db_size_in_use.unsigned_abs(),
        quota: status.db_size_quota,
        ..Report::default()
    }
}

/// Parses an alarm among a status's errors, such as `memberID:7 alarm:NOSPACE`. `Maintenance.Alarm` would need a quorum.
fn alarm(text: &str) -> Option<Alarm> {
    let field = |name| text.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member: u64 = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    Some(Alarm { member: format!("{member:x}"), alarm: field("alarm:")?.to_owned() })
}
