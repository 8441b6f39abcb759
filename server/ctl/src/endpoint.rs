//! `endpoint status`, `endpoint health` and `endpoint hashkv`, which query each endpoint separately.
//!
//! The endpoints come from `--endpoints`, or with `--cluster` from the members' client URLs. A failing
//! endpoint does not hide the results of the others.

use std::fmt::Write as _;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_core::go::format_duration;
use clap::{Args, Subcommand};
use tokio::time::{Instant, timeout_at};

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json, json::Object, table};
use crate::parse::int64;

/// The flags and subcommands of `endpoint`.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// use all endpoints from the cluster member list
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: EndpointCommand,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
enum EndpointCommand {
    /// Prints out the status of endpoints specified in `--endpoints` flag
    #[command(
        long_about = "When --write-out is set to simple, this command prints out comma-separated status lists for each \
                      endpoint.\nThe items in the lists are endpoint, ID, version, db size, is leader, is learner, raft \
                      term, raft index, raft applied index, errors."
    )]
    Status(Words),
    /// Prints the KV history hash for each endpoint in --endpoints
    Hashkv(HashArgs),
    /// Checks the healthiness of endpoints specified in `--endpoints` flag
    Health(Words),
}

/// The flags of `endpoint hashkv`.
#[derive(Debug, Args)]
struct HashArgs {
    #[command(flatten)]
    _words: Words,
    /// maximum revision to hash (default: all revisions)
    #[arg(long, default_value = "0", value_parser = int64, allow_hyphen_values = true)]
    rev: i64,
}

/// Returns the endpoints to query.
pub(crate) async fn endpoints(client: &Client, cluster: bool) -> Outcome<Vec<String>> {
    if !cluster {
        return Ok(client.endpoints().await?.to_vec());
    }
    let members = crate::member::list(client).await?.members;
    Ok(members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, args: EndpointArgs) -> Outcome {
    let endpoints = endpoints(client, args.cluster).await?;
    match args.command {
        EndpointCommand::Status(_) => status(client, &endpoints).await,
        EndpointCommand::Health(_) => health(client, endpoints).await,
        EndpointCommand::Hashkv(args) => hash(client, &endpoints, args.rev).await,
    }
}

async fn hash(client: &Client, endpoints: &[String], revision: i64) -> Outcome {
    let (mut results, mut failed) = (Vec::new(), Ok(()));
    for endpoint in endpoints {
        let result = async {
            let pool = client.connect_one(endpoint).await?;
            client.call(MaintenanceClient::new(pool).hash_kv(pb::HashKvRequest { revision })).await
        };
        match result.await {
            Ok(hash) => results.push((endpoint.clone(), hash)),
            Err(error) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
                failed = Err(error);
            }
        }
    }
    show_hash(client.format, &results)?;
    failed
}

fn show_hash(format: Format, results: &[(String, pb::HashKvResponse)]) -> Outcome {
    let rows: Vec<Vec<String>> =
        results.iter().map(|(endpoint, hash)| vec![endpoint.clone(), hash.hash.to_string()]).collect();
    match format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => output::print(table::draw(&["ENDPOINT", "HASH"], &rows).as_bytes()),
        Format::Json => output::print_line(&json::list(results, |(endpoint, hash)| {
            let body = Object::new()
                .header(&hash.header)
                .opt_number("hash", hash.hash)
                .opt_number("compact_revision", hash.compact_revision)
                .end();
            Object::new().text("Endpoint", endpoint).raw("HashKV", body).end()
        })),
        Format::Fields => {
            let mut out = String::new();
            for (endpoint, hash) in results {
                output::push_header(&mut out, &hash.header.unwrap_or_default());
                let endpoint = output::quote(endpoint.as_bytes());
                let _ = writeln!(out, "\"Endpoint\" : {endpoint}\n\"Hash\" : {}\n", hash.hash);
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf => Err(format.unsupported()),
    }
}

async fn status(client: &Client, endpoints: &[String]) -> Outcome {
    let mut results = Vec::new();
    let mut failed = false;
    for endpoint in endpoints {
        let result = async {
            let pool = client.connect_one(endpoint).await?;
            client.call(MaintenanceClient::new(pool).status(pb::StatusRequest {})).await
        };
        match result.await {
            Ok(status) => results.push((endpoint.clone(), status)),
            Err(error) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
                failed = true;
            }
        }
    }
    show_status(client.format, &results)?;
    if failed { Err(CtlError::silent(EXIT_ERROR)) } else { Ok(()) }
}

fn show_status(format: Format, results: &[(String, pb::StatusResponse)]) -> Outcome {
    let rows: Vec<Vec<String>> = results
        .iter()
        .map(|(endpoint, s)| {
            let header = s.header.unwrap_or_default();
            vec![
                endpoint.clone(),
                format!("{:x}", header.member_id),
                s.version.clone(),
                output::size(s.db_size.max(0) as u64),
                (s.leader == header.member_id).to_string(),
                s.is_learner.to_string(),
                s.raft_term.to_string(),
                s.raft_index.to_string(),
                s.raft_applied_index.to_string(),
                s.errors.join(", "),
            ]
        })
        .collect();
    match format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => {
            let titles = [
                "ENDPOINT",
                "ID",
                "VERSION",
                "DB SIZE",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
            ];
            output::print(table::draw(&titles, &rows).as_bytes())
        }
        Format::Json => output::print_line(&json::list(results, |(endpoint, status)| {
            Object::new().text("Endpoint", endpoint).raw("Status", json_status(status)).end()
        })),
        Format::Fields => {
            let mut out = String::new();
            for (endpoint, s) in results {
                output::push_header(&mut out, &s.header.unwrap_or_default());
                let quote = |text: &str| output::quote(text.as_bytes());
                let errors: Vec<_> = s.errors.iter().map(|error| quote(error)).collect();
                let _ = writeln!(out, "\"Version\" : {}\n\"DBSize\" : {}", quote(&s.version), s.db_size);
                let _ = writeln!(out, "\"Leader\" : {}\n\"IsLearner\" : {}", s.leader, s.is_learner);
                let _ = writeln!(out, "\"RaftIndex\" : {}\n\"RaftTerm\" : {}", s.raft_index, s.raft_term);
                let _ = writeln!(out, "\"RaftAppliedIndex\" : {}", s.raft_applied_index);
                let _ = writeln!(
                    out,
                    "\"Errors\" : [{}]\n\"Endpoint\" : {}\n",
                    errors.join(" "),
                    quote(endpoint)
                );
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf => Err(format.unsupported()),
    }
}

fn json_status(s: &pb::StatusResponse) -> String {
    let mut object = Object::new()
        .header(&s.header)
        .opt_text("version", &s.version)
        .opt_number("dbSize", s.db_size)
        .opt_number("leader", s.leader)
        .opt_number("raftIndex", s.raft_index)
        .opt_number("raftTerm", s.raft_term)
        .opt_number("raftAppliedIndex", s.raft_applied_index)
        .opt_list("errors", &s.errors, |error| json::string(error))
        .opt_number("dbSizeInUse", s.db_size_in_use)
        .opt_bool("isLearner", s.is_learner)
        .opt_text("storageVersion", &s.storage_version)
        .opt_number("dbSizeQuota", s.db_size_quota);
    if let Some(info) = &s.downgrade_info {
        let info =
            Object::new().opt_bool("enabled", info.enabled).opt_text("targetVersion", &info.target_version);
        object = object.raw("downgradeInfo", info.end());
    }
    object.end()
}

/// The result of one endpoint's health check.
struct Health {
    endpoint: String,
    took: String,
    error: String,
}

async fn health(client: &Client, endpoints: Vec<String>) -> Outcome {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(endpoints.len().max(1));
    for endpoint in endpoints {
        let sender = sender.clone();
        let client = client.clone();
        tokio::spawn(async move {
            let _ = sender.send(check(&client, endpoint).await).await;
        });
    }
    drop(sender);
    // Results are printed in order of completion, as in etcdctl.
    let mut results = Vec::new();
    while let Some(result) = receiver.recv().await {
        results.push(result);
    }
    show_health(client.format, &results)?;
    if results.iter().all(|result| result.error.is_empty()) {
        Ok(())
    } else {
        Err(CtlError::new(EXIT_ERROR, "unhealthy cluster"))
    }
}

/// Performs a linearizable read, which needs a quorum. `PermissionDenied` also counts as healthy.
async fn check(client: &Client, endpoint: String) -> Health {
    let start = Instant::now();
    let deadline = client.deadline();
    let result = async {
        let pool = client.connect_to(std::slice::from_ref(&endpoint), Some(deadline)).await?;
        let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
        match timeout_at(deadline, KvClient::new(pool).range(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => Ok(()),
            Ok(Err(status)) => Err(CtlError::from(status)),
            Err(_) => Err(CtlError::deadline()),
        }
    };
    let error = result.await.err().map(|error| error.text).unwrap_or_default();
    Health { endpoint, took: format_duration(start.elapsed()), error }
}

fn show_health(format: Format, results: &[Health]) -> Outcome {
    match format {
        Format::Simple => {
            // etcdctl 3.4 prints all results on stderr, including the healthy endpoints.
            for Health { endpoint, took, error } in results {
                if error.is_empty() {
                    eprintln!("{endpoint} is healthy: successfully committed proposal: took = {took}");
                } else {
                    eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
                }
            }
            Ok(())
        }
        Format::Table => {
            let rows: Vec<_> = results
                .iter()
                .map(|h| {
                    vec![h.endpoint.clone(), h.error.is_empty().to_string(), h.took.clone(), h.error.clone()]
                })
                .collect();
            output::print(table::draw(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], &rows).as_bytes())
        }
        Format::Json => output::print_line(&json::list(results, |h| {
            Object::new()
                .text("endpoint", &h.endpoint)
                .raw("health", h.error.is_empty())
                .text("took", &h.took)
                .opt_text("error", &h.error)
                .end()
        })),
        Format::Fields => {
            let mut out = String::new();
            for h in results {
                let endpoint = output::quote(h.endpoint.as_bytes());
                let _ = writeln!(out, "\"Endpoint\" : {endpoint}\n\"Health\" : {}", h.error.is_empty());
                let _ = writeln!(out, "\"Took\" : {}\n\"Error\" : {}\n", h.took, h.error);
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf => Err(format.unsupported()),
    }
}
