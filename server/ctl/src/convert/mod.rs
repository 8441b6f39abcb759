//! `convert`: watches and ends a move from etcd.

mod finish;
mod status;

use clap::Subcommand;

use self::finish::Finish;
use crate::args::Words;
use crate::client::Client;
use crate::error::Outcome;

/// The subcommands of `convert`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConvertCommand {
    /// Ends the conversion once all members run Cairn; etcd cannot join afterwards
    Finish(Finish),
    /// Shows how much the Cairn member at --endpoints has verified; fails without a recent, complete comparison
    Status(Words),
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: ConvertCommand) -> Outcome {
    match command {
        ConvertCommand::Finish(finish) => finish.run(client).await,
        ConvertCommand::Status(words) => status::run(client, &words).await,
    }
}
