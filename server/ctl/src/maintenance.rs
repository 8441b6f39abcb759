//! `defrag`, `move-leader` and `snapshot save`.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use cairn_client::error::is_refusal;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_core::api::ALLOW_OUTDATED;
use cairn_core::go::format_duration;
use cairn_datadir::unfinished::Unfinished;
use clap::{Args, Subcommand};
use prost::Message as _;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataValue;

use crate::args::Words;
use crate::client::Client;
use crate::compat::Compat;
use crate::error::{CtlError, EXIT_ERROR, EXIT_INTERRUPTED, Outcome, grpc_text};
use crate::log;
use crate::output::{self, Format, json::Object};
use crate::parse::member_id;
use crate::progress::Progress;

/// A snapshot consists of whole database pages followed by a SHA-256 digest.
const PAGE_BYTES: u64 = 512;
const DIGEST_BYTES: u64 = 32;

/// The flags of `defrag`.
#[derive(Debug, Args)]
pub(crate) struct DefragArgs {
    #[command(flatten)]
    _words: Words,
    /// use all endpoints from the cluster member list
    #[arg(long)]
    cluster: bool,
    #[arg(
        long,
        default_value = "",
        help = "Optional. If present, defragments a data directory not in use by etcd."
    )]
    data_dir: String,
}

/// The flags of `snapshot save`.
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    #[command(flatten)]
    words: Words,
    /// Save the member's own data without a quorum, although it may lack acknowledged writes
    #[arg(long, display_order = crate::compat::BEYOND_ETCDCTL)]
    allow_outdated: bool,
}

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Stores an etcd node backend snapshot to a given file
    #[command(override_usage = "<filename>")]
    Save(SaveArgs),
    /// Gets backend snapshot status of a given file
    #[command(
        override_usage = "<filename>",
        long_about = "When --write-out is set to simple, this command prints out comma-separated status lists for each \
                      endpoint.\nThe items in the lists are hash, revision, total keys, total size."
    )]
    Status(Words),
    /// Restores an etcd member snapshot to an etcd directory
    #[command(override_usage = "<filename> [options]")]
    Restore(Box<crate::snapshot::RestoreArgs>),
    /// Writes a snapshot file from a member's data directory, without a server
    #[command(override_usage = "<filename> --data-dir {data dir} [options]", display_order = crate::compat::BEYOND_ETCDCTL)]
    Export(crate::snapshot::ExportArgs),
}

/// Runs `defrag` on one member at a time, so that at most one member is slow.
pub(crate) async fn defrag(client: &Client, args: DefragArgs) -> Outcome {
    if !args.data_dir.is_empty() {
        if Compat::current() == Compat::V3_5 {
            eprintln!("Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n");
        }
        return crate::utl::defrag(&args.data_dir);
    }
    let mut failed = false;
    for endpoint in crate::endpoint::endpoints(client, args.cluster).await? {
        let start = Instant::now();
        let result = crate::endpoint::ask(client, &endpoint, async |mut member| {
            member.defragment(pb::DefragmentRequest {}).await
        })
        .await?;
        let (took, stop) = if Compat::V3_6.applies() {
            (format!(". took {}", format_duration(start.elapsed())), ".")
        } else {
            (String::new(), "")
        };
        match result {
            Ok(_) => output::print_line(&format!("Finished defragmenting etcd member[{endpoint}]{took}"))?,
            Err(error) => {
                eprintln!("Failed to defragment etcd member[{endpoint}]{took}{stop} ({error})");
                failed = true;
            }
        }
    }
    if failed { Err(CtlError::silent(EXIT_ERROR)) } else { Ok(()) }
}

/// Runs `move-leader` on the endpoint that is the leader.
pub(crate) async fn move_leader(client: &Client, words: Words) -> Outcome {
    if words.args.len() != 1 {
        return Err(CtlError::args("move-leader command needs 1 argument"));
    }
    let target = member_id(&words.text(0)).map_err(CtlError::args)?;
    let endpoints = client.endpoints().await?;
    for endpoint in endpoints {
        let mut maintenance = MaintenanceClient::new(client.connect_one(endpoint).await?);
        let status = client.call(maintenance.status(pb::StatusRequest {})).await?;
        let member = status.header.unwrap_or_default().member_id;
        if status.leader == member {
            let request = pb::MoveLeaderRequest { target_id: target };
            let response = client.call(maintenance.move_leader(request)).await?;
            return match client.format {
                Format::Simple => {
                    output::print_line(&format!("Leadership transferred from {member:x} to {target:x}"))
                }
                Format::Json => output::print_line(&Object::new().header(&response.header).end()),
                Format::Protobuf => output::print(&response.encode_to_vec()),
                Format::Fields | Format::Table => Err(client.format.unsupported()),
            };
        }
    }
    Err(CtlError::args(format!("no leader endpoint given at [{}]", endpoints.join(" "))))
}

/// Runs a subcommand of `snapshot`.
pub(crate) async fn snapshot(client: &Client, command: SnapshotCommand) -> Outcome {
    let deprecated = |name: &str| {
        if Compat::current() == Compat::V3_5 {
            eprintln!("Deprecated: Use `etcdutl snapshot {name}` instead.\n");
        }
    };
    match command {
        SnapshotCommand::Save(args) => save_as(client, &args).await,
        SnapshotCommand::Status(words) => {
            deprecated("status");
            crate::snapshot::status(&client.global.write_out, &words)
        }
        SnapshotCommand::Restore(args) => {
            deprecated("restore");
            crate::snapshot::restore(*args)
        }
        SnapshotCommand::Export(args) => crate::snapshot::export(&args),
    }
}

async fn save_as(client: &Client, SaveArgs { words, allow_outdated }: &SaveArgs) -> Outcome {
    if words.args.len() != 1 {
        let name = if Compat::V3_6.applies() { " <filename>" } else { "" };
        return Err(CtlError::args(format!("snapshot save expects one argument{name}")));
    }
    let path = PathBuf::from(&words.args[0]);
    let endpoints = client.endpoints().await?;
    let [endpoint] = endpoints else {
        let endpoints = endpoints.join(" ");
        let text = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(CtlError::new(EXIT_INTERRUPTED, text));
    };
    let unfinished = Unfinished::create(&path).map_err(|error| {
        // Go's message has no error number.
        let text = error.to_string().to_lowercase();
        let text = text.split(" (os error").next().unwrap_or_default();
        let part = format!("{}.part", path.display());
        CtlError::new(EXIT_INTERRUPTED, format!("could not open {part} (open {part}: {text})"))
    })?;
    let file = unfinished.file().try_clone()?;
    log::client("info", "created temporary db file", &[("path", &unfinished.path().to_string_lossy())]);
    log::client("info", "fetching snapshot", &[("endpoint", endpoint)]);
    // The default timeout would be too short for a large database.
    let saved = if client.global.environment.has_command_timeout {
        timeout_at(client.deadline(), save(client, endpoint, file, *allow_outdated))
            .await
            .unwrap_or_else(|_| Err(CtlError::deadline()))
    } else {
        save(client, endpoint, file, *allow_outdated).await
    };
    let saved = saved.and_then(|version| Ok(unfinished.finish().map(|()| version)?));
    let version = saved.map_err(|mut error| {
        if let Some(status) =
            error.status.as_ref().filter(|status| is_refusal(status) && Compat::V3_6.applies())
        {
            error.text = grpc_text(status);
        }
        error.with_code(EXIT_INTERRUPTED)
    })?;
    log::client("info", "fetched snapshot", &[("endpoint", endpoint)]);
    log::client("info", "saved", &[("path", &path.to_string_lossy())]);
    output::print_line(&format!("Snapshot saved at {}", path.display()))?;
    if Compat::V3_6.applies() && !version.is_empty() {
        output::print_line(&format!("Server version {version}"))?;
    }
    Ok(())
}

/// Writes an endpoint's snapshot to a file, and returns the version that the server reports with it.
pub(crate) async fn save(
    client: &Client,
    endpoint: &str,
    mut file: File,
    allow_outdated: bool,
) -> Outcome<String> {
    let begin = async |request| -> Outcome<_> {
        let pool = client.connect_one(endpoint).await?;
        Ok(MaintenanceClient::new(pool).max_decoding_message_size(usize::MAX).snapshot(request).await?)
    };
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    let response = if allow_outdated {
        request.metadata_mut().insert(ALLOW_OUTDATED, MetadataValue::from_static("true"));
        let silent = "the member does not respond. If it is down, or has found no quorum since its start, \
                      run cairnctl snapshot export on its data directory";
        timeout_at(client.deadline(), begin(request))
            .await
            .map_err(|_| CtlError::new(EXIT_INTERRUPTED, silent))?
    } else {
        begin(request).await
    };
    let mut parts = response?.into_inner();
    let (mut size, mut version, progress) = (0, String::new(), Progress::bytes());
    while let Some(part) = parts.message().await? {
        file.write_all(&part.blob)?;
        size += part.blob.len() as u64;
        progress.set(size, Some(size + part.remaining_bytes));
        version = version.max(part.version);
    }
    drop(progress);
    if size % PAGE_BYTES != DIGEST_BYTES {
        let text = format!("sha256 checksum not found [bytes: {size}]");
        return Err(CtlError::new(EXIT_INTERRUPTED, text));
    }
    file.sync_all()?;
    Ok(version)
}
