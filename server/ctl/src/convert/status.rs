//! `convert status`: shows how much a Cairn member beside etcd has verified.

use cairn_client::http1::{Request, SendError, send_once};
use serde_json::Value;

use crate::args::Words;
use crate::client::{Client, urls};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::output::{Format, print_line};

const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) async fn run(client: &Client, words: &Words) -> Outcome {
    if !words.args.is_empty() {
        return Err(CtlError::args("convert status takes no arguments"));
    }
    let urls = urls(client.endpoints().await?, client.global.is_secure());
    let [url] = urls.as_slice() else {
        return Err(CtlError::args(
            "convert status reports on one member: give a Cairn member as the only endpoint",
        ));
    };
    let status = fetch_report(client, url).await?.ok_or_else(|| {
        CtlError::new(
            EXIT_ERROR,
            format!("{url} is not the URL of a Cairn member, or the conversion is finished"),
        )
    })?;
    match client.format {
        Format::Simple => print_line(&describe(&status))?,
        Format::Json => print_line(&status.to_string())?,
        format => return Err(format.unsupported()),
    }
    status["failure"].as_str().map_or(Ok(()), |why| Err(CtlError::new(EXIT_ERROR, printable(why))))
}

/// Returns the report of the member at `url`, or `None` unless that is a Cairn member in a transition.
pub(super) async fn fetch_report(client: &Client, url: &str) -> Outcome<Option<Value>> {
    let dialer = client.global.tls.dialer()?;
    let request = Request::new("GET", &format!("{}/shadow", url.trim_end_matches('/')));
    let fetch = async { send_once(&dialer, &request).await?.read(RESPONSE_BYTES_MAX).await };
    let body = tokio::time::timeout_at(client.deadline(), fetch)
        .await
        .unwrap_or_else(|_| Err(SendError::timed_out().into()))
        .map_err(|why| CtlError::new(EXIT_BAD_CONNECTION, format!("{url}: {why}")))?;
    Ok(serde_json::from_slice::<Value>(&body).ok().filter(|report| report["keys"].is_object()))
}

/// Replaces the control characters in a text from a server.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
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
