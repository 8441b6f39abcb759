//! `compression enable` and `compression status`.

use cairn_client::proto::compressionpb::compression_client::CompressionClient;
use cairn_client::proto::compressionpb::{EnableRequest, StatusRequest, StatusResponse};
use cairn_core::go::format_size;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format};
use crate::prefix::is_unimplemented;

/// The subcommands of `compression`.
#[derive(Debug, Subcommand)]
pub(crate) enum CompressionCommand {
    /// Makes the cluster compress new values; releases before 0.6.0 can then no longer open its data
    Enable,
    /// Prints whether the cluster compresses, and the stored and the plain size at each endpoint
    Status(StatusArgs),
}

/// The flags of `compression status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Use all endpoints from the cluster member list
    #[arg(long)]
    cluster: bool,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: CompressionCommand) -> Outcome {
    match (command, client.format) {
        (CompressionCommand::Enable, Format::Simple) => {
            enable(client).await?;
            output::print_line(
                "New values are compressed. To compress the older ones, run: cairnctl defrag --cluster --command-timeout 10m",
            )
        }
        (CompressionCommand::Status(args), Format::Simple | Format::Json) => {
            status(client, args.cluster).await
        }
        (_, format) => Err(format.unsupported()),
    }
}

pub(crate) async fn enable(client: &Client) -> Outcome {
    let mut service = CompressionClient::new(client.connect().await?);
    client.call(service.enable(EnableRequest {})).await.map(drop).map_err(explain)
}

async fn status(client: &Client, is_for_cluster: bool) -> Outcome {
    let (mut found, mut result) = (Vec::new(), Ok(()));
    for endpoint in crate::endpoint::endpoints(client, is_for_cluster).await? {
        let ask = async {
            let mut service = CompressionClient::new(client.connect_one(&endpoint).await?);
            client.call(service.status(StatusRequest {})).await.map_err(explain)
        };
        match ask.await {
            Ok(status) => found.push((endpoint, status)),
            Err(error) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
                result = Err(CtlError::silent(EXIT_ERROR));
            }
        }
    }
    if client.format == Format::Json {
        let object = |(endpoint, it): &(String, StatusResponse)| {
            json!({
                "endpoint": endpoint, "enabled": it.enabled,
                "storedBytes": it.stored_bytes, "plainBytes": it.plain_bytes, "quotaBytes": it.quota_bytes,
            })
        };
        return output::print_line(&json!(Vec::from_iter(found.iter().map(object))).to_string()).and(result);
    }
    found
        .iter()
        .try_for_each(|(endpoint, it)| output::print_line(&format!("{endpoint}: {}", describe(it))))
        .and(result)
}

fn describe(status: &StatusResponse) -> String {
    let [stored, plain] = [status.stored_bytes, status.plain_bytes].map(format_size);
    if !status.enabled {
        format!("off, {stored} stored")
    } else if cairn_diagnosis::may_exceed_quota_of_etcd(status.plain_bytes, status.quota_bytes) {
        let quota = format_size(status.quota_bytes);
        format!(
            "on, {stored} stored, {plain} plain; a snapshot may exceed the quota of {quota}, and then needs a larger one in etcd"
        )
    } else {
        format!("on, {stored} stored, {plain} plain")
    }
}

fn explain(error: CtlError) -> CtlError {
    if is_unimplemented(&error) {
        CtlError::new(EXIT_ERROR, "the endpoint is etcd or a release before 0.6.0, which does not compress")
    } else {
        error
    }
}
