//! `--switch` and `--abort`: makes the calls that `cairn_core::switch::Switch` requests, and reports the
//! outcome.
//!
//! etcd has no read-only mode, but during a CORRUPT alarm it refuses writes and still serves watches, hashes
//! and snapshots. The state machine alone decides when that alarm is raised and cleared.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use cairn_client::convert::switch_step;
use cairn_client::proto::etcdserverpb::alarm_request::AlarmAction;
use cairn_core::api::SwitchOp;
use cairn_core::switch::{Call, End, Failure, Next, RETRY_PAUSE, Reply, Switch, Unwatched};
use cairn_core::v2::CopiedNode;
use tokio::time::{sleep, timeout};

use super::retry::{AttemptResult, now, retry};
use super::target::{COMMAND_BYTES, Target};
use super::{Changes, Migration, release, watcher_ended_error};
use crate::args::Global;
use crate::concurrency::Signals;
use crate::error::{CtlError, EXIT_ERROR, EXIT_INTERRUPTED, Outcome};
use crate::output::print_line;
use crate::v2;

/// After this time without events, the hashes decide whether the watch has delivered everything.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
const INTERRUPTED: &str = "interrupted";

/// Performs the IO for the switch's state machine.
pub(super) struct Driver<'a> {
    migration: &'a Migration,
    target: Target,
    changes: Option<Changes>,
    member_urls: Vec<String>,
    ttls: BTreeMap<i64, i64>,
    /// Whether the source's users may have replaced the target's since the login.
    sent_users: bool,
}

/// Runs `--abort`.
pub(super) async fn abort(migration: &Migration, target: Target, signals: &mut Signals) -> Outcome {
    let mut switch = Switch::abort();
    match Driver::new(migration, target).run(&mut switch, signals).await {
        End::RolledBack => print_line("The target is closed, and the source takes writes"),
        end => Err(error(&switch, &end)),
    }
}

impl<'a> Driver<'a> {
    fn new(migration: &'a Migration, target: Target) -> Self {
        let (changes, member_urls, ttls) = Default::default();
        Self { migration, target, changes, member_urls, ttls, sent_users: false }
    }

    /// Reads as much as possible while the source still accepts writes.
    pub(super) async fn prepare(migration: &'a Migration, target: Target, changes: Changes) -> Outcome<Self> {
        let mut driver = Self { changes: Some(changes), ..Self::new(migration, target) };
        retry(async || migration.source.leases(&mut driver.ttls).await).await?;
        driver.member_urls = retry(async || driver.target.member_urls().await).await?;
        if v2::copy::has_users(migration.source.global()).await {
            eprintln!(
                "Warning: users and roles of the v2 API are not copied. The target serves v2 keys without authentication \
                 until you create them again"
            );
        }
        Ok(driver)
    }

    /// Runs `--switch`.
    pub(super) async fn switch(mut self, signals: &mut Signals) -> Outcome {
        let mut switch = Switch::new(RandomState::new().hash_one(0), COMMAND_BYTES);
        let end = self.run(&mut switch, signals).await;
        let End::Open(status) = end else { return Err(error(&switch, &end)) };
        self.target.await_serving(self.member_urls).await;
        print_line(&format!(
            "The target is open at revision {}. The source takes no writes, so that none are lost there",
            status.revision
        ))?;
        release::print_next_steps(&status);
        Ok(())
    }

    async fn run(&mut self, switch: &mut Switch, signals: &mut Signals) -> End {
        loop {
            let call = match switch.poll() {
                Next::Call(call) => call,
                Next::End(end) => return end,
            };
            let result = tokio::select! {
                result = self.call(call) => result,
                () = signals.any() => Err(Failure::Permanent(INTERRUPTED.to_owned())),
            };
            if matches!(result, Err(Failure::Transient(_))) {
                sleep(RETRY_PAUSE).await;
            }
            switch.handle_result(now(), result);
        }
    }

    async fn call(&mut self, call: Call) -> AttemptResult<Reply> {
        let source = &self.migration.source;
        match call {
            Call::Status => self.target.status().await.map(Reply::Status),
            Call::Apply(op) => self.apply(op).await,
            Call::Alarms => source.alarms().await.map(Reply::Alarms),
            Call::Fence(attempt) => {
                print_line(
                    "Blocking writes at the source by the alarm CORRUPT. The way back: this command with --abort \
                     instead of --switch",
                )?;
                source.alarm(AlarmAction::Activate, attempt.0).await.map(|_| Reply::Done)
            }
            Call::Unfence(attempt) => {
                source.alarm(AlarmAction::Deactivate, attempt.0).await.map(|_| Reply::Done)
            }
            Call::Revision => Ok(Reply::Revision(source.header().await?.revision)),
            Call::CatchUp(revision) => self.catch_up(revision).await.map(|()| Reply::Done),
            Call::Compare(revision) => match self.migration.compare(revision, &mut self.target).await? {
                true => Ok(Reply::Done),
                false => Err(Failure::Transient(
                    "the histories cannot be compared: the source keeps compacting".to_owned(),
                )),
            },
            Call::ReadUnwatched => self.read_unwatched().await.map(Reply::Unwatched),
        }
    }

    async fn apply(&mut self, op: SwitchOp) -> AttemptResult<Reply> {
        let may_be_open = self.sent_users;
        self.sent_users |= matches!(&op, SwitchOp::Open { auth: Some(auth), .. } if auth.enabled);
        let result = self.target.apply(switch_step(op)).await;
        if may_be_open && matches!(result, Err(Failure::Permanent(_))) {
            // If only the response to `Open` was lost, the target now accepts only the source's users.
            let login = self.migration.source.global().login.clone();
            if let Ok(target) = Target::connect(Global { login, ..self.target.global.clone() }).await
                && let Ok(status) = target.status().await
                && status.open
            {
                return Ok(Reply::Status(status));
            }
        }
        result.map(Reply::Status)
    }

    async fn catch_up(&mut self, revision: i64) -> AttemptResult<()> {
        let (migration, target) = (self.migration, &mut self.target);
        let responses = &mut self.changes.as_mut().ok_or_else(watcher_ended_error)?.responses;
        while target.revision < revision {
            if let Ok(response) = timeout(IDLE_TIMEOUT, responses.recv()).await {
                if !migration
                    .copy_responses(response.ok_or_else(watcher_ended_error)??, responses, target)
                    .await?
                {
                    return Err(Failure::Permanent(
                        "the source has compacted changes that the target lacks".to_owned(),
                    ));
                }
                continue;
            }
            // Either the watch has lost its member, or the last revisions have no changes, as after a restore.
            let target_hash = target.hash(target.revision).await?.hash;
            if migration
                .source
                .hash(revision)
                .await?
                .is_none_or(|source_hash| source_hash.hash != target_hash)
            {
                return Err(Failure::Transient("the source has not sent its last changes".to_owned()));
            }
            target.advance_to(revision, 0).await?;
        }
        Ok(print_line(&format!("The last revision of the source is {revision}"))?)
    }

    async fn read_unwatched(&mut self) -> AttemptResult<Unwatched> {
        let source = &self.migration.source;
        let leases = source.leases(&mut self.ttls).await?;
        let known = self.migration.auth.borrow().clone();
        let auth = source.auth(&known).await?;
        let v2 = self.read_v2().await?;
        print_line(&format!(
            "Copied leases: {}, users: {}, roles: {}, v2 keys and directories: {}",
            leases.len(),
            auth.as_ref().map_or(0, |auth| auth.users.len()),
            auth.as_ref().map_or(0, |auth| auth.roles.len()),
            v2.as_ref().map_or(0, |(_, nodes)| nodes.len())
        ))?;
        Ok(Unwatched { leases, v2, auth })
    }

    async fn read_v2(&self) -> AttemptResult<Option<(u64, Vec<CopiedNode>)>> {
        // A member without the v2 API reports this request to `doctor`, so it is sent only if its result matters.
        let target_serves_v2 = async || v2::copy::is_served(&self.target.global).await;
        let v2 = match v2::copy::keys(self.migration.source.global()).await {
            // The source's endpoints may serve only gRPC, and the target does not use the v2 API.
            Err(Failure::Transient(why) | Failure::Permanent(why)) if !target_serves_v2().await => {
                eprintln!(
                    "Warning: no v2 keys are copied to the target, which runs without --enable-v2: {why}"
                );
                None
            }
            result => result?,
        };
        if let Some((_, nodes)) = &v2 {
            eprintln!(
                "Warning: hidden v2 keys (names that begin with _) are not copied, nor are v2 writes from here on, which \
                 etcd accepts despite the alarm"
            );
            if !nodes.is_empty() && !target_serves_v2().await {
                eprintln!(
                    "Warning: the target stores the v2 keys, but serves them only after a restart with --enable-v2"
                );
            }
        }
        Ok(v2)
    }
}

/// Builds an error that states the cause, the state of both clusters, and the next step.
fn error(switch: &Switch, end: &End) -> CtlError {
    let state = match end {
        End::Open(_) => {
            "the target is open, so the source stays blocked. To go back and lose the target's writes, stop \
             the target, then run `etcdctl alarm disarm` at the source"
                .to_owned()
        }
        End::NotStarted => "this command has not changed the source".to_owned(),
        End::RolledBack => "the target is closed, and the source takes writes again".to_owned(),
        End::BlockedByOther => {
            "the source stays blocked by a CORRUPT alarm of another command or of a member".to_owned()
        }
        End::StillFenced(why) => {
            format!("the source may still refuse writes ({why}): run the command with --switch or --abort")
        }
        End::Unconfirmed(why) => format!(
            "cannot confirm whether the target is open ({why}), so the source stays blocked: run the command with \
             --switch or --abort"
        ),
    };
    let Some(cause) = switch.error() else { return CtlError::new(EXIT_ERROR, state) };
    CtlError::new(
        if cause == INTERRUPTED { EXIT_INTERRUPTED } else { EXIT_ERROR },
        format!("{cause}; {state}"),
    )
}
