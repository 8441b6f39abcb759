//! Builds the services behind the client ports, and the handle through which they reach the node.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::error::Error;
use cairn_core::node::Status;
use cairn_net::admit::RateLimits;
use cairn_net::admit::auth::{AuthOptions, Authenticator, Jwt};
use cairn_net::admit::{Admission, PassedCalls};
use cairn_net::dispatch::Dispatcher;
use cairn_net::dispatch::handle::{Call, Handle, MemberStatus};
use cairn_net::respond::Reports;
use cairn_net::respond::audit::Audit;
use cairn_net::respond::trace::{Exporter, Tracer};
use cairn_net::service::ServerInfo;
use tokio::sync::watch;

use super::Context;
use super::peers::Network;
use super::status::{Publisher, scraper};
use crate::audit::AuditLog;
use crate::call_log::SlowCalls;
use crate::census::Census;
use crate::config::Config;
use crate::driver::{Event, Inbox, Stopped};
use crate::metrics::Metrics;
use crate::ports::{self, ClientServices};
use crate::scans::Scans;
use crate::top::{Gatherer, Top};
use crate::ui::{ClusterView, Ui};
use crate::version::{API_VERSION, CLUSTER_VERSION};
use crate::views::StoreViews;

/// The services, and their counterparts that the member keeps.
pub(super) struct Services {
    pub(super) client_services: ClientServices,
    /// Client streams end when this value becomes false.
    pub(super) serving: watch::Sender<bool>,
    /// Sends the services' traces, if tracing is enabled.
    pub(super) exporter: Option<Exporter>,
}

impl Services {
    pub(super) fn build(
        context: &Context<'_>,
        network: &Network,
        status: &watch::Receiver<Status>,
        publisher: &Publisher,
        auth: Arc<Authenticator>,
    ) -> Result<Self, String> {
        let Context { config, metrics, inbox, budget, meter, .. } = context;
        let handle = handle(inbox, publisher.subscribe()).with_meter(meter.clone());
        let limits = RateLimits::new(config.client_rates, metrics.held_back().clone());
        let election_timeout = Duration::from_millis(config.election_ms);
        let transport = Arc::new(network.peers.transport().clone());
        let dispatcher = Dispatcher::new(handle.clone(), transport.clone(), budget.clone(), election_timeout);
        let admission = Admission::new(dispatcher.clone(), auth.clone(), limits, audit_log(config, metrics)?);
        let views = store_views(inbox, metrics);
        let passed_calls = PassedCalls::new(admission.clone(), Arc::new(views.clone()), election_timeout);
        transport.service().serve_passed_calls(&passed_calls);
        let (reports, exporter) = reports(config, metrics)?;
        let (serving, serving_status) = watch::channel(true);
        let census = Census::new(
            meter.clone(),
            inbox.clone(),
            handle.clone(),
            budget.clone(),
            metrics.clone(),
            config.max_concurrent_streams,
        );
        let gatherer = Arc::new(Gatherer::new(
            Arc::new(census),
            meter.clone(),
            inbox.clone(),
            network.peers.clone(),
            status.clone(),
            auth.clone(),
        ));
        network.top.get_or_init(|| gatherer.peer_handler());
        let scans = Arc::new(Scans::new(handle.clone(), views.clone()));
        let top = Arc::new(Top::new(gatherer, scans.clone(), status.clone()));
        let info = ServerInfo {
            api_version: API_VERSION.to_owned(),
            storage_version: CLUSTER_VERSION.to_owned(),
            max_request_bytes: usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX),
            election_timeout,
            budget: budget.clone(),
            views: Arc::new(views.clone()),
            serving: serving_status,
            auth,
            reports,
        };
        let (peers, first_peers) = (network.peers.clone(), network.first_peers.clone());
        let cluster = Arc::new(ClusterView::new(peers, first_peers, status.clone(), metrics.clone(), scans));
        let client_services = ClientServices {
            http: ports::pages(
                config,
                admission,
                scraper(inbox, status, metrics),
                metrics.clone(),
                status.clone(),
            ),
            ui: Ui::new(config, cluster.clone(), status, metrics, views),
            cluster,
            started_in_transition: network.transition.is_some(),
            info,
            top,
            handle,
            dispatcher,
            passed_calls,
            metrics: metrics.clone(),
        };
        Ok(Self { client_services, serving, exporter })
    }
}

/// Creates the authenticator, which the services share with the event loop.
pub(super) fn authenticator(config: &Config) -> Result<Arc<Authenticator>, String> {
    Ok(Arc::new(Authenticator::new(AuthOptions {
        jwt: config.jwt.clone().map(Jwt::open).transpose().map_err(|error| error.to_string())?,
        token_ttl: config.auth_token_ttl,
        bcrypt_cost: config.bcrypt_cost,
        certificate_names: config.certificate_names,
    })))
}

/// Creates the handle through which services send calls to the node.
fn handle(inbox: &Inbox, status: watch::Receiver<MemberStatus>) -> Handle {
    let calls = inbox.clone();
    let submit = move |call| {
        let sent = match call {
            // Each watch response would otherwise run the node a second time.
            Call::WatchCredit { .. } => calls.send_lazily(Event::Call(call)),
            _ => calls.send(Event::Call(call)),
        };
        sent.map_err(|Stopped| Error::Stopped)
    };
    let batches = inbox.clone();
    let batch = move |work: &mut dyn FnMut()| batches.batch(work);
    Handle::new(Arc::new(submit), status).with_batching(Arc::new(batch))
}

fn audit_log(config: &Config, metrics: &Arc<Metrics>) -> Result<Option<Arc<dyn Audit>>, String> {
    let Some(path) = &config.audit_log else { return Ok(None) };
    let log = AuditLog::open(path, metrics.clone())
        .map_err(|error| format!("cannot open the audit log {}: {error}", path.display()))?;
    Ok(Some(Arc::new(log)))
}

/// Creates the receivers of slow calls and of traces.
fn reports(config: &Config, metrics: &Arc<Metrics>) -> Result<(Reports, Option<Exporter>), String> {
    let (tracer, exporter) =
        config.tracing.as_ref().map(Tracer::new).transpose().map_err(|error| error.to_string())?.unzip();
    if let Some(tracer) = &tracer {
        tracing::info!("distributed tracing setup enabled");
        metrics.track_tracer(tracer.clone());
    }
    let log = Arc::new(SlowCalls::new(metrics.clone()));
    Ok((
        Reports { metrics: metrics.calls(), slow_after: config.warning_request_duration, log, tracer },
        exporter,
    ))
}

fn store_views(inbox: &Inbox, metrics: &Arc<Metrics>) -> StoreViews {
    let inbox = inbox.clone();
    let on_fatal = Arc::new(move |fatal| {
        let _ = inbox.send(Event::ReadFailed { requester: None, fatal });
    });
    StoreViews::new(on_fatal, metrics.clone())
}
