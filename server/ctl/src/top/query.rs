//! Fetches a report from one of the endpoints. That member collects the counts of the others.

use std::time::Duration;

use cairn_client::escape;
use cairn_core::error::Error;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::Value;

use crate::access::{Access, Failure};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};

pub(super) const VIEWS: [&str; 7] = ["prefixes", "clients", "keys", "watchers", SPACE, RESOURCES, LIMITS];
pub(super) const LIMITS: &str = "limits";
pub(super) const RESOURCES: &str = "resources";
pub(super) const SPACE: &str = "space";
pub(super) const ORDERS: [&str; 10] =
    ["load", "requests", "writes", "failed", "received", "sent", "time", "events", "leases", "connections"];
/// The least time for a scan of the whole database.
const SPACE_TIMEOUT: Duration = Duration::from_secs(600);

/// The report to fetch.
#[derive(Clone, Copy)]
pub(super) struct Query<'a> {
    pub(super) view: &'static str,
    pub(super) order: &'static str,
    pub(super) window: Duration,
    pub(super) rows_max: usize,
    pub(super) prefix: &'a str,
}

/// The endpoints of the command.
pub(super) struct Endpoints<'a> {
    access: Access<'a>,
    urls: &'a [String],
    /// The endpoint that has served the last report.
    chosen: Option<&'a str>,
}

impl<'a> Endpoints<'a> {
    pub(super) fn new(access: Access<'a>, urls: &'a [String]) -> Self {
        Self { access, urls, chosen: None }
    }

    pub(super) async fn fetch(&mut self, query: Query<'_>) -> Outcome<Value> {
        if query.view == SPACE {
            // Only one member should scan, and it must prove to be alive before it gets the long timeout.
            let (url, _) = self.choose(Query { view: VIEWS[0], ..query }).await?;
            let access = Access { timeout: self.access.timeout.max(SPACE_TIMEOUT), ..self.access };
            return ask(access, url, query).await.map_err(|failure| explain(&[(url, failure)]));
        }
        if let Some(url) = self.chosen
            && let Ok(report) = ask(self.access, url, query).await
        {
            return Ok(report);
        }
        let (url, report) = self.choose(query).await?;
        self.chosen = Some(url);
        Ok(report)
    }

    /// Asks all endpoints, and returns the report that lacks the fewest members.
    async fn choose(&self, query: Query<'_>) -> Outcome<(&'a str, Value)> {
        let access = self.access;
        let mut answers: FuturesUnordered<_> = self
            .urls
            .iter()
            .map(|url| async move { (url.as_str(), ask(access, url, query).await) })
            .collect();
        let mut reports = Vec::new();
        let mut failures = Vec::new();
        while let Some((url, answer)) = answers.next().await {
            match answer {
                Ok(report) if missing_members(&report) == 0 => return Ok((url, report)),
                Ok(report) => reports.push((url, report)),
                Err(failure) => failures.push((url, failure)),
            }
        }
        reports
            .into_iter()
            .min_by_key(|(_, report)| missing_members(report))
            .ok_or_else(|| explain(&failures))
    }
}

async fn ask(access: Access<'_>, url: &str, query: Query<'_>) -> Result<Value, Failure> {
    let Query { view, order, window, rows_max, prefix } = query;
    let seconds = window.as_secs();
    let prefix = escape::component(prefix);
    let path =
        format!("/cairn/top?view={view}&sort={order}&seconds={seconds}&limit={rows_max}&prefix={prefix}");
    access.dialer.look_up(url).await;
    let body = tokio::time::timeout(access.timeout, access.get(url, &path))
        .await
        .map_err(|_| Failure::Timeout)??;
    let report = serde_json::from_slice::<Value>(&body).ok();
    report.filter(|report| report["rows"].is_array()).ok_or(Failure::Unsupported)
}

fn missing_members(report: &Value) -> usize {
    report["members"].as_array().into_iter().flatten().filter(|member| !member["error"].is_null()).count()
}

fn explain(failures: &[(&str, Failure)]) -> CtlError {
    let reason = |(url, failure): &(&str, Failure)| {
        let text = match failure {
            Failure::Unsupported => format!(
                "{url} does not count requests: it is etcd, a gRPC proxy or a metrics port; top needs a member that runs Cairn, \
                 at its client URL"
            ),
            Failure::Refused(Error::UserEmpty | Error::UserNotFound | Error::PermissionDenied) => {
                format!("{url}: {failure}; top needs a user with the role root, such as --user root")
            }
            Failure::Refused(error) if error.to_string().contains("unknown variant") => {
                format!("{url} runs a release that lacks this view or order")
            }
            // An HTTP/2 server responds to an HTTP/1.1 request with a frame.
            Failure::Transport(why) if why.contains("invalid HTTP version") => format!(
                "{url} does not speak HTTP/1.1: it is probably a load balancer for gRPC only; top needs a member's own \
                 client URL, which `cairnctl member list` shows"
            ),
            _ => format!("{url}: {failure}"),
        };
        text.replace(char::is_control, " ")
    };
    let is_unreachable =
        failures.iter().all(|(_, failure)| matches!(failure, Failure::Transport(_) | Failure::Timeout));
    let code = if is_unreachable { EXIT_BAD_CONNECTION } else { EXIT_ERROR };
    CtlError::new(code, failures.iter().map(reason).collect::<Vec<_>>().join("\n"))
}
