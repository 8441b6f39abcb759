//! Decides whether a shadow has been verified well enough for its promotion.
//!
//! Invariant: only comparisons that began after the first poll count. No clock is involved.

use cairn_client::dial::Target;
use cairn_client::http1::Request;
use cairn_core::types::MemberId;
use serde_json::Value;

use super::printable;
use super::status::{CHECKS, failure, fetch_json, send};
use crate::client::{Client, urls};
use crate::error::Outcome;
use crate::login::Credentials;

/// The number of polls after which a refused request for a comparison is repeated. Each costs the member a password check.
const REQUEST_POLLS: u64 = 15;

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
    baseline: Option<Baseline>,
    polls: u64,
    /// The result of the last request for a comparison.
    requested: Option<Result<(), String>>,
    /// The lasting problem that has made a comparison fail since the first poll, and that prevents the promotion.
    pub(super) problem: Option<String>,
}

/// What the member had begun at the first poll.
#[derive(Debug)]
struct Baseline {
    /// The member's process; null in release 0.2.0.
    run: Value,
    round: u64,
    incomplete: [u64; 2],
    /// For release 0.2.0, which counts only the comparisons that passed: the last counts, and those that prove a fresh one.
    passed: [u64; 2],
    needed: [u64; 2],
}

impl Verification {
    pub(super) fn new(id: MemberId, client_url: &str, keys_only: bool) -> Self {
        Self {
            id,
            client_url: client_url.to_owned(),
            keys_only,
            baseline: None,
            polls: 0,
            requested: None,
            problem: None,
        }
    }

    /// Looks at the member once, and asks it for a comparison if necessary. An error means that it has not responded.
    pub(super) async fn poll(&mut self, client: &Client) -> Outcome<Verdict> {
        self.problem = None;
        let status = fetch_json(client, &self.client_url, "/shadow").await?;
        let verdict = self.judge(&status);
        // The request follows the baseline, so the comparison that it causes counts.
        let may_request =
            matches!(verdict, Verdict::Waiting(_)) && self.is_own(&status) && status["run"].is_string();
        if may_request && self.requested != Some(Ok(())) {
            self.polls += 1;
            if self.polls % REQUEST_POLLS == 1 {
                self.requested = Some(self.request(client).await);
            }
        }
        Ok(match (verdict, &self.requested) {
            (Verdict::Waiting(text), Some(Err(why))) => Verdict::Waiting(format!(
                "{text} It keeps to its schedule, because the request for a comparison failed: {why}"
            )),
            (verdict, _) => verdict,
        })
    }

    fn is_own(&self, status: &Value) -> bool {
        status["id"] == format!("{:x}", self.id) && status["keys"].is_object()
    }

    fn judge(&mut self, status: &Value) -> Verdict {
        let text = |value: &Value| value.as_str().map(printable);
        if !self.is_own(status) {
            return Verdict::Waiting(format!(
                "Waiting: {} is not the URL of member {:x}",
                self.client_url, self.id
            ));
        }
        if let Some(reason) = text(&status["stopped"]) {
            return Verdict::Refused(format!(
                "the new member has stopped: {reason}. Read its log, and remove it"
            ));
        }
        let baseline = self.baseline.get_or_insert_with(|| Baseline::of(status));
        let [has_keys, has_state] = baseline.fresh(status);
        let has_failed = counts(status, "incomplete") != baseline.incomplete;
        // Once it has had a snapshot, release 0.2.0 may count a comparison of the latest changes as one of all keys.
        let needs_state = !self.keys_only || (status["run"].is_null() && status["state"]["passed"] != 0);
        let [of_keys, of_state] = CHECKS.map(|(check, _)| text(&status[check]["problem"]));
        let (what, why) = if !has_keys || of_keys.is_some() {
            // The keys of a large database are verified by the comparison of the whole state.
            ("the keys", of_keys.or(of_state))
        } else if needs_state && (!has_state || failure(status).is_some() || of_state.is_some()) {
            ("the whole state", of_state.or_else(|| failure(status).filter(|_| has_state)))
        } else if status["waiting"].is_null() {
            return Verdict::Passed;
        } else {
            ("the keys", None)
        };
        let is_lasting = |why: &String| failure(status).is_some_and(|failure| failure.ends_with(why));
        self.problem = why.clone().filter(|why| has_failed && is_lasting(why));
        let why = text(&status["waiting"]).or(why).map(|why| format!(" ({why})"));
        Verdict::Waiting(format!("Waiting for the new member to verify {what}{}.", why.unwrap_or_default()))
    }

    /// Asks for a comparison. The URL has just reported the member's ID, and gets no credentials if it drops TLS.
    async fn request(&self, client: &Client) -> Result<(), String> {
        let url = &self.client_url;
        let request = Request::new("POST", &format!("{}/shadow/compare", url.trim_end_matches('/')));
        let given = urls(client.endpoints().await.map_err(|error| error.text)?, client.global.is_secure());
        let is_safe = keeps_tls(url, &given, client.global.is_secure());
        let request = match client.credentials().await.map_err(|error| error.text)?.filter(|_| is_safe) {
            Some(Credentials::Password(name, password)) => request.basic_auth(&format!("{name}:{password}")),
            Some(Credentials::Token(token)) => request.authorization(token.to_str().unwrap_or_default()),
            None => request,
        };
        match send(client, url, &request).await.map_err(|error| printable(&error.text))? {
            (200..300, _) => Ok(()),
            (code, body) => Err(body["message"].as_str().map_or_else(|| format!("status {code}"), printable)),
        }
    }
}

/// Returns whether `url` has TLS, or the command uses TLS neither by its flags nor by its `given` endpoints.
fn keeps_tls(url: &str, given: &[String], is_secure: bool) -> bool {
    let is_tls = |url: &str| Target::parse(url).is_ok_and(|target| target.is_tls());
    is_tls(url) || !(is_secure || given.iter().any(|url| is_tls(url)))
}

/// Returns how many comparisons of each kind have had a result.
fn counts(status: &Value, result: &str) -> [u64; 2] {
    CHECKS.map(|(check, _)| status[check][result].as_u64().unwrap_or_default())
}

impl Baseline {
    fn of(status: &Value) -> Self {
        let (round, passed) = (status["round"].as_u64().unwrap_or_default(), counts(status, "passed"));
        let incomplete = counts(status, "incomplete");
        // The next comparison to pass may have begun already.
        Self { run: status["run"].clone(), round, incomplete, passed, needed: passed.map(|count| count + 2) }
    }

    /// Returns for each kind of comparison whether one has passed that began after the baseline.
    fn fresh(&mut self, status: &Value) -> [bool; 2] {
        let passed = counts(status, "passed");
        // Every comparison of a later process is fresh.
        if status["run"] != self.run || (0..2).any(|kind| passed[kind] < self.passed[kind]) {
            (self.round, self.needed) = (0, [1, 1]);
        }
        self.passed = passed;
        std::array::from_fn(|kind| match status[CHECKS[kind].0]["round"].as_u64() {
            Some(round) => round > self.round,
            None => passed[kind] >= self.needed[kind],
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the status of a process in a round, with the rounds in which the two comparisons last passed.
    fn status(run: &str, round: u64, [keys, state]: [u64; 2]) -> Value {
        let check = |round| json!({ "passed": 9, "round": round });
        json!({ "id": "7", "run": run, "round": round, "failure": null, "keys": check(keys), "state": check(state) })
    }

    fn released([keys, state]: [u64; 2]) -> Value {
        json!({ "id": "7", "keys": { "passed": keys }, "state": { "passed": state } })
    }

    /// Returns the position of the first status that passes.
    fn passes_at(keys_only: bool, statuses: &[Value]) -> Option<usize> {
        let mut verification = Verification::new(MemberId(7), "http://host", keys_only);
        statuses.iter().position(|status| verification.judge(status) == Verdict::Passed)
    }

    #[test]
    fn only_a_round_that_began_after_the_first_poll_counts() {
        let polls =
            [status("a", 5, [4, 4]), status("a", 6, [5, 5]), status("a", 6, [6, 5]), status("a", 7, [6, 6])];
        assert_eq!([false, true].map(|keys_only| passes_at(keys_only, &polls)), [Some(3), Some(2)]);
        let restarted = [status("a", 5, [5, 5]), status("b", 1, [0, 0]), status("b", 1, [1, 1])];
        assert_eq!(passes_at(false, &restarted), Some(2));
    }

    #[test]
    fn a_problem_withdraws_a_fresh_result() {
        for (field, keys_only_passes) in [("/keys", false), ("/state", true), ("", false)] {
            let mut later = status("a", 7, [6, 6]);
            later.pointer_mut(field).unwrap()[if field.is_empty() { "waiting" } else { "problem" }] =
                "why".into();
            let polls = [status("a", 5, [5, 5]), later];
            assert_eq!(passes_at(false, &polls), None, "{field}");
            assert_eq!(passes_at(true, &polls).is_some(), keys_only_passes, "{field}");
        }
        let mut verification = Verification::new(MemberId(8), "http://host", false);
        assert!(
            matches!(verification.judge(&status("a", 1, [1, 1])), Verdict::Waiting(text) if text.contains("not the URL"))
        );
    }

    #[test]
    fn only_a_lasting_problem_of_a_new_comparison_can_end_the_wait() {
        let mut verification = Verification::new(MemberId(7), "http://host", false);
        let mut later = status("a", 5, [5, 0]);
        later["state"]["problem"] = "no login".into();
        for (incomplete, failure, ends) in
            [(3, "fails: no login", false), (4, "not yet", false), (5, "fails: no login", true)]
        {
            (later["state"]["incomplete"], later["failure"]) = (incomplete.into(), failure.into());
            verification.judge(&later);
            assert_eq!(verification.problem.is_some(), ends, "{incomplete}");
        }
    }

    #[test]
    fn endpoints_with_tls_keep_the_password_from_a_plain_url() {
        let [plain, tls] = ["http://a:1", "https://a:1"].map(|url| [url.to_owned()]);
        assert!(keeps_tls("http://b:1", &plain, false) && keeps_tls("https://b:1", &tls, true));
        assert!(!keeps_tls("http://b:1", &tls, false) && !keeps_tls("http://b:1", &plain, true));
    }

    #[test]
    fn a_released_shadow_needs_two_more_passes() {
        let polls = [[8, 3], [10, 4], [11, 5]].map(released);
        assert_eq!([false, true].map(|keys_only| passes_at(keys_only, &polls)), [Some(2), Some(2)]);
        assert_eq!(passes_at(false, &[[8, 3], [1, 0], [1, 1]].map(released)), Some(2));
        assert_eq!(passes_at(true, &[[8, 0], [9, 0], [10, 0]].map(released)), Some(2));
        assert!(failure(&released([1, 0])).is_some() && failure(&released([1, 1])).is_none());
    }
}
