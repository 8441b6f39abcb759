//! `downgrade validate`, `downgrade enable` and `downgrade cancel`, with the output of etcdctl 3.6 and later.

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::downgrade_request::DowngradeAction;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use clap::Subcommand;
use prost::Message as _;

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, Outcome};
use crate::output::{self, Format, json::Object};

/// The subcommands of `downgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum DowngradeCommand {
    /// Validate downgrade capability before starting downgrade
    Validate(Words),
    /// Start a downgrade action to cluster
    Enable(Words),
    /// Cancel the ongoing downgrade action to cluster
    Cancel(Words),
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: DowngradeCommand) -> Outcome {
    let (name, action, version) = match &command {
        DowngradeCommand::Validate(words) => ("validate", DowngradeAction::Validate, target(words)?),
        DowngradeCommand::Enable(words) => ("enable", DowngradeAction::Enable, target(words)?),
        DowngradeCommand::Cancel(_) => ("cancel", DowngradeAction::Cancel, String::new()),
    };
    let mut maintenance = MaintenanceClient::new(client.connect().await?);
    let request = pb::DowngradeRequest { action: action.into(), version };
    let response = client.call(maintenance.downgrade(request)).await?;
    match client.format {
        Format::Simple => {
            output::print_line(&format!("Downgrade {name} success, cluster version {}", response.version))
        }
        Format::Json => {
            let object = Object::new().header(&response.header);
            output::print_line(&object.opt_text("version", &response.version).end())
        }
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Fields | Format::Table => Err(client.format.unsupported()),
    }
}

fn target(words: &Words) -> Outcome<String> {
    match words.args.len() {
        0 => Err(CtlError::args("TARGET_VERSION not provided")),
        1 if words.text(0).is_empty() => Err(CtlError::args("target version not provided")),
        1 => Ok(words.text(0)),
        _ => Err(CtlError::args("too many arguments")),
    }
}
