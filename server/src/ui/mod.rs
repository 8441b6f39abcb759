//! What the status page shows of the cluster: this member's report, those of the others, and latencies.
//!
//! The others are asked over the connections between members, so only members of the cluster are ever asked, and only
//! for their reports. It happens when a page asks, and once for all pages that ask within a second: without an open
//! page nothing runs here.

mod latency;
mod report;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::node::Status;
use cairn_net::http::ui::Ui;
use cairn_net::services::Views;
use futures::FutureExt as _;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore, watch};

pub(crate) use self::report::report;
use crate::config::Config;
use crate::driver::{Peers, peer_calls};
use crate::log::hex;
use crate::metrics::Metrics;

/// How long an answer serves all pages.
const FRESH: Duration = Duration::from_millis(900);
/// How long the page waits for a member that may be gone.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Where the page's knowledge comes from.
struct ClusterView {
    peers: Arc<Peers>,
    status: watch::Receiver<Status>,
    metrics: Arc<Metrics>,
    last: Mutex<Option<(Instant, Arc<str>)>>,
}

/// The page, unless it is turned off.
pub(crate) fn page(
    config: &Config,
    peers: &Arc<Peers>,
    status: &watch::Receiver<Status>,
    metrics: &Arc<Metrics>,
    views: &Arc<dyn Views>,
) -> Option<Ui> {
    let view = Arc::new(ClusterView {
        peers: peers.clone(),
        status: status.clone(),
        metrics: metrics.clone(),
        last: Mutex::default(),
    });
    config.enable_ui.then(|| Ui {
        writable: config.ui_writable,
        hosts: config.advertise_client_urls.iter().map(|url| url.host.clone()).collect(),
        cluster: Arc::new(move || {
            let view = view.clone();
            async move { view.describe().await }.boxed()
        }),
        views: views.clone(),
        counting: Arc::new(Semaphore::new(1)),
    })
}

impl ClusterView {
    async fn describe(&self) -> Arc<str> {
        let mut last = self.last.lock().await;
        if let Some((at, text)) = &*last
            && at.elapsed() < FRESH
        {
            return text.clone();
        }
        let text: Arc<str> = self.ask().await.to_string().into();
        *last = Some((Instant::now(), text.clone()));
        text
    }

    async fn ask(&self) -> Value {
        let status = self.status.borrow().clone();
        let own = status.member_id;
        let members = status.members.iter().map(|member| async move {
            let answer = match member.id == own {
                true => Ok(report(&self.metrics)),
                false => peer_calls::peer_report(self.peers.transport(), member.id, PEER_TIMEOUT).await,
            };
            let (up, why, report) = match answer {
                Ok(report) => (true, String::new(), report),
                Err(absent) => (absent.responded, absent.why, Value::Null),
            };
            json!({
                "id": hex(member.id), "name": member.name, "learner": member.is_learner,
                "clientURLs": member.client_urls, "peerURLs": member.peer_urls,
                "up": up, "why": why, "report": report,
            })
        });
        let members = join_all(members).await;
        let alarms = status.alarms.iter().map(|alarm| {
            json!({ "member": hex(alarm.member_id), "alarm": format!("{:?}", alarm.alarm).to_uppercase() })
        });
        json!({
            "id": hex(status.cluster_id), "member": hex(status.member_id), "leader": hex(status.leader),
            "heldLeases": status.held_leases,
            "migrating": status.is_migrating, "alarms": alarms.collect::<Vec<_>>(), "members": members,
            "stages": latency::stages(&self.metrics.encode()),
        })
    }
}
