//! Carries out the steps of a replacement, and decides how long a failing step is repeated.
//!
//! A wait for a member has no time limit. A request that keeps failing in a healthy cluster ends the command.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb::FinishConversionRequest;
use cairn_client::proto::migrationpb::migration_client::MigrationClient;
use cairn_core::api::Member;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, is_lasting};
use super::plan_file::{self, Plan, PlanFile};
use super::report::Report;
use super::step::{Replacement, Step};
use super::survey::{Program, Side, Survey, Surveyed};
use super::verdict::{Verdict, Verification};
use super::{POLL_INTERVAL, printable, refusal};
use crate::client::Client;
use crate::error::{CtlError, Outcome};

/// How long a request may keep failing. A cluster refuses changes for five seconds after a member has connected.
pub(super) const FAILURE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a member must be down before it leaves ahead of its successor, so that a restart does not cause that.
const ABSENCE_TIME_MIN: Duration = Duration::from_secs(5);
const ADVANCE_INTERVAL: Duration = Duration::from_secs(3);

/// The state of a command that changes the members.
pub(super) struct Driver<'a> {
    pub(super) cluster: Cluster<'a>,
    /// The latest survey.
    pub(super) survey: Survey,
    pub(super) report: Report,
    pub(super) file: PlanFile,
    pub(super) keys_only: bool,
    /// Whether the caller has a removed member stopped.
    pub(super) stops_members: bool,
    /// How long the new member's comparisons may keep failing. A refused login has the limit of any refusal.
    pub(super) problem_time_max: Duration,
    verification: Option<(MemberId, Verification)>,
    /// The Cairn members that have passed a comparison during the current replacement.
    verified: BTreeSet<MemberId>,
    failures: Option<Failures>,
    problem_since: Option<Instant>,
    absent_since: Option<Instant>,
    advanced: Instant,
}

/// The times of the first and the last of a series of failed requests.
#[derive(Clone, Copy)]
struct Failures {
    first: Instant,
    last: Instant,
}

impl Failures {
    /// Adds the failure of a request that may have taken `timeout`. After a long pause, such as for a hook, a new series
    /// begins.
    fn extend(series: Option<Self>, now: Instant, timeout: Duration) -> Self {
        let series = series.filter(|it| (now - it.last).saturating_sub(timeout) < FAILURE_TIME_MAX / 2);
        Self { first: series.map_or(now, |it| it.first), last: now }
    }

    fn is_too_long(self) -> bool {
        self.last - self.first > FAILURE_TIME_MAX
    }
}

impl<'a> Driver<'a> {
    /// Surveys the cluster at the command's endpoints, or else the cluster of their plan file.
    pub(super) async fn open(client: &'a Client) -> Outcome<Self> {
        let (cluster, survey) = match Cluster::open(client).await {
            Err(error) if !is_lasting(client, &error) => {
                let plan = Plan::find(client.endpoints().await?).ok_or(error)?;
                let mut cluster = Cluster::new(client, plan.cluster, plan.voters);
                let survey = cluster.survey().await?;
                (cluster, survey)
            }
            opened => opened?,
        };
        let (file, report) = (PlanFile::of(survey.cluster), Report::default());
        let (verification, failures, absent_since) = (None, None, None);
        Ok(Self {
            cluster,
            survey,
            report,
            file,
            keys_only: false,
            stops_members: false,
            problem_time_max: Duration::MAX,
            verification,
            verified: BTreeSet::new(),
            failures,
            problem_since: None,
            absent_since,
            advanced: Instant::now(),
        })
    }

    /// Excludes other commands, and takes a survey that none of them can have outdated.
    pub(super) async fn lock(&mut self) -> Outcome<Option<OwnedFd>> {
        let lock = plan_file::lock(self.survey.cluster)?;
        self.look().await?;
        Ok(lock)
    }

    /// Writes the plan file.
    pub(super) async fn record(&self, replacement: &Replacement) -> Outcome {
        let (endpoints, voters) =
            (self.cluster.client.endpoints().await?.to_vec(), self.cluster.known.clone());
        self.file.write(&Plan {
            cluster: self.survey.cluster,
            endpoints,
            voters,
            replacement: replacement.clone(),
        })
    }

    /// Takes a new survey, and waits for as long as the cluster does not respond.
    pub(super) async fn look(&mut self) -> Outcome {
        loop {
            match self.cluster.survey().await {
                Ok(survey) => {
                    self.survey = survey;
                    self.advance_log().await;
                    return Ok(());
                }
                Err(error) if is_lasting(self.cluster.client, &error) => return Err(error),
                Err(error) => {
                    self.failures = None;
                    let text = format!(
                        "Waiting: {}. No member responds; retrying without a time limit.",
                        error.text
                    );
                    self.report.waiting(&text)?;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Appends an entry that changes nothing, while a member has not joined. After a snapshot, a new member of etcd takes
    /// itself for overloaded until it applies an entry, so it would never join an idle cluster.
    async fn advance_log(&mut self) {
        if self.survey.members.iter().all(|it| !it.member.name.is_empty()) {
            self.advanced = Instant::now();
        } else if self.advanced.elapsed() > ADVANCE_INTERVAL
            && let Ok(leader) = self.cluster.leader(&self.survey).await
        {
            // A transaction without comparisons never takes its second branch.
            let delete = pb::DeleteRangeRequest { key: "cairnctl convert".into(), ..Default::default() };
            let failure =
                vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }];
            let request = pb::TxnRequest { failure, ..Default::default() };
            drop(self.cluster.client.call(KvClient::new(leader).txn(request)).await);
            self.advanced = Instant::now();
        }
    }

    /// Says what the command waits for, and takes a new survey after a pause.
    pub(super) async fn wait(&mut self, text: &str) -> Outcome {
        self.report.waiting(text)?;
        sleep(POLL_INTERVAL).await;
        self.look().await
    }

    /// Waits after a failed request, or returns its error if that lasts.
    pub(super) async fn retry_after(&mut self, error: CtlError) -> Outcome {
        let timeout = self.cluster.client.global.command_timeout;
        let failures = Failures::extend(self.failures, Instant::now(), timeout);
        self.failures = Some(failures);
        if is_lasting(self.cluster.client, &error) {
            return Err(error);
        } else if failures.is_too_long() {
            let text = format!(
                "{} (for {FAILURE_TIME_MAX:?}); remove the cause, and repeat the command",
                error.text
            );
            return Err(CtlError { text: printable(&text), ..error });
        }
        self.wait(&format!("Waiting: {}. Retrying for up to {FAILURE_TIME_MAX:?}.", error.text)).await
    }

    /// Attempts a step other than `Done`, and takes a new survey.
    pub(super) async fn perform(&mut self, replacement: &Replacement, step: Step) -> Outcome {
        let absent = self.survey.find(replacement.old).filter(|old| old.is_absent()).map(ToString::to_string);
        self.absent_since = absent.is_some().then(|| self.absent_since.unwrap_or_else(Instant::now));
        let may_return = self.absent_since.is_some_and(|since| since.elapsed() < ABSENCE_TIME_MIN)
            && !replacement.is_in_place
            && replacement.new_member(&self.survey).is_none();
        let objection = match step {
            Step::Remove | Step::MoveLeader(_) => self.verify_voters(replacement.old).await,
            _ => None,
        };
        let attempt = match step {
            _ if let Some(objection) = objection => objection,
            Step::Refuse(why) => return Err(refusal(printable(&why))),
            Step::Done(_) => return Ok(()),
            Step::Wait(why) => Ok(Attempt::Waiting(format!("Waiting: {why}"))),
            Step::AwaitService(why) => {
                Ok(Attempt::Waiting(format!("Waiting for the new member to serve clients. For now, {why}")))
            }
            Step::Start(id) => {
                self.check_not_stopped(replacement, id).await?;
                self.report.line(&settings(replacement, &self.survey, id))?;
                sleep(POLL_INTERVAL).await;
                return self.look().await;
            }
            Step::Remove if may_return => Ok(Attempt::Waiting(format!(
                "Waiting: {}. It leaves first, unless it returns within {ABSENCE_TIME_MIN:?}.",
                absent.unwrap_or_default()
            ))),
            Step::Remove => self.remove(replacement.old).await,
            Step::Discard(id) => self.remove(id).await,
            Step::Add => self.add(replacement).await,
            Step::Promote(id) => self.promote(replacement, id).await,
            Step::MoveLeader(id) => self.move_leader(id).await,
        };
        match attempt {
            Err(error) => self.retry_after(error).await,
            Ok(Attempt::Refused(why)) => Err(refusal(why)),
            Ok(Attempt::Waiting(text)) => {
                self.failures = None;
                self.wait(&text).await
            }
            Ok(Attempt::Changed(text)) => {
                self.failures = None;
                self.report.line(&text)?;
                self.look().await
            }
            // The leadership may return while the removal fails, so a move does not count as progress.
            Ok(Attempt::Moved(id)) => {
                self.report.line(&format!("Moved the leadership to member {id:x}."))?;
                self.look().await
            }
        }
    }

    /// Fails if the learner `id` is a shadow that has stopped, which can happen before it publishes its name.
    pub(super) async fn check_not_stopped(&self, replacement: &Replacement, id: MemberId) -> Outcome {
        let found = self.cluster.shadow_status(id, std::slice::from_ref(&replacement.client_url)).await;
        match found.as_ref().and_then(|(_, status)| status["stopped"].as_str()) {
            Some(reason) => Err(refusal(format!(
                "the new member has stopped: {}. Read its log, and remove it",
                printable(reason)
            ))),
            None => Ok(()),
        }
    }

    /// Ends the conversion.
    pub(super) async fn finish(&self) -> Outcome {
        let mut migration = MigrationClient::new(self.cluster.leader(&self.survey).await?);
        self.cluster.client.call(migration.finish_conversion(FinishConversionRequest {})).await.map(drop)
    }

    /// Waits until each member that responds has recorded the finish, so that the limits of a conversion are over. The
    /// finish is committed, so a member that is down or late causes only a warning.
    pub(super) async fn await_finish(&mut self) -> Outcome {
        let deadline = Instant::now() + FAILURE_TIME_MAX;
        loop {
            if let Ok(survey) = self.cluster.survey().await {
                self.survey = survey;
            }
            let mut late = Vec::new();
            for Surveyed { member, program } in &self.survey.members {
                // A member shows this status until its disk has the record.
                let shown = async || self.cluster.shadow_status(member.id, &member.client_urls).await;
                match program {
                    Program::Cairn { in_transition: false }
                        if shown().await.is_none_or(|(_, status)| !status["keys"].is_object()) => {}
                    Program::Cairn { .. } => late.push(member.id),
                    _ => {}
                }
            }
            if late.is_empty() || Instant::now() >= deadline {
                for it in self.survey.voters().filter(|it| it.is_absent() || late.contains(&it.member.id)) {
                    eprintln!(
                        "Warning: member {:x} has not confirmed the finish, and records it once it has caught up.",
                        it.member.id
                    );
                }
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn add(&self, replacement: &Replacement) -> Outcome<Attempt> {
        let mut cluster = ClusterClient::new(self.cluster.leader(&self.survey).await?);
        let request = pb::MemberAddRequest { peer_ur_ls: replacement.peer_urls.clone(), is_learner: true };
        let added = self.cluster.client.call(cluster.member_add(request)).await?;
        Ok(Attempt::Changed(format!("Added the learner {:x}.", added.member.unwrap_or_default().id)))
    }

    async fn promote(&mut self, replacement: &Replacement, id: MemberId) -> Outcome<Attempt> {
        let (client, mut note) = (self.cluster.client, "");
        if self.survey.find(id).and_then(Surveyed::side) == Some(Side::Cairn) {
            self.verification.take_if(|(learner, _)| *learner != id);
            let new = || (id, Verification::new(id, &replacement.client_url, self.keys_only));
            // A step promotes a shadow without etcd only if all voters respond, so that none of them can be etcd.
            let has_etcd = self.survey.has_etcd();
            let url = std::slice::from_ref(&replacement.client_url);
            let (_, verification) = self.verification.get_or_insert_with(new);
            let verdict = verification.poll(client).await;
            let problem = verification.problem.clone().filter(|_| has_etcd);
            if let Some(why) = self.endure(problem) {
                return Ok(Attempt::Refused(why));
            }
            match verdict {
                Err(error) => {
                    return Ok(Attempt::Waiting(format!(
                        "Waiting: {}. The new member does not respond; retrying.",
                        error.text
                    )));
                }
                Ok(Verdict::Refused(why)) => return Ok(Attempt::Refused(why)),
                Ok(Verdict::Passed) => drop(self.verified.insert(id)),
                Ok(Verdict::Waiting(_)) if self.cluster.shadow_status(id, url).await.is_none() => {
                    return Err(refusal(format!("{} is not the URL of member {id:x}", url[0])));
                }
                Ok(Verdict::Waiting(text)) if has_etcd => return Ok(Attempt::Waiting(text)),
                Ok(Verdict::Waiting(_)) => note = ", without a comparison, because no member of etcd is left",
            }
            self.cluster.check_convertible(&self.survey).await?;
        }
        let mut cluster = ClusterClient::new(self.cluster.leader(&self.survey).await?);
        match client.call(cluster.member_promote(pb::MemberPromoteRequest { id: id.0 })).await {
            Err(error) if error.cause() == Some(Error::LearnerNotReady) => Ok(Attempt::Waiting(format!(
                "Waiting: {}. The new member must run and catch up.",
                error.text
            ))),
            promoted => promoted.map(|_| Attempt::Changed(format!("Promoted member {id:x}{note}."))),
        }
    }

    /// Returns an error message once the new member's comparisons have had a problem for too long.
    fn endure(&mut self, problem: Option<String>) -> Option<String> {
        self.problem_since = problem.is_some().then(|| self.problem_since.unwrap_or_else(Instant::now));
        let (problem, since) = problem.zip(self.problem_since)?;
        let limit =
            if problem.contains("--shadow-login-file") { FAILURE_TIME_MAX } else { self.problem_time_max };
        (since.elapsed() > limit).then(|| {
            format!(
                "the new member cannot be verified: {problem} (for {limit:?}); remove the cause, and repeat the command"
            )
        })
    }

    /// Has each Cairn voter verified before the last member of etcd leaves, because nothing can be compared afterwards.
    async fn verify_voters(&mut self, old: MemberId) -> Option<Outcome<Attempt>> {
        let etcds = self.survey.voters().filter(|it| matches!(it.program, Program::Etcd { .. }));
        if !etcds.map(|it| it.member.id).eq([old]) {
            return None;
        }
        let cairns = self.survey.voters().filter(|it| matches!(it.program, Program::Cairn { .. }));
        let Member { id, client_urls, .. } =
            cairns.map(|it| &it.member).find(|it| !self.verified.contains(&it.id))?.clone();
        if self.verification.as_ref().is_none_or(|(member, _)| *member != id) {
            let mut found = self.cluster.shadow_status(id, &client_urls).await;
            if found.is_none() {
                // Releases before 0.4.0 do not show their status on a port for gRPC.
                found = self.cluster.find_shadow(id).await.unwrap_or_default();
            }
            let Some((url, status)) = found else {
                return Some(Err(refusal(format!(
                    "member {id:x} does not serve /shadow at its client URLs; add its URL for HTTP to --endpoints"
                ))));
            };
            // The member may have been promoted with --keys-only.
            let keys_only = self.keys_only || status["state"]["passed"] == 0;
            self.verification = Some((id, Verification::new(id, &url, keys_only)));
        }
        let (_, verification) = self.verification.as_mut()?;
        let (verdict, problem) = (verification.poll(self.cluster.client).await, verification.problem.clone());
        let named = |text: String| text.replace("the new member", &format!("member {id:x}"));
        Some(Ok(match (self.endure(problem), verdict) {
            (Some(why), _) | (_, Ok(Verdict::Refused(why))) => Attempt::Refused(named(why)),
            (_, Ok(Verdict::Waiting(text))) => Attempt::Waiting(named(text)),
            (_, Err(error)) => Attempt::Waiting(format!("Waiting: {}. Retrying.", error.text)),
            (_, Ok(Verdict::Passed)) => {
                self.verified.insert(id);
                Attempt::Changed(format!(
                    "Verified member {id:x} again, because the last member of etcd leaves."
                ))
            }
        }))
    }

    async fn move_leader(&self, id: MemberId) -> Outcome<Attempt> {
        let mut maintenance = MaintenanceClient::new(self.cluster.leader(&self.survey).await?);
        self.cluster.client.call(maintenance.move_leader(pb::MoveLeaderRequest { target_id: id.0 })).await?;
        Ok(Attempt::Moved(id))
    }

    async fn remove(&mut self, id: MemberId) -> Outcome<Attempt> {
        let mut cluster = ClusterClient::new(self.cluster.leader(&self.survey).await?);
        self.cluster.client.call(cluster.member_remove(pb::MemberRemoveRequest { id: id.0 })).await?;
        self.verified.clear();
        self.verification = None;
        let advice = if self.stops_members {
            ""
        } else {
            " Keep it from restarting, and move its data directory away."
        };
        Ok(Attempt::Changed(format!("Removed member {id:x}.{advice}")))
    }
}

/// The result of a step that has not failed.
enum Attempt {
    Changed(String),
    Moved(MemberId),
    Waiting(String),
    Refused(String),
}

/// Returns the instructions for starting the learner `id`, with the variables that `member add` prints.
fn settings(replacement: &Replacement, survey: &Survey, id: MemberId) -> String {
    format!(
        "Start the new member with an empty data directory and these settings:\nETCD_NAME={:?}\n\
         ETCD_INITIAL_CLUSTER={:?}\nETCD_INITIAL_ADVERTISE_PEER_URLS={:?}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n\
         Waiting for the new member to join. If it has exited, read its log and start it again.",
        replacement.name,
        replacement.initial_cluster(survey, id),
        replacement.peer_urls.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first of the failures, in seconds, that ends a command with the given timeout.
    fn ends_at(timeout: u64, seconds: &[u64]) -> Option<u64> {
        let (start, timeout, mut series) = (Instant::now(), Duration::from_secs(timeout), None);
        seconds.iter().copied().find(|second| {
            series = Some(Failures::extend(series, start + Duration::from_secs(*second), timeout));
            series.is_some_and(Failures::is_too_long)
        })
    }

    #[test]
    fn a_lasting_refusal_ends_a_command_even_if_each_request_is_slow() {
        assert_eq!(ends_at(5, &Vec::from_iter(0..99)), Some(31));
        assert_eq!(ends_at(5, &[0, 10, 60, 70, 80, 91]), Some(91));
        assert_eq!(ends_at(20, &[0, 21, 42, 63]), Some(42));
    }
}
