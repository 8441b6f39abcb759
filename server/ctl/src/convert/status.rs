//! `convert status`: shows how much a Cairn member beside etcd has verified.

use std::error::Error as _;

use cairn_client::http1::{Request, SendError, send_once};
use cairn_client::proto::etcdserverpb::StatusRequest;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use serde_json::Value;

use super::printable;
use crate::args::Words;
use crate::client::{Client, urls};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::output::{Format, print_line};

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The kinds of comparisons: their fields in the status, and what they cover.
pub(super) const CHECKS: [(&str, &str); 2] = [("keys", "the keys"), ("state", "the whole state")];

pub(super) async fn run(client: &Client, words: &Words) -> Outcome {
    let urls = urls(client.endpoints().await?, client.global.is_secure());
    let ([url], []) = (urls.as_slice(), words.args.as_slice()) else {
        return Err(CtlError::args(
            "convert status takes no arguments, and a Cairn member as the only endpoint",
        ));
    };
    let status = fetch_json(client, url, "/shadow").await?;
    if !status["keys"].is_object() {
        return Err(CtlError::new(
            EXIT_ERROR,
            format!("{url} is not the URL of a Cairn member, or the conversion is finished"),
        ));
    }
    match client.format {
        Format::Simple => print_line(&describe(&status))?,
        Format::Json => print_line(&status.to_string())?,
        format => return Err(format.unsupported()),
    }
    failure(&status).map_or(Ok(()), |why| Err(CtlError::new(EXIT_ERROR, why)))
}

/// Returns why an operator cannot rely on the member.
pub(super) fn failure(status: &Value) -> Option<String> {
    let text = |value: &Value| value.as_str().map(printable);
    if let Some(failure) = status.get("failure") {
        return text(failure);
    }
    // Release 0.2.0 does not judge itself, and tells only by its text that no etcd is left.
    match (text(&status["stopped"]), text(&status["waiting"])) {
        (Some(reason), _) => Some(format!("the member has stopped: {reason}")),
        (_, Some(reason)) => Some(reason).filter(|reason| !reason.starts_with("no voter runs etcd")),
        _ => CHECKS.into_iter().find_map(|(check, what)| match text(&status[check]["problem"]) {
            Some(problem) => Some(format!("the comparison of {what} fails: {problem}")),
            None => (status[check]["passed"] == 0).then(|| format!("no comparison of {what} has passed yet")),
        }),
    }
}

/// The protocol in which a client URL responds.
pub(super) enum Protocol {
    Http,
    /// The server is etcd with `--listen-client-http-urls`.
    OnlyGrpc,
}

/// Checks that a server responds at `url`, even if only with a refusal. No credentials are sent.
pub(super) async fn probe(client: &Client, url: &str) -> Outcome<Protocol> {
    let deadline = client.deadline();
    let Err(error) = fetch_json(client, url, "/version").await else { return Ok(Protocol::Http) };
    let dialer = client.global.tls.dialer()?;
    let responds = async {
        let Ok(channel) = dialer.channel(url, |endpoint| endpoint).await else { return false };
        let response = MaintenanceClient::new(channel).status(StatusRequest {}).await;
        // Only a failure of the connection has a source.
        response.err().is_none_or(|status| status.source().is_none())
    };
    match tokio::time::timeout_at(deadline, responds).await {
        Ok(true) => Ok(Protocol::OnlyGrpc),
        _ => Err(error),
    }
}

/// Returns a page of a member, or null if the page is not JSON.
pub(super) async fn fetch_json(client: &Client, url: &str, path: &str) -> Outcome<Value> {
    let request = Request::new("GET", &format!("{}{path}", url.trim_end_matches('/')));
    send(client, url, &request).await.map(|(_, body)| body)
}

/// Sends a request to the member at `url`. Returns the status code, and the body if that is JSON.
pub(super) async fn send(client: &Client, url: &str, request: &Request) -> Outcome<(u16, Value)> {
    let dialer = client.global.tls.dialer()?;
    let fetch = async {
        let mut reply = send_once(&dialer, request).await?;
        reply.read(RESPONSE_BYTES_MAX).await.map(|body| (reply.status(), body))
    };
    let reply = tokio::time::timeout_at(client.deadline(), fetch)
        .await
        .unwrap_or_else(|_| Err(SendError::timed_out().into()));
    let (code, body) = reply.map_err(|why| CtlError::new(EXIT_BAD_CONNECTION, format!("{url}: {why}")))?;
    Ok((code, serde_json::from_slice(&body).unwrap_or_default()))
}

fn describe(status: &Value) -> String {
    let text = |name: &str| status[name].as_str().map(printable);
    let state = match (text("stopped"), text("waiting")) {
        (Some(reason), _) => format!("stopped: {reason}. The member's log has the details"),
        (_, Some(reason)) if status["isAlone"] == true => {
            format!("waiting: {reason}. The cluster has run etcd {}", text("etcdVersion").unwrap_or_default())
        }
        (_, Some(reason)) => format!("waiting: {reason}"),
        _ => format!("following etcd {}", text("etcdVersion").unwrap_or_default()),
    };
    let mut lines = vec![
        format!("{} {state}", if status["isPromoted"] == true { "Voter:      " } else { "Shadow:     " }),
        format!("Applied:     entry {}, revision {}", status["applied"], status["revision"]),
    ];
    let whole = &status["state"];
    let covered =
        ["leases", "users", "roles", "members"].map(|name| format!(", {name}: {}", whole[name])).concat();
    for (label, check, covered) in [("Keys:       ", &status["keys"], ""), ("Whole state:", whole, &covered)]
    {
        let number = |value: &Value| value.as_u64().unwrap_or_default();
        let (age, passed) =
            (number(&status["now"]).saturating_sub(number(&check["time"])), number(&check["passed"]));
        lines.push(match passed {
            0 => format!("{label} not verified yet"),
            _ => format!(
                "{label} verified {age} s ago at revision {} (comparisons: {passed}{covered})",
                check["revision"]
            ),
        });
        let problem = check["problem"].as_str().map(printable);
        lines.extend(problem.map(|problem| format!("  problem:   {problem}")));
    }
    lines.join("\n")
}
