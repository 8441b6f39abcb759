//! `endpoint status`, `endpoint health` and `endpoint hashkv`, which query each endpoint separately.
//!
//! The endpoints come from `--endpoints`, or with `--cluster` from the members' client URLs. A failing
//! endpoint does not hide the results of the others.

use std::fmt::Write as _;
use std::os::fd::{AsFd as _, BorrowedFd};

use cairn_client::error::is_refusal;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::{Pool, referral};
use cairn_core::go::format_duration;
use clap::{Args, Subcommand};
use tokio::time::{Instant, timeout_at};

use crate::args::Words;
use crate::client::Client;
use crate::compat::{Compat, Tool};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json, json::Object, table};
use crate::parse::integer;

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
    #[arg(long, default_value = "0", value_parser = integer, allow_hyphen_values = true)]
    rev: i64,
}

/// Returns the endpoints to query.
pub(crate) async fn endpoints(client: &Client, cluster: bool) -> Outcome<Vec<String>> {
    if !cluster {
        return Ok(client.endpoints().await?.to_vec());
    }
    client.check().await?;
    let listed = crate::member::list(client).await.map_err(|error| match error.code {
        EXIT_ERROR if Compat::V3_4.applies() => CtlError::new(
            EXIT_ERROR,
            format!("failed to fetch endpoints from etcd cluster member list: {error}"),
        ),
        _ => error,
    });
    let members = listed?.members;
    Ok(members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// Sends a request to one endpoint. The inner error concerns only that endpoint. The outer error is a failed login,
/// which ends the command in etcdctl.
pub(crate) async fn ask<T>(
    client: &Client,
    endpoint: &str,
    request: impl AsyncFnOnce(MaintenanceClient<Pool>) -> Result<tonic::Response<T>, tonic::Status>,
) -> Outcome<Outcome<T>> {
    match client.connect_one(endpoint).await {
        Ok(pool) => Ok(client.call(request(MaintenanceClient::new(pool))).await),
        Err(error)
            if error.code == EXIT_BAD_CONNECTION && error.status.is_none() && Compat::V3_4.applies() =>
        {
            Err(error)
        }
        Err(error) => Ok(Err(error)),
    }
}

/// Formats the results as a JSON list. Since 3.6, an empty list is `null`.
fn print_json<T>(results: &[T], show: impl Fn(&T) -> String) -> Outcome {
    output::print_line(&if results.is_empty() && Compat::V3_6.applies() {
        "null".to_owned()
    } else {
        json::list(results, show)
    })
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
        match ask(client, endpoint, async |mut member| member.hash_kv(pb::HashKvRequest { revision }).await)
            .await?
        {
            Ok(hash) => results.push((endpoint.clone(), hash)),
            Err(error) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
                failed = Err(error);
            }
        }
    }
    show_hash(client, &results)?;
    failed
}

fn show_hash(client: &Client, results: &[(String, pb::HashKvResponse)]) -> Outcome {
    let (format, has_revision) = (client.format, Compat::V3_6.applies());
    let titles = &["ENDPOINT", "HASH", "HASH REVISION"][..2 + usize::from(has_revision)];
    let row = |(endpoint, hash): &(String, pb::HashKvResponse)| {
        [endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()][..titles.len()].to_vec()
    };
    let rows: Vec<_> = results.iter().map(row).collect();
    match format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => output::print(table::draw(titles, &rows).as_bytes()),
        Format::Json => print_json(results, |(endpoint, hash)| {
            let body = Object::new()
                .header(&hash.header)
                .opt_number("hash", hash.hash)
                .opt_number("compact_revision", hash.compact_revision)
                .opt_number("hash_revision", if has_revision { hash.hash_revision } else { 0 })
                .end();
            Object::new().text("Endpoint", endpoint).raw("HashKV", body).end()
        }),
        Format::Fields => {
            let mut out = String::new();
            for (endpoint, hash) in results {
                output::push_header(&mut out, &hash.header.unwrap_or_default(), client.global.hex);
                let endpoint = output::quote(endpoint.as_bytes());
                let _ = writeln!(out, "\"Endpoint\" : {endpoint}\n\"Hash\" : {}", hash.hash);
                if has_revision {
                    let _ = writeln!(out, "\"HashRevision\" : {}", hash.hash_revision);
                }
                out.push('\n');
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
        match ask(client, endpoint, async |mut member| member.status(pb::StatusRequest {}).await).await? {
            Ok(status) => results.push((endpoint.clone(), status)),
            Err(error) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
                failed = true;
            }
        }
    }
    show_status(client, &results)?;
    if failed { Err(CtlError::silent(EXIT_ERROR)) } else { Ok(()) }
}

/// Returns the titles and cells of an endpoint's row.
fn status_columns(endpoint: &str, s: &pb::StatusResponse) -> Vec<(&'static str, String)> {
    let (member, downgrade) =
        (s.header.unwrap_or_default().member_id, s.downgrade_info.clone().unwrap_or_default());
    let size = |bytes: i64| output::size(bytes.max(0) as u64);
    let unused = 100 - (s.db_size_in_use * 100).checked_div(s.db_size).unwrap_or(100);
    let (always, later) = (Compat::Native, Compat::V3_6);
    let columns = [
        (always, "ENDPOINT", endpoint.to_owned()),
        (always, "ID", format!("{member:x}")),
        (always, "VERSION", s.version.clone()),
        (later, "STORAGE VERSION", s.storage_version.clone()),
        (always, "DB SIZE", size(s.db_size)),
        (later, "IN USE", size(s.db_size_in_use)),
        (later, "PERCENTAGE NOT IN USE", format!("{unused}%")),
        (later, "QUOTA", size(s.db_size_quota)),
        (always, "IS LEADER", (s.leader == member).to_string()),
        (always, "IS LEARNER", s.is_learner.to_string()),
        (always, "RAFT TERM", s.raft_term.to_string()),
        (always, "RAFT INDEX", s.raft_index.to_string()),
        (always, "RAFT APPLIED INDEX", s.raft_applied_index.to_string()),
        (always, "ERRORS", s.errors.join(", ")),
        (later, "DOWNGRADE TARGET VERSION", downgrade.target_version),
        (later, "DOWNGRADE ENABLED", downgrade.enabled.to_string()),
    ];
    columns.into_iter().filter(|(since, ..)| since.applies()).map(|(_, title, cell)| (title, cell)).collect()
}

fn status_fields(endpoint: &str, s: &pb::StatusResponse) -> String {
    let downgrade = s.downgrade_info.clone().unwrap_or_default();
    let errors: Vec<_> = s.errors.iter().map(|error| output::text_field(error)).collect();
    let (always, later) = (Compat::Native, Compat::V3_6);
    let fields = [
        (always, "Version", output::quote(&s.version)),
        (later, "StorageVersion", output::quote(&s.storage_version)),
        (always, "DBSize", s.db_size.to_string()),
        (later, "DBSizeInUse", s.db_size_in_use.to_string()),
        (later, "DBSizeQuota", s.db_size_quota.to_string()),
        (always, "Leader", s.leader.to_string()),
        (always, "IsLearner", s.is_learner.to_string()),
        (always, "RaftIndex", s.raft_index.to_string()),
        (always, "RaftTerm", s.raft_term.to_string()),
        (always, "RaftAppliedIndex", s.raft_applied_index.to_string()),
        (always, "Errors", format!("[{}]", errors.join(" "))),
        (always, "Endpoint", output::quote(endpoint)),
        (later, "DowngradeTargetVersion", output::quote(&downgrade.target_version)),
        (later, "DowngradeEnabled", downgrade.enabled.to_string()),
    ];
    let fields = fields.iter().filter(|(since, ..)| since.applies());
    fields.map(|(_, name, value)| format!("\"{name}\" : {value}\n")).collect::<String>() + "\n"
}

fn show_status(client: &Client, results: &[(String, pb::StatusResponse)]) -> Outcome {
    let format = client.format;
    let row = |(endpoint, status): &(String, _)| {
        status_columns(endpoint, status).into_iter().map(|(_, cell)| cell).collect()
    };
    let rows: Vec<Vec<String>> = results.iter().map(row).collect();
    match format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => {
            let titles: Vec<_> =
                status_columns("", &Default::default()).into_iter().map(|(title, _)| title).collect();
            output::print(table::draw(&titles, &rows).as_bytes())
        }
        Format::Json => print_json(results, |(endpoint, status)| {
            Object::new().text("Endpoint", endpoint).raw("Status", json_status(status)).end()
        }),
        Format::Fields => {
            let mut out = String::new();
            for (endpoint, s) in results {
                output::push_header(&mut out, &s.header.unwrap_or_default(), client.global.hex);
                out.push_str(&status_fields(endpoint, s));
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
        .opt_bool("isLearner", s.is_learner);
    if matches!(Compat::current(), Compat::V3_4 | Compat::V3_5) {
        return object.end();
    }
    object = object.opt_text("storageVersion", &s.storage_version).opt_number("dbSizeQuota", s.db_size_quota);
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

/// Performs a linearizable read, which needs a quorum, and then looks for alarms. A read without permission also
/// shows that the endpoint works.
async fn check(client: &Client, endpoint: String) -> Health {
    let (start, deadline) = (Instant::now(), client.deadline());
    let client = client.with_own_referrals();
    let read = async {
        let pool = client.connect_to(std::slice::from_ref(&endpoint), Some(deadline)).await?;
        match timeout_at(deadline, read_health_key(&pool)).await {
            Ok(Err(status)) if status.code() != tonic::Code::PermissionDenied => Err(CtlError::from(status)),
            Ok(_) => Ok(pool),
            Err(_) => Err(CtlError::deadline()),
        }
    };
    // A referral explains a timeout, but an error that the member has sent since then is more current.
    let read = read.await.map_err(|error| match client.referral_reason() {
        Some(reason) if Instant::now() >= deadline => CtlError::new(EXIT_ERROR, reason),
        _ => error,
    });
    let took = match &read {
        Err(error) if error.code == EXIT_BAD_CONNECTION && Compat::V3_4.applies() => String::new(),
        _ => format_duration(start.elapsed()),
    };
    let error = match read {
        Ok(pool) => alarm_error(&client, &pool, deadline).await,
        Err(error) => error.text,
    };
    Health { endpoint, took, error }
}

/// Sends a request until the member stops referring it. A referral names the fault, unlike a timeout.
async fn until_served<M: Clone, T, F: Future<Output = Result<T, tonic::Status>>>(
    message: M,
    send: impl Fn(tonic::Request<M>) -> F,
) -> Result<T, tonic::Status> {
    loop {
        let mut request = tonic::Request::new(message.clone());
        referral::declare_alternative(request.metadata_mut().as_mut(), true);
        match send(request).await {
            Err(status) if referral::mode(&status).is_some() => tokio::time::sleep(referral::PAUSE).await,
            result => return result,
        }
    }
}

async fn read_health_key(pool: &Pool) -> Result<(), tonic::Status> {
    let range = pb::RangeRequest { key: "health".into(), ..Default::default() };
    until_served(range, |request| async move { KvClient::new(pool.clone()).range(request).await })
        .await
        .map(drop)
}

/// Describes the active alarms; empty if there are none. A member that passes requests on refers this request.
async fn alarm_error(client: &Client, pool: &Pool, deadline: Instant) -> String {
    let list = |request| async move { MaintenanceClient::new(pool.clone()).alarm(request).await };
    match timeout_at(deadline, until_served(pb::AlarmRequest::default(), list)).await {
        Ok(Ok(response)) => {
            let alarms = response.into_inner().alarms;
            let names: String =
                alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name())).collect();
            if names.is_empty() { names } else { format!("Active Alarm(s): {names}") }
        }
        // Before 3.5, the check needs no permission to list alarms.
        Ok(Err(status)) if is_refusal(&status) && !Compat::V3_5.applies() => String::new(),
        _ => client.referral_reason().unwrap_or_else(|| "Unable to fetch the alarm list".to_owned()),
    }
}

/// Returns whether the healthy endpoints go to stdout as well as to stderr.
///
/// A deployer for etcd 3.5 or later, such as kubespray, compares the healthy lines on stdout with the unhealthy lines on
/// stderr. It would take one failed member for a lost quorum, and delete data to recover. A script for 3.4 that merges the
/// two streams must still see each endpoint once.
fn repeats_healthy(results: &[Health]) -> bool {
    let file =
        |stream: BorrowedFd<'_>| rustix::fs::fstat(stream).map(|status| (status.st_dev, status.st_ino));
    Tool::current() == Tool::Etcdctl
        && Compat::current() == Compat::Native
        && results.iter().any(|result| !result.error.is_empty())
        && file(std::io::stdout().as_fd()) != file(std::io::stderr().as_fd())
}

fn show_health(format: Format, results: &[Health]) -> Outcome {
    match format {
        Format::Simple => {
            // etcdctl 3.4 prints all results on stderr, including the healthy endpoints.
            let is_repeated = repeats_healthy(results);
            for Health { endpoint, took, error } in results {
                let healthy =
                    format!("{endpoint} is healthy: successfully committed proposal: took = {took}");
                if !error.is_empty() {
                    eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
                } else if Compat::V3_5.applies() {
                    output::print_line(&healthy)?;
                } else {
                    eprintln!("{healthy}");
                    if is_repeated {
                        output::print_line(&healthy)?;
                    }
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
        Format::Json => print_json(results, |h| {
            Object::new()
                .text("endpoint", &h.endpoint)
                .raw("health", h.error.is_empty())
                .text("took", &h.took)
                .opt_text("error", &h.error)
                .end()
        }),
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
