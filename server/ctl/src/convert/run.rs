//! `convert run`: replaces every member on its own host, through the operator's command or with prompts.
//!
//! Invariant: a host's member is stopped, and its data moved away, only while the cluster has no member with its peer
//! URLs. A repeated run therefore never takes the data of a member that has joined.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::etcd_release::check_release;
use cairn_core::types::MemberId;
use clap::Args;
use pb::auth_client::AuthClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::time::Instant;

use super::driver::{Driver, FAILURE_TIME_MAX};
use super::hook::Hook;
use super::status::{Protocol, probe};
use super::step::{Choice, Replacement, Step, choose, host};
use super::survey::{Program, Side, Surveyed, numbers};
use super::{printable, refusal};
use crate::client::Client;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};

/// The most data of etcd for which a shadow compares hashes. The shadow's limit is 32 MiB of its own database, which can
/// be a quarter larger.
const HASHED_BYTES_MAX: i64 = 25 << 20;

/// The flags of `convert run`.
#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The program that all members run afterwards: cairn or etcd
    #[arg(long, value_name = "PROGRAM", default_value = "cairn")]
    to: Side,
    /// A shell command that checks, stops or starts a member, as the CONVERT_* variables say; without it, you are prompted
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// How long that command may run, and how long a new member may stay silent or fail its comparisons
    #[arg(long, default_value = "5m", value_parser = crate::parse::duration)]
    exec_timeout: Duration,
    /// Finish the conversion without asking; etcd cannot join afterwards
    #[arg(long)]
    finish: bool,
    /// Promote a Cairn member once its keys are verified, without a comparison of the whole state
    #[arg(long)]
    keys_only: bool,
    /// The number of voters that the cluster is meant to have; an even number needs this confirmation
    #[arg(long)]
    voters: Option<usize>,
}

/// A run in progress.
struct Conversion<'a> {
    driver: Driver<'a>,
    side: Side,
    hook: Option<Hook>,
    size: Option<usize>,
    /// Whether this process has checked all hosts.
    has_checked: bool,
    /// The warnings of the hook that have been shown.
    warnings: BTreeSet<String>,
}

/// What this process knows of a learner that the hook is responsible for.
struct Launch {
    id: MemberId,
    has_started: bool,
    last_sign: Instant,
}

impl Run {
    pub(super) async fn run(self, client: &Client) -> Outcome {
        if self.finish && self.to == Side::Etcd {
            return Err(CtlError::args(
                "--finish ends a conversion to Cairn, and does not go with --to etcd",
            ));
        }
        let mut driver = Driver::open(client).await?;
        (driver.keys_only, driver.problem_time_max) = (self.keys_only, self.exec_timeout);
        let _lock = driver.lock().await?;
        let (side, log) = (self.to, driver.file.path.with_extension("log"));
        let hook = self.exec.map(|command| Hook {
            command,
            timeout: self.exec_timeout,
            log,
            side,
            has_auth: false,
            is_keys_only: false,
        });
        let mut conversion = Conversion {
            driver,
            side,
            hook,
            size: self.voters,
            has_checked: false,
            warnings: BTreeSet::new(),
        };
        conversion.convert().await?;
        conversion.finish(self.finish).await
    }
}

impl Conversion<'_> {
    async fn convert(&mut self) -> Outcome {
        self.driver.report.line(&self.driver.survey.table())?;
        self.prepare_hook().await?;
        // The removal of a member that is still listed may be under way, so its replacement goes on.
        let survey = &self.driver.survey;
        let mut next =
            self.driver.file.read()?.filter(|it| it.is_open(survey) || it.is_due(survey, self.side));
        let mut patience = Some(Instant::now() + FAILURE_TIME_MAX);
        loop {
            if let Some(replacement) = next.take() {
                (self.size, patience) = (Some(replacement.voters), None);
                self.replace(replacement).await?;
            }
            self.count();
            match choose(&self.driver.survey, self.side, self.size) {
                Choice::Done => {
                    self.driver.file.delete();
                    return Ok(());
                }
                Choice::Replace(replacement) => next = Some(self.locate(replacement).await?),
                Choice::Wait(why) if patience.is_none_or(|end| Instant::now() < end) => {
                    self.driver.wait(&format!("Waiting for a healthy cluster: {why}")).await?;
                }
                Choice::Wait(why) | Choice::Refuse(why) => return Err(refusal(why)),
            }
        }
    }

    fn count(&mut self) {
        let survey = &self.driver.survey;
        let done = survey.voters().filter(|it| it.side() == Some(self.side)).count();
        let total = self.size.unwrap_or(survey.voters().count());
        self.driver.report.count(done.min(total), total);
    }

    /// Waits for the command of a killed run, which could otherwise stop a member that this run has started.
    async fn prepare_hook(&mut self) -> Outcome {
        let Some(hook) = &mut self.hook else { return Ok(()) };
        let started = Instant::now();
        while hook.is_busy()? {
            let text =
                format!("the command of an earlier run, whose process group is in {}", hook.log.display());
            if started.elapsed() > hook.timeout {
                return Err(refusal(format!("{text}, does not end; end it, and repeat \"convert run\"")));
            }
            self.driver.wait(&format!("Waiting for {text}.")).await?;
        }
        loop {
            let Driver { cluster, survey, keys_only, .. } = &self.driver;
            let described = async {
                hook.has_auth = cluster.has_auth(survey).await?;
                if *keys_only {
                    let mut maintenance = MaintenanceClient::new(cluster.leader(survey).await?);
                    let status = cluster.client.call(maintenance.status(pb::StatusRequest {})).await?;
                    hook.is_keys_only = status.db_size_in_use <= HASHED_BYTES_MAX;
                }
                Outcome::Ok(())
            };
            match described.await {
                Ok(()) => return Ok(()),
                Err(error) => self.driver.retry_after(error).await?,
            }
        }
    }

    /// Fills in the client URL of a shadow.
    async fn locate(&self, mut replacement: Replacement) -> Outcome<Replacement> {
        if let Some(shadow) = replacement.new_member(&self.driver.survey)
            && replacement.client_url.is_empty()
        {
            let missing = || {
                refusal(format!("{shadow} that responds at no endpoint; add its client URL to --endpoints"))
            };
            replacement.client_url =
                self.driver.cluster.find_shadow(shadow.member.id).await?.ok_or_else(missing)?.0;
        }
        Ok(replacement)
    }

    async fn replace(&mut self, mut replacement: Replacement) -> Outcome {
        let (name, side) = (printable(&replacement.name), self.side);
        if replacement.is_in_place && replacement.voters == 1 {
            return Err(refusal(format!(
                "a single member cannot be replaced in place. Add a learner of {side} on another host or other ports, start \
                 it, and repeat this command with both in --endpoints; or use \"convert replace\""
            )));
        }
        self.check(&replacement).await?;
        self.driver.record(&replacement).await?;
        self.driver.stops_members = replacement.is_in_place;
        self.driver.report.line(&match self.driver.survey.find(replacement.old) {
            Some(old) => format!("Next: {old}, and is replaced by {name} with {side}."),
            None => format!("Next: completing the new member {name} with {side}."),
        })?;
        let (mut launch, mut has_vacated, mut has_prompted) = (None, false, false);
        loop {
            self.count();
            let step = replacement.next_towards(&self.driver.survey, side);
            match step {
                Step::Done(new) => return self.driver.report.line(&format!("Done: {new}.")),
                Step::Discard(_) if has_vacated => {
                    return Err(refusal(format!(
                        "{name} was started with another program than {side}; correct that, and repeat \"convert run\""
                    )));
                }
                Step::Add if replacement.is_in_place && !has_vacated => {
                    // Until the host is known to be vacant, a learner that appears there must not be started.
                    replacement.vacated_for = None;
                    self.driver.record(&replacement).await?;
                    self.vacate(&replacement).await?;
                    (replacement.vacated_for, has_vacated) = (Some(side), true);
                    self.driver.record(&replacement).await?;
                    self.driver.look().await?;
                }
                Step::Start(id) | Step::Promote(id) if replacement.is_in_place && self.hook.is_some() => {
                    launch.take_if(|launch: &mut Launch| launch.id != id);
                    let launch =
                        launch.get_or_insert(Launch { id, has_started: false, last_sign: Instant::now() });
                    match self.keep_running(&replacement, launch).await? {
                        Some(silence) => {
                            self.driver.wait(&format!("Waiting for {name} to respond: {silence}")).await?
                        }
                        None if step == Step::Start(id) => {
                            self.driver.check_not_stopped(&replacement, id).await?;
                            self.driver
                                .wait(&format!("Waiting for {name} to join and receive the data."))
                                .await?;
                        }
                        None => self.driver.perform(&replacement, step).await?,
                    }
                }
                step => {
                    if matches!(step, Step::Start(_)) && !std::mem::replace(&mut has_prompted, true) {
                        self.driver.report.line(&format!("The new member {name} must run {side}."))?;
                    }
                    if let (Step::AwaitService(_), Some(launch)) = (&step, &mut launch) {
                        self.keep_running(&replacement, launch).await?;
                    }
                    self.driver.perform(&replacement, step).await?;
                }
            }
        }
    }

    /// Checks all that can be checked before a voter leaves. An open replacement must not be delayed by other hosts.
    async fn check(&mut self, replacement: &Replacement) -> Outcome {
        let has_terminal = std::io::stdin().is_terminal();
        if self.hook.is_none() && !has_terminal && (replacement.is_in_place || replacement.voters > 1) {
            return Err(CtlError::args("without a terminal for the prompts, convert run needs --exec"));
        }
        if replacement.is_open(&self.driver.survey) {
            if replacement.is_in_place {
                self.check_host(replacement).await?;
            }
            return Ok(());
        }
        while let Err(error) = self.check_cluster().await {
            let is_refusal = error.status.is_none() && error.code != EXIT_BAD_CONNECTION;
            if is_refusal && self.driver.survey.check_voters(None).is_ok() {
                return Err(error);
            }
            self.driver.retry_after(error).await?;
        }
        let has_checked = std::mem::replace(&mut self.has_checked, true);
        if self.hook.is_none() {
            let question = match self.side {
                _ if has_checked => return Ok(()),
                Side::Cairn => {
                    "Has \"cairn --dry-run-successor=full\" passed on every host, with the flags and the user of the new member?"
                }
                Side::Etcd => "Is etcd ready on every host, with that member's flags?",
            };
            return self.confirm(&format!("Each member is removed before its successor starts. {question}"));
        }
        // A host may have changed since the first check, so each one is checked again right before its member leaves.
        let voters = self.driver.survey.voters().filter(|it| it.side() != Some(self.side));
        let voters = voters.filter(|it| !has_checked || it.member.id == replacement.old);
        for Surveyed { member, .. } in voters.cloned().collect::<Vec<_>>() {
            let client_url = member.client_urls.first().cloned().unwrap_or_default();
            self.check_host(&Replacement {
                old: member.id,
                name: member.name,
                peer_urls: member.peer_urls,
                client_url,
                ..Replacement::default()
            })
            .await?;
        }
        self.driver.look().await
    }

    async fn check_cluster(&self) -> Outcome {
        let Driver { cluster, survey, .. } = &self.driver;
        // Only root may list the users, as only root may change the members.
        let mut auth = AuthClient::new(cluster.leader(survey).await?);
        cluster.client.call(auth.user_list(pb::AuthUserListRequest {})).await?;
        // The new member is watched at the same URL.
        for url in survey.voters().filter_map(|it| it.member.client_urls.first()) {
            probe(cluster.client, url).await?;
        }
        if self.side == Side::Cairn { cluster.check_convertible(survey).await } else { Ok(()) }
    }

    /// Has the hook print the version of the program that it would start. That also exposes a hook which ignores its action,
    /// before it has touched a second host. While the old member is listed, the hook can also rehearse the start.
    async fn check_host(&mut self, member: &Replacement) -> Outcome {
        let Some(hook) = &self.hook else { return Ok(()) };
        let (name, side) = (printable(&member.name), self.side);
        self.driver.report.waiting(&format!("Checking the host of {name}."))?;
        let survey = &self.driver.survey;
        let members = survey.find(member.old).map(|_| member.initial_cluster(survey, member.old));
        let output = hook.run("check", member, &members.unwrap_or_default()).await?;
        // A check that passes can still tell the operator something, in lines with this prefix.
        for warning in output.lines().filter_map(|line| line.strip_prefix("warning: ")) {
            if self.warnings.insert(warning.to_owned()) {
                self.driver.report.line(&format!("Warning for {name}: {}", printable(warning)))?;
            }
        }
        let version = |label: &str| output.lines().find_map(|line| line.strip_prefix(label)).map(str::trim);
        let releases = self.etcd_releases().await;
        let is_other = |version| {
            !releases.is_empty() && releases.iter().all(|it| it.get(..2) != numbers(version).get(..2))
        };
        let problem = match (side, version("Cairn Version:"), version("etcd Version:")) {
            (Side::Cairn, Some(version), _) if matches!(numbers(version)[..], [0, 0..4, ..]) => {
                match probe(self.driver.cluster.client, &member.client_url).await {
                    Ok(Protocol::OnlyGrpc) => {
                        format!("it would start Cairn {version}, but a separate HTTP port needs 0.4.0")
                    }
                    _ => return Ok(()),
                }
            }
            (Side::Cairn, Some(_), _) => return Ok(()),
            (_, None, None) => {
                format!("it must print the output of \"{} --version\" on that host", side.binary())
            }
            (Side::Etcd, None, Some(version)) if is_other(version) => {
                format!("it would start etcd {version}, but the cluster has run 3.{}", releases[0][1])
            }
            (Side::Etcd, None, Some(version)) => match check_release(version, hook.has_auth) {
                Ok(()) => return Ok(()),
                Err(why) => format!("it would start etcd {version}, {why}"),
            },
            _ => format!("it would start another program than {side}"),
        };
        Err(refusal(printable(&format!("the command of --exec failed to check {name}: {problem}"))))
    }

    /// Returns the releases of etcd that the voters run, or have last followed.
    async fn etcd_releases(&self) -> Vec<Vec<u64>> {
        let mut releases = Vec::new();
        for Surveyed { member, program } in self.driver.survey.voters() {
            releases.push(match program {
                Program::Etcd { version, .. } => numbers(version),
                _ => {
                    let (_, status) = self
                        .driver
                        .cluster
                        .shadow_status(member.id, &member.client_urls)
                        .await
                        .unwrap_or_default();
                    numbers(status["etcdVersion"].as_str().unwrap_or_default())
                }
            });
        }
        releases.into_iter().filter(|release| release.get(1).is_some_and(|minor| *minor >= 4)).collect()
    }

    /// Has the host's member stopped, and its data moved away.
    async fn vacate(&mut self, member: &Replacement) -> Outcome {
        let (name, host) = (printable(&member.name), printable(host(&member.peer_urls)));
        let Some(hook) = &self.hook else {
            return self.confirm(&format!(
                "On {host}, stop {name}, keep it from restarting, and move its data directory away. Is that done?"
            ));
        };
        self.driver.report.waiting(&format!("Stopping {name} on {host}."))?;
        hook.run("stop", member, "").await?;
        // A server that still responds would be taken for the new member.
        let stopped = Instant::now();
        while probe(self.driver.cluster.client, &member.client_url).await.is_ok() {
            let text = format!(
                "{} still responds after the command of --exec has stopped {name}",
                member.client_url
            );
            if stopped.elapsed() > FAILURE_TIME_MAX {
                return Err(refusal(printable(&text)));
            }
            self.driver.wait(&format!("Waiting: {text}.")).await?;
        }
        Ok(())
    }

    /// Has a learner started unless it responds, at most once. Returns the error if it does not respond.
    async fn keep_running(&mut self, member: &Replacement, launch: &mut Launch) -> Outcome<Option<String>> {
        let Some(hook) = &self.hook else { return Ok(None) };
        let Err(error) = probe(self.driver.cluster.client, &member.client_url).await else {
            (launch.has_started, launch.last_sign) = (true, Instant::now());
            return Ok(None);
        };
        let name = printable(&member.name);
        if !launch.has_started {
            self.driver.report.line(&format!("Starting {} for {name}.", self.side))?;
            hook.run("start", member, &member.initial_cluster(&self.driver.survey, launch.id)).await?;
            (launch.has_started, launch.last_sign) = (true, Instant::now());
        } else if launch.last_sign.elapsed() > hook.timeout {
            return Err(refusal(printable(&format!(
                "the new member {name} has not responded for {:?}: {}. Read its log, and repeat \"convert run\"",
                hook.timeout, error.text
            ))));
        }
        Ok(Some(error.text))
    }

    fn confirm(&mut self, question: &str) -> Outcome {
        let is_confirmed = self.driver.report.confirm(question)?;
        if is_confirmed {
            Ok(())
        } else {
            Err(refusal("stopped at your request; repeat \"convert run\" to continue"))
        }
    }

    async fn finish(mut self, is_confirmed: bool) -> Outcome {
        let driver = &mut self.driver;
        if !driver.survey.is_converted() {
            if self.side == Side::Etcd {
                let rest =
                    driver.survey.learners().map(|it| format!("\nNote: {it}; \"member remove\" removes it."));
                let text = format!("All members run etcd.{}", rest.collect::<String>());
                return driver.report.line(&text);
            }
            driver.survey.check_finish(self.size).map_err(refusal)?;
            driver.report.line("All members run Cairn.")?;
            let question = "Finish the conversion? etcd cannot join afterwards.";
            if !(is_confirmed || std::io::stdin().is_terminal() && driver.report.confirm(question)?) {
                return driver.report.line(
                    "The conversion is not finished, so the way back stays open. To finish it, repeat this command with \
                     --finish, or run \"convert finish\".",
                );
            }
            // The answer may have taken long.
            driver.look().await?;
        }
        while !driver.survey.is_converted() {
            let checked = driver.survey.check_finish(self.size).map_err(refusal);
            match async {
                checked?;
                driver.finish().await
            }
            .await
            {
                Ok(()) => break,
                Err(error) => driver.retry_after(error).await?,
            }
        }
        driver.await_finish().await?;
        driver.report.line("The conversion is finished.")
    }
}
