//! Describes the cluster for the status page and `cairnctl doctor`: each member's report, the alarms, their diagnosis,
//! and this member's latencies.
//!
//! Reports are fetched over the peer connections, so only members of the cluster are ever contacted. They are
//! fetched on demand, and one result serves all pages for about a second.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::routing::get;
use cairn_core::api::{AlarmKind, AlarmMember, Member};
use cairn_core::node::Status;
use cairn_core::node::condition::Limit;
use cairn_core::types::MemberId;
use cairn_diagnosis::{Cluster, Prefix, diagnose};
use cairn_net::admit::Policy;
use cairn_net::http_response::private_json;
use cairn_net::routes::{Port, RouteTable};
use futures::future::join_all;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};

use super::latency;
use super::report::{report, unix_time};
use crate::driver::Peers;
use crate::driver::peer_calls::{self, ReportError};
use crate::log::{self, hex};
use crate::metrics::Metrics;
use crate::scans::Scans;

/// How long a description is cached.
const CACHE_TTL: Duration = Duration::from_millis(900);
/// The timeout for fetching a peer's report. A peer behind a slow link must not pass for dead.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects and caches the description of the cluster.
pub(crate) struct ClusterView {
    peers: Arc<Peers>,
    /// The other members, as they have described themselves to this one when it started without data.
    first_peers: Vec<Member>,
    status: watch::Receiver<Status>,
    metrics: Arc<Metrics>,
    scans: Arc<Scans>,
    last: Mutex<Option<(Instant, Arc<str>)>>,
}

impl ClusterView {
    pub(crate) fn new(
        peers: Arc<Peers>,
        first_peers: Vec<Member>,
        status: watch::Receiver<Status>,
        metrics: Arc<Metrics>,
        scans: Arc<Scans>,
    ) -> Self {
        Self { peers, first_peers, status, metrics, scans, last: Mutex::default() }
    }

    /// Registers the routes of `cairnctl doctor`, which work without the page. A port for gRPC has them too, because
    /// members advertise that port.
    pub(crate) fn register(self: Arc<Self>, table: &mut RouteTable) {
        let id = self.status.borrow().member_id;
        let describe =
            move || async move { private_json(format!("{{\"cluster\":{}}}", self.describe().await)) };
        table.http(cairn_diagnosis::PATH, Policy::User, Port::CLIENT, get(describe));
        let observe = move || async move { private_json(json!([hex(id), log::observations()]).to_string()) };
        table.http(cairn_diagnosis::ROOT_PATH, Policy::Root, Port::CLIENT, get(observe));
    }

    /// Returns the description as JSON.
    pub(super) async fn describe(&self) -> Arc<str> {
        let mut last = self.last.lock().await;
        if let Some((at, text)) = &*last
            && at.elapsed() < CACHE_TTL
        {
            return text.clone();
        }
        let text: Arc<str> = self.collect().await.to_string().into();
        *last = Some((Instant::now(), text.clone()));
        text
    }

    /// Returns this member's modes, which its metrics show to anybody, and the findings that follow from them alone.
    pub(super) fn outline(&self, has_links: bool) -> Value {
        let own = report(&self.metrics);
        let id = hex(self.status.borrow().member_id);
        let modes = own["modes"].as_array().cloned().unwrap_or_default();
        let member = json!({ "id": id, "name": "This member", "learner": true, "up": true, "report": { "modes": modes } });
        let alone = json!({ "member": id, "members": [member] });
        let findings =
            diagnose(&Cluster::deserialize(&alone).expect("all other fields have defaults")).findings;
        let links = if has_links { self.first_links() } else { Vec::new() };
        json!({ "member": id, "modes": modes, "findings": findings, "members": links })
    }

    /// Describes the other members for the links of a member that has no membership yet.
    fn first_links(&self) -> Vec<Value> {
        let link = |it: &Member| json!({ "id": hex(it.id), "name": it.name, "clientURLs": it.client_urls });
        self.first_peers.iter().map(link).collect()
    }

    async fn fetch_report(&self, id: MemberId) -> Result<Value, ReportError> {
        if id == self.status.borrow().member_id {
            return Ok(report(&self.metrics));
        }
        match self.peers.etcd_for(id) {
            Some(etcd) => {
                let responded = etcd.is_connected(id);
                let why = if responded {
                    "it runs etcd"
                } else {
                    "it does not respond, or is importing etcd's data"
                };
                Err(ReportError { responded, why: why.to_owned() })
            }
            None => peer_calls::peer_report(self.peers.transport(), id, PEER_TIMEOUT).await,
        }
    }

    async fn collect(&self) -> Value {
        let before = self.status.borrow().clone();
        let asked = &before.members;
        // The remedy for a full quota depends on what takes the space.
        let is_full = before
            .alarms
            .iter()
            .any(|it| it.alarm == AlarmKind::NoSpace && it.member_id != AlarmMember::FULL_DISKS.member_id);
        let space = async { if is_full { self.scans.total(&before).await } else { None } };
        let timed = async |id| {
            let sent = unix_time();
            let fetched = self.fetch_report(id).await;
            let time = fetched.as_ref().ok().and_then(|report| report["time"].as_f64());
            // The report was written between the request and the response, so this is the least offset of its clock.
            let clock = time.map(|time| time - time.max(sent).min(unix_time()));
            (fetched, clock)
        };
        let (reports, space) = tokio::join!(join_all(asked.iter().map(|member| timed(member.id))), space);
        // The status is read again, because the leader and the members' URLs may change while a silent peer times out.
        let status = self.status.borrow().clone();
        let own = status.member_id;
        let members = asked.iter().zip(reports).map(|(asked, (fetched, clock))| {
            let member = status.members.iter().find(|member| member.id == asked.id).unwrap_or(asked);
            let (up, why, report) = match fetched {
                Ok(report) => (true, String::new(), report),
                Err(absent) => (absent.responded, absent.why, Value::Null),
            };
            json!({
                "id": hex(member.id), "name": member.name, "learner": member.is_learner,
                "clientURLs": member.client_urls, "peerURLs": member.peer_urls,
                "up": up, "why": why, "report": report, "clock": clock,
            })
        });
        let mut members: Vec<Value> = members.collect();
        // A member without a state is in no membership, and has no vote.
        if asked.iter().all(|member| member.id != own) {
            members.push(json!({
                "id": hex(own), "name": "", "learner": true, "clientURLs": [], "peerURLs": [],
                "up": true, "why": "", "report": report(&self.metrics),
            }));
        }
        let alarms = status
            .alarms
            .iter()
            .map(|alarm| json!({ "member": hex(alarm.member_id), "alarm": alarm.alarm.name() }));
        // Any user can get this description.
        let has_names = self.metrics.is_auth_off();
        let mut description = json!({
            "now": unix_time() as u64,
            "id": hex(status.cluster_id), "member": hex(status.member_id), "leader": hex(status.leader),
            "heldLeases": status.held_leases, "space": space, "measuring": is_full && space.is_none(),
            "migrating": status.is_limited(Limit::Migration), "alarms": alarms.collect::<Vec<_>>(), "members": members,
            "prefixes": Prefix::rows(&status.prefixes, |prefix| has_names.then(|| cairn_usage::printable(prefix))),
            "others": asked.is_empty().then(|| self.first_links()),
            "stages": latency::stages(&self.metrics.encode()),
        });
        let cluster = Cluster::deserialize(&description).expect("a peer's unreadable report is skipped");
        description["diagnosis"] = json!(diagnose(&cluster));
        description
    }
}
