//! `defrag`, `move-leader` and `snapshot save`.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_datadir::data_dir::{new_private_file, sync_parent};
use clap::{Args, Subcommand};
use prost::Message as _;

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, EXIT_INTERRUPTED, Outcome};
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

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Stores an etcd node backend snapshot to a given file
    #[command(override_usage = "<filename>")]
    Save(Words),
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
    #[command(override_usage = "<filename> --data-dir {data dir} [options]", display_order = crate::usage::BEYOND_ETCDCTL)]
    Export(crate::snapshot::ExportArgs),
}

/// Runs `defrag` on one member at a time, so that at most one member is slow.
pub(crate) async fn defrag(client: &Client, args: DefragArgs) -> Outcome {
    if !args.data_dir.is_empty() {
        return crate::utl::defrag(&args.data_dir);
    }
    let mut failed = false;
    for endpoint in crate::endpoint::endpoints(client, args.cluster).await? {
        let defragmented = async {
            let pool = client.connect_one(&endpoint).await?;
            client.call(MaintenanceClient::new(pool).defragment(pb::DefragmentRequest {})).await
        };
        match defragmented.await {
            Ok(_) => output::print_line(&format!("Finished defragmenting etcd member[{endpoint}]"))?,
            Err(error) => {
                eprintln!("Failed to defragment etcd member[{endpoint}] ({error})");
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
    let words = match command {
        SnapshotCommand::Save(words) => words,
        SnapshotCommand::Status(words) => return crate::snapshot::status(&client.global.write_out, &words),
        SnapshotCommand::Restore(args) => return crate::snapshot::restore(*args),
        SnapshotCommand::Export(args) => return crate::snapshot::export(&args),
    };
    if words.args.len() != 1 {
        return Err(CtlError::args("snapshot save expects one argument"));
    }
    let path = PathBuf::from(&words.args[0]);
    let endpoints = client.endpoints().await?;
    let [endpoint] = endpoints else {
        let endpoints = endpoints.join(" ");
        let text = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(CtlError::new(EXIT_INTERRUPTED, text));
    };
    let part = PathBuf::from(format!("{}.part", path.display()));
    let file = new_private_file(&part).map_err(|error| {
        // Go's message has no error number.
        let text = error.to_string().to_lowercase();
        let text = text.split(" (os error").next().unwrap_or_default();
        let part = part.display();
        CtlError::new(EXIT_INTERRUPTED, format!("could not open {part} (open {part}: {text})"))
    })?;
    let saved = save(client, endpoint, file).await.and_then(|()| Ok(fs::rename(&part, &path)?));
    if saved.is_err() {
        let _ = fs::remove_file(&part);
    }
    saved?;
    sync_parent(&path)?;
    output::print_line(&format!("Snapshot saved at {}", path.display()))
}

/// Writes an endpoint's snapshot to a file.
pub(crate) async fn save(client: &Client, endpoint: &str, mut file: File) -> Outcome {
    let pool = client.connect_one(endpoint).await?;
    let mut maintenance = MaintenanceClient::new(pool).max_decoding_message_size(usize::MAX);
    let mut parts = maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let (mut size, progress) = (0, Progress::bytes());
    while let Some(part) = parts.message().await? {
        file.write_all(&part.blob)?;
        size += part.blob.len() as u64;
        progress.set(size, Some(size + part.remaining_bytes));
    }
    drop(progress);
    if size % PAGE_BYTES != DIGEST_BYTES {
        let text = format!("sha256 checksum not found [bytes: {size}]");
        return Err(CtlError::new(EXIT_INTERRUPTED, text));
    }
    Ok(file.sync_all()?)
}
