//! `convert finish`: ends the transition. The leader checks that every member runs Cairn.

use std::time::Duration;

use cairn_client::advertised;
use cairn_client::proto::migrationpb::migration_client::MigrationClient;
use cairn_client::proto::migrationpb::{FinishConversionRequest, StatusRequest};
use cairn_core::api::Member;
use clap::Args;
use futures::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::status::fetch_report;
use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{Format, print_line};

/// The pause between two looks at a member that has not recorded the finish.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The arguments of `convert finish`.
#[derive(Debug, Args)]
pub(crate) struct Finish {
    #[command(flatten)]
    words: Words,
    /// The number of voters that the cluster is meant to have; an even number needs this confirmation
    #[arg(long)]
    voters: Option<usize>,
}

impl Finish {
    pub(super) async fn run(&self, client: &Client) -> Outcome {
        if client.format != Format::Simple {
            return Err(client.format.unsupported());
        } else if !self.words.args.is_empty() {
            return Err(CtlError::args("convert finish takes no arguments"));
        }
        let mut migration = MigrationClient::new(client.connect().await?);
        let status = client.call(migration.status(StatusRequest {})).await.map_err(explain_etcd)?;
        let members =
            Vec::from_iter(crate::member::list(client).await?.members.into_iter().map(Member::from));
        if status.in_transition {
            self.check_voters(members.iter().filter(|member| !member.is_learner).count())?;
            let reports = join_all(members.iter().map(|member| open_report(client, member))).await;
            client
                .call(migration.finish_conversion(FinishConversionRequest {}))
                .await
                .map_err(explain_etcd)?;
            if let Err(error) = crate::compression::enable(client).await {
                eprintln!("Warning: values stay plain until cairnctl compression enable succeeds: {error}");
            }
            if !reports.iter().flatten().any(|report| report["state"]["passed"].as_u64() > Some(0)) {
                eprintln!(
                    "Warning: no member reports that it has compared its whole state with etcd's since its last start."
                );
            }
        }
        join_all(members.iter().map(|member| await_record(client, member))).await;
        print_line("The conversion is finished.")
    }

    /// An even number of voters suggests an interrupted replacement, whose new member may be meant to run etcd.
    fn check_voters(&self, voters: usize) -> Outcome {
        let problem = match self.voters {
            Some(expected) if expected != voters => format!(" instead of {expected}"),
            None if voters.is_multiple_of(2) => format!(". If that is intended, add --voters {voters}"),
            _ => return Ok(()),
        };
        Err(CtlError::new(EXIT_ERROR, format!("the cluster has {voters} voters{problem}")))
    }
}

/// etcd lacks the service.
fn explain_etcd(error: CtlError) -> CtlError {
    match error.status.as_ref().map(tonic::Status::code) {
        Some(Code::Unimplemented) => {
            CtlError::new(EXIT_ERROR, "every member must run Cairn, but an endpoint runs etcd")
        }
        _ => error,
    }
}

/// Returns the report that a member shows until its disk has the end of the transition.
async fn open_report(client: &Client, member: &Member) -> Option<Value> {
    let urls = advertised::keep_tls(&member.client_urls, client.global.is_secure());
    let reports = join_all(urls.iter().map(|url| fetch_report(client, url))).await;
    reports.into_iter().flatten().flatten().find(|report| report["id"] == format!("{:x}", member.id))
}

/// Waits until the limits of a conversion are over at a member. The finish is committed, so a late member is no error.
async fn await_record(client: &Client, member: &Member) {
    let deadline = client.deadline();
    while open_report(client, member).await.is_some() {
        if Instant::now() >= deadline {
            return eprintln!("Warning: member {:x} records the finish once it has caught up.", member.id);
        }
        sleep(POLL_INTERVAL).await;
    }
}
