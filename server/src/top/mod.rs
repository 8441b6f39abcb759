//! `/cairn/top`, which tells `cairnctl top` and the status page who loads and who fills the cluster.
//!
//! Each member counts its own clients (`cairn_usage`). The member that gets the request collects the counts of all members
//! (`gather`), and merges them (`report`). It measures the space in its own store (`crate::scans`). Each member also counts what
//! its clients hold (`crate::census`), for the view `resources`.
//!
//! Invariant: with authentication, only root gets keys and clients, on the client ports and through the peer port.

mod gather;
mod report;
mod resources;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::response::Response;
use axum::routing::get;
use bytes::Bytes;
use cairn_core::error::Error;
use cairn_core::node::Status;
use cairn_diagnosis::Prefix;
use cairn_net::admit::{ClientHandle, Policy};
use cairn_net::http_response::{JSON, json_error, private_json, respond};
use cairn_net::routes::{Port, RouteTable};
use cairn_usage::{Dimension, Order, printable};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;

pub(crate) use self::gather::Gatherer;
use self::gather::{Question, ROWS_MAX};
use crate::scans::Scans;

const PATH: &str = "/cairn/top";
const WINDOW_MAX: Duration = Duration::from_secs(3600);

/// The state of the route.
pub(crate) struct Top {
    pub(crate) gatherer: Arc<Gatherer>,
    scans: Arc<Scans>,
    status: watch::Receiver<Status>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum View {
    Prefixes,
    Clients,
    Keys,
    Watchers,
    Space,
    Resources,
    Limits,
}

#[derive(Deserialize)]
#[serde(default)]
struct Options {
    view: View,
    sort: Order,
    seconds: u64,
    limit: usize,
    /// The prefix that the view of the space splits.
    prefix: String,
    /// Whether to add the rates of the last hour.
    rates: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            view: View::Prefixes,
            sort: Order::Load,
            seconds: 300,
            limit: 20,
            prefix: String::new(),
            rates: false,
        }
    }
}

impl Top {
    pub(crate) fn new(gatherer: Arc<Gatherer>, scans: Arc<Scans>, status: watch::Receiver<Status>) -> Self {
        Self { gatherer, scans, status }
    }

    /// Registers the route. A port for gRPC has it too, because `cairnctl` knows only that port.
    pub(crate) fn register(self: Arc<Self>, table: &mut RouteTable) {
        table.http(PATH, Policy::Root, Port::CLIENT, get(serve).with_state(self));
    }

    async fn report(&self, client: &ClientHandle, options: Options) -> Result<Value, Error> {
        let Options { view, sort, seconds, limit, prefix, rates } = options;
        let dimension = match view {
            View::Prefixes | View::Space | View::Resources => Some(Dimension::Prefixes),
            View::Clients => Some(Dimension::Clients),
            View::Keys => Some(Dimension::Keys),
            View::Watchers | View::Limits => None,
        };
        let resources = matches!(view, View::Resources);
        let writers = resources || matches!(view, View::Space);
        let seconds = if writers { WINDOW_MAX.as_secs() } else { seconds };
        let question = Question { dimension, sort, seconds, rates, writers, resources };
        let mut gathered = self.gatherer.gather(question).await;
        let label = client.v2_labels().await;
        if let Some(dimension) = dimension {
            gathered.counts.summary.conceal(dimension, &label);
            gathered.counts.summary.sort(sort);
        }
        let mut report = match (view, dimension) {
            (View::Space, _) => {
                let all = Bytes::from_static(&[0]);
                let space = self.scans.measure(client.view_for(all.clone(), all), prefix).await?;
                report::space(space, &gathered.counts.summary, limit)
            }
            (View::Resources, _) => {
                let written = gathered.counts.summary.main_holder(Dimension::Writers);
                resources::report(gathered.resources, written, label, limit)
            }
            (View::Limits, _) => {
                let prefixes = self.status.borrow().prefixes.clone();
                json!({ "rows": Prefix::rows(&prefixes, |prefix| Some(printable(prefix))).iter().take(limit).collect::<Vec<_>>() })
            }
            (_, Some(dimension)) => report::requests(dimension, &gathered.counts.summary, limit),
            (_, None) => json!({ "rows": gathered.counts.watchers.iter().take(limit).collect::<Vec<_>>() }),
        };
        report["view"] = json!(view);
        report["members"] = json!(gathered.members);
        if dimension.is_some() {
            report["seconds"] = json!(gathered.counts.summary.seconds);
            report["askedSeconds"] = json!(seconds);
        }
        if rates {
            report["rates"] = json!(gathered.counts.rates);
            report["periodSeconds"] = json!(cairn_usage::PERIOD.as_secs());
        }
        Ok(report)
    }
}

async fn serve(
    State(top): State<Arc<Top>>,
    Extension(client): Extension<ClientHandle>,
    options: Result<Query<Options>, QueryRejection>,
) -> Response {
    let invalid =
        |text: String| respond(StatusCode::BAD_REQUEST, JSON, json!({ "message": text }).to_string());
    let options = match options {
        Ok(Query(options)) => options,
        Err(rejection) => return invalid(rejection.body_text()),
    };
    if !(1..=ROWS_MAX).contains(&options.limit) {
        return invalid(format!("limit must be between 1 and {ROWS_MAX}"));
    }
    if !(1..=WINDOW_MAX.as_secs()).contains(&options.seconds) {
        return invalid(format!("seconds must be between 1 and {}", WINDOW_MAX.as_secs()));
    }
    match top.report(&client, options).await {
        Ok(report) => private_json(report.to_string()),
        Err(error) => json_error(error),
    }
}
