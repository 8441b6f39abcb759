//! Decides whether a shadow has been verified well enough for its promotion.
//!
//! Invariant: only comparisons that began after the first poll count. No clock is involved.

use cairn_core::types::MemberId;

use super::printable;
use super::status::fetch_json;
use crate::client::Client;
use crate::error::Outcome;

/// The state of a verification.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Comparisons that began after the first poll have passed, and the member has no problem.
    Passed,
    /// The text is a whole sentence that says what the command waits for.
    Waiting(String),
    /// The member must not be promoted. The text is an error message.
    Refused(String),
}

/// The verification of one shadow. It never passes if no member of etcd is left to compare with.
#[derive(Debug)]
pub(super) struct Verification {
    id: MemberId,
    client_url: String,
    keys_only: bool,
    /// The numbers of passed comparisons at the first poll.
    baseline: Option<[u64; 2]>,
}

impl Verification {
    pub(super) fn new(id: MemberId, client_url: &str, keys_only: bool) -> Self {
        Self { id, client_url: client_url.to_owned(), keys_only, baseline: None }
    }

    /// Looks at the member once. An error means that the member has not responded.
    pub(super) async fn poll(&mut self, client: &Client) -> Outcome<Verdict> {
        let (id, status) = (self.id, fetch_json(client, &self.client_url, "/shadow").await?);
        if status["id"] != format!("{id:x}") {
            return Ok(Verdict::Waiting(format!(
                "Waiting: {} is not the URL of member {id:x}",
                self.client_url
            )));
        }
        if let Some(reason) = status["stopped"].as_str().map(printable) {
            return Ok(Verdict::Refused(format!(
                "the new member has stopped: {reason}. Read its log, and remove it"
            )));
        }
        let passed = ["keys", "state"].map(|check| status[check]["passed"].as_u64().unwrap_or_default());
        let baseline = *self.baseline.get_or_insert(passed);
        let checks = [("keys", "the keys"), ("state", "the whole state")];
        for (number, (check, what)) in checks.into_iter().enumerate().take(if self.keys_only { 1 } else { 2 })
        {
            let problem = status[check]["problem"].as_str().map(|why| format!(" ({})", printable(why)));
            if passed[number] < baseline[number] + 2 || problem.is_some() {
                let problem = problem.unwrap_or_default();
                return Ok(Verdict::Waiting(format!(
                    "Waiting for the new member to verify {what}{problem}."
                )));
            }
        }
        Ok(Verdict::Passed)
    }
}
