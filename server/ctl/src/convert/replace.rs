//! `convert replace`: replaces one member, which the operator names, stops and starts.

use cairn_client::dial::with_scheme;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_core::url::parse_urls;
use clap::Args;

use super::driver::Driver;
use super::step::{Replacement, Step};
use super::survey::{Side, Surveyed};
use super::{printable, refusal};
use crate::client::Client;
use crate::error::{CtlError, Outcome};

/// The arguments of `convert replace`.
#[derive(Debug, Args)]
pub(crate) struct Replace {
    /// The ID of the member to replace, in hexadecimal
    #[arg(value_name = "MEMBER_ID", value_parser = |id: &str| u64::from_str_radix(id, 16).map(MemberId))]
    old: MemberId,
    /// The name of the new member
    #[arg(long)]
    name: String,
    /// The peer URLs of the new member, separated by commas
    #[arg(long, value_delimiter = ',', required = true)]
    peer_urls: Vec<String>,
    /// A client URL of the new member
    #[arg(long)]
    client_url: String,
    /// Promote a Cairn member once its keys are verified, without a comparison of the whole state
    #[arg(long)]
    keys_only: bool,
    /// Continue although MEMBER_ID is not a member, and the result is an even number of voters
    #[arg(long)]
    removed: bool,
    /// The number of voters that the cluster is meant to have; needed to replace one of two voters on its own URLs
    #[arg(long)]
    voters: Option<usize>,
}

impl Replace {
    pub(super) async fn run(self, client: &Client) -> Outcome {
        let described = Replacement {
            old: self.old,
            name: self.name,
            peer_urls: parse_urls(&self.peer_urls)
                .map_err(|_| CtlError::args(Error::MemberBadUrls.to_string()))?,
            client_url: with_scheme(&self.client_url, client.global.is_secure()),
            ..Replacement::default()
        };
        let mut driver = Driver::open(client).await?;
        driver.keys_only = self.keys_only;
        let _lock = driver.lock().await?;
        let (survey, open) = (&driver.survey, driver.file.read_open(&driver.survey)?);
        let replacement =
            described.admit(survey, open.as_ref(), self.removed).map_err(|why| refusal(printable(&why)))?;
        // The way back to etcd has fewer preconditions, because it is the remedy for the others.
        let has_old = survey.find(replacement.old).is_some();
        // Two voters are usually the rest of three, and only one of them would remain.
        if has_old
            && (self.voters.is_some() || replacement.is_in_place && replacement.voters == 2)
            && !replacement.is_open(survey)
        {
            survey.check_size(self.voters).map_err(refusal)?;
        }
        let is_promoted = replacement.new_member(survey).is_some_and(|new| !new.member.is_learner);
        if !is_promoted && survey.find(replacement.old).and_then(Surveyed::side) == Some(Side::Etcd) {
            driver.cluster.check_convertible(survey).await?;
        }
        let mut is_recorded = false;
        loop {
            let step = replacement.next(&driver.survey);
            if let Step::Done(new) = step {
                if !has_old && !is_recorded {
                    eprintln!(
                        "Warning: the cluster has no member {:x}, so this command has changed nothing.",
                        self.old
                    );
                }
                if driver.file.read_open(&driver.survey)?.is_none() {
                    driver.file.delete();
                }
                return driver
                    .report
                    .line(&format!("Done: {new}. \"cairnctl convert plan\" shows the next step."));
            }
            // The operator has the name and the URLs, so the command also works in a directory that it cannot write.
            if !std::mem::replace(&mut is_recorded, true)
                && let Err(error) = driver.record(&replacement).await
            {
                eprintln!("Warning: {error}");
            }
            driver.perform(&replacement, step).await?;
        }
    }
}
