//! `member` and `cluster-health`. They use the v2 members API, which is served even without `--enable-v2`.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Request};
use super::error::{EXIT_ARGS, EXIT_SERVER, EXIT_UNHEALTHY, Failure};
use crate::error::{CtlError, Outcome};
use crate::output::{print, print_line};

/// The interval of `cluster-health --forever`.
const HEALTH_PERIOD: Duration = Duration::from_secs(10);

/// A member as the API lists it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Member {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", default)]
    pub(super) client_urls: Vec<String>,
}

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

/// Fetches the member list.
pub(super) async fn fetch(client: &Client) -> Result<Vec<Member>, Failure> {
    let response = client.plain(&Request::new("GET", "/v2/members")).await?;
    let list: Result<Members, _> = serde_json::from_slice(&response.body);
    list.map(|list| list.members).map_err(|_| response.unparsable())
}

fn failed(failure: Failure) -> CtlError {
    let extra = match &failure {
        Failure::Cluster(_) => "\n",
        _ => "",
    };
    CtlError::plain(EXIT_ARGS, format!("{failure}{extra}"))
}

/// Runs `member list|add|remove|update`.
pub(super) async fn run(client: &Client, command: &str, args: &[String]) -> Outcome {
    match command {
        "list" if !args.is_empty() => Err(CtlError::plain(EXIT_ARGS, "No arguments accepted")),
        "list" => list(client).await,
        "add" => add(client, args).await,
        "remove" => remove(client, args).await,
        _ => update(client, args).await,
    }
}

async fn list(client: &Client) -> Outcome {
    let members = fetch(client).await.map_err(failed)?;
    let leader = client.plain(&Request::new("GET", "/v2/members/leader")).await;
    let leader = leader.ok().and_then(|response| serde_json::from_slice::<Member>(&response.body).ok());
    let leader = leader.map(|member| member.id).unwrap_or_default();
    let mut lines = String::new();
    for Member { id, name, peer_urls, client_urls } in &members {
        let peers = peer_urls.join(",");
        let name = crate::terminal::name(name);
        lines.push_str(&if name.is_empty() {
            format!("{id}[unstarted]: peerURLs={peers}\n")
        } else {
            let clients = client_urls.join(",");
            format!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={}\n", *id == leader)
        });
    }
    print(lines.as_bytes())
}

async fn add(client: &Client, args: &[String]) -> Outcome {
    let [name, url] = args else {
        return Err(CtlError::plain(EXIT_ARGS, "Provide a name and a single member peerURL"));
    };
    let request = Request::new("POST", "/v2/members").json(&json!({ "peerURLs": [url] }));
    let response = client.plain(&request).await.map_err(failed)?;
    let member: Member = serde_json::from_slice(&response.body).map_err(|_| failed(response.unparsable()))?;
    let mut cluster = Vec::new();
    for other in fetch(client).await.map_err(failed)? {
        let name = if other.id == member.id { name } else { &other.name };
        cluster.extend(other.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    print_line(&format!(
        "Added member named {name} with ID {} to cluster\n\nETCD_NAME=\"{name}\"\nETCD_INITIAL_CLUSTER=\"{}\"\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        member.id,
        cluster.join(",")
    ))
}

/// Checks that the cluster has a member with this ID.
async fn known(client: &Client, id: &str) -> Outcome {
    let members = fetch(client).await.map_err(failed)?;
    if members.iter().any(|member| member.id == id) {
        return Ok(());
    }
    Err(CtlError::plain(EXIT_ARGS, format!("Couldn't find a member in the cluster with an ID of {id}.")))
}

async fn remove(client: &Client, args: &[String]) -> Outcome {
    let [id] = args else { return Err(CtlError::plain(EXIT_ARGS, "Provide a single member ID")) };
    known(client, id).await?;
    match client.plain(&Request::new("DELETE", format!("/v2/members/{id}"))).await {
        Ok(_) => print_line(&format!("Removed member {id} from cluster")),
        Err(failure) => Err(CtlError::plain(
            EXIT_ARGS,
            format!("Received an error trying to remove member {id}: {failure}"),
        )),
    }
}

async fn update(client: &Client, args: &[String]) -> Outcome {
    let [id, urls] = args else {
        return Err(CtlError::plain(
            EXIT_ARGS,
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let urls: Vec<&str> = urls.split(',').collect();
    let request = Request::new("PUT", format!("/v2/members/{id}")).json(&json!({ "peerURLs": urls }));
    client.plain(&request).await.map_err(failed)?;
    print_line(&format!("Updated member with ID {id} in cluster"))
}

/// Runs `cluster-health`.
pub(super) async fn health(client: &Client, forever: bool) -> Outcome {
    loop {
        let members = fetch(client).await.map_err(|failure| {
            println!("cluster may be unhealthy: failed to list members");
            CtlError::new(EXIT_SERVER, format!(" {failure}{}", failure.details()))
        })?;
        let mut healthy = 0;
        for member in &members {
            healthy += usize::from(is_healthy(client, member).await?);
        }
        print_line(match healthy {
            all if all == members.len() => "cluster is healthy",
            0 => "cluster is unavailable",
            _ => "cluster is degraded",
        })?;
        if !forever {
            let all = healthy == members.len();
            return if all { Ok(()) } else { Err(CtlError::silent(EXIT_UNHEALTHY)) };
        }
        print_line("\nnext check after 10 second...\n")?;
        tokio::time::sleep(HEALTH_PERIOD).await;
    }
}

/// Checks a member's health at its client URLs, and prints the result.
async fn is_healthy(client: &Client, member: &Member) -> Outcome<bool> {
    let id = &member.id;
    if member.client_urls.is_empty() {
        print_line(&format!("member {id} is unreachable: no available published client urls"))?;
        return Ok(false);
    }
    for url in &member.client_urls {
        let one = Client { endpoints: vec![url.clone()], ..client.clone() };
        // An unhealthy member responds with 503, which must not count as unreachable.
        match one.any(&Request::new("GET", "/health")).await {
            Err(reason) => {
                print_line(&format!("failed to check the health of member {id} on {url}: {reason}"))?;
            }
            Ok(response) => {
                let found: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
                let health = &found["health"];
                let healthy = health == "true" || health == true;
                let word = if healthy { "healthy" } else { "unhealthy" };
                print_line(&format!("member {id} is {word}: got {word} result from {url}"))?;
                return Ok(healthy);
            }
        }
    }
    let urls = member.client_urls.join(" ");
    print_line(&format!("member {id} is unreachable: [{urls}] are all unreachable"))?;
    Ok(false)
}
