//! `convert`: replaces the members of a running cluster one at a time, from etcd to Cairn or back.
//!
//! The commands keep no state. Each step follows from the member list, so any command can be interrupted and repeated.

mod replace;
mod status;
mod survey;
mod verdict;

use std::time::Duration;

use cairn_client::proto::migrationpb::FinishConversionRequest;
use cairn_client::proto::migrationpb::migration_client::MigrationClient;
use clap::Subcommand;

use self::replace::Replace;
use self::survey::{Program, Survey};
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
    Finish(Words),
    /// Lists the members' programs, checks that the cluster can be converted, and prints the next command
    Plan(Words),
    /// Replaces a member by a new member of Cairn or etcd; can be interrupted and repeated
    Replace(Replace),
    /// Shows how much the Cairn member at --endpoints has verified; fails if it has stopped
    Status(Words),
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: ConvertCommand) -> Outcome {
    match command {
        ConvertCommand::Status(words) => status::run(client, &words).await,
        _ if client.format != Format::Simple => Err(client.format.unsupported()),
        ConvertCommand::Replace(replace) => replace.run(client).await,
        ConvertCommand::Plan(words) | ConvertCommand::Finish(words) if !words.args.is_empty() => {
            Err(CtlError::args("convert plan and convert finish take no arguments"))
        }
        ConvertCommand::Plan(_) => plan(client).await,
        ConvertCommand::Finish(_) => finish(client).await,
    }
}

fn refusal(text: impl Into<String>) -> CtlError {
    CtlError::new(EXIT_ERROR, text)
}

/// Replaces the control characters in a text from a server.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

async fn plan(client: &Client) -> Outcome {
    let survey = Survey::take(client, client.endpoints().await?).await?;
    print_line(&survey.table())?;
    if survey.is_converted() {
        return print_line("The conversion is finished.");
    }
    survey.check_voters(None)?;
    if survey.members.iter().filter(|it| !it.member.is_learner).count() == 2 {
        print_line(
            "Warning: two voters tolerate no failure. If a replacement was interrupted, complete it first.",
        )?;
    }
    let shadow = survey.shadow();
    if shadow.is_none() {
        survey.check_no_learner()?;
    }
    // The leader goes last, which saves changes of the leader.
    let etcds = survey.members.iter().filter(|it| matches!(it.program, Program::Etcd { .. }));
    let Some(next) = etcds.min_by_key(|it| it.member.id == survey.leader).map(|it| &it.member) else {
        return print_line(
            "All members run Cairn. To give up the way back to etcd, run:\n  cairnctl convert finish",
        );
    };
    survey.check_convertible(client).await?;
    let new = shadow.unwrap_or(next);
    let (peer_urls, client_url) =
        (new.peer_urls.join(","), new.client_urls.first().map_or("SHADOW_CLIENT_URL", String::as_str));
    let flags =
        printable(&format!("--name {} --peer-urls {peer_urls} --client-url {client_url}", quoted(&new.name)));
    let place = match shadow {
        Some(_) => "by the shadow",
        None if survey.members.len() > 1 => "on the same host",
        None => "by one with other URLs than these",
    };
    print_line(&format!(
        "To replace the next member {place}, add your connection flags to this command:\n  cairnctl convert replace {:x} {flags}",
        next.id
    ))
}

/// Quotes a word for a shell, if it needs that.
fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

async fn finish(client: &Client) -> Outcome {
    let survey = Survey::take(client, client.endpoints().await?).await?;
    if !survey.is_converted() {
        survey.check_no_learner()?;
        if let Some(other) = survey.members.iter().find(|it| !matches!(it.program, Program::Cairn { .. })) {
            return Err(refusal(format!("every member must run Cairn and serve clients, but {other}")));
        }
        let pool = client.connect_to(&survey.endpoints(), Some(client.deadline())).await?;
        client.call(MigrationClient::new(pool).finish_conversion(FinishConversionRequest {})).await?;
    }
    print_line("The conversion is finished.")
}
