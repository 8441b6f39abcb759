//! `convert`: replaces the members of a running cluster one at a time, from etcd to Cairn or back.
//!
//! `cluster` takes a `survey`, `step` decides what follows from it, and `driver` carries that out. Each step follows from
//! the member list and the `plan_file`, so any command can be interrupted and repeated.

mod cluster;
mod driver;
mod hook;
mod plan;
mod plan_file;
mod replace;
mod report;
mod run;
mod status;
mod step;
mod survey;
mod verdict;

use std::time::Duration;

use clap::{Args, Subcommand};

use self::driver::Driver;
use self::replace::Replace;
use self::run::Run;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{Format, print_line};

/// The pause between two looks at the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The subcommands of `convert`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConvertCommand {
    /// Ends the conversion once all members run Cairn; etcd cannot join afterwards
    Finish(Finish),
    /// Lists the members' programs, checks that the cluster can be converted, and prints the next commands
    Plan(Words),
    /// Replaces a member by a new member of Cairn or etcd; can be interrupted and repeated: replace ID
    Replace(Replace),
    /// Replaces all members on their hosts, by Cairn or by etcd; can be interrupted and repeated
    Run(Run),
    /// Shows how much the Cairn member at --endpoints has verified; fails without a recent, complete comparison
    Status(Words),
}

/// The arguments of `convert finish`.
#[derive(Debug, Args)]
pub(crate) struct Finish {
    #[command(flatten)]
    words: Words,
    /// The number of voters that the cluster is meant to have; an even number needs this confirmation
    #[arg(long)]
    voters: Option<usize>,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: ConvertCommand) -> Outcome {
    match command {
        ConvertCommand::Status(words) => status::run(client, &words).await,
        _ if client.format != Format::Simple => Err(client.format.unsupported()),
        ConvertCommand::Replace(replace) => replace.run(client).await,
        ConvertCommand::Run(run) => run.run(client).await,
        ConvertCommand::Plan(words) | ConvertCommand::Finish(Finish { words, .. })
            if !words.args.is_empty() =>
        {
            Err(CtlError::args("convert plan and convert finish take no arguments"))
        }
        ConvertCommand::Plan(_) => plan::run(client).await,
        ConvertCommand::Finish(Finish { voters, .. }) => finish(client, voters).await,
    }
}

fn refusal(text: impl Into<String>) -> CtlError {
    CtlError::new(EXIT_ERROR, text)
}

/// Replaces the control characters in a text from a server.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

async fn finish(client: &Client, voters: Option<usize>) -> Outcome {
    let mut driver = Driver::open(client).await?;
    if !driver.survey.is_converted() {
        let open = driver.file.read_open(&driver.survey)?;
        driver.survey.check_finish(voters.or(open.map(|open| open.voters))).map_err(refusal)?;
        driver.finish().await?;
    }
    driver.await_finish().await?;
    print_line("The conversion is finished.")
}
