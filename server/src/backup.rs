//! Scheduled backups: `--backup-dir`, `--backup-schedule`, `--backup-keep` and `--backup-command`.
//!
//! The leader writes backups, and a new leader continues the schedule. While etcd leads, the serving Cairn voter with the
//! lowest ID stands in. A backup is due when the
//! directory has none since the last scheduled time. A directory that all members share therefore gets each
//! backup once; with separate directories, a new leader may write an extra backup. A file counts as a backup
//! only after it has been read back and verified (see [`export`]). Files dated in the future are ignored.
//!
//! Rotation neither counts nor deletes a backup with a marker `NAME.keep`. A backup gets one if it has a higher
//! revision, authentication revision or v2 index than the cluster, or cannot be compared. `--bump-revision` hides such
//! a loss. While the directory has no backup of a restored cluster's revisions, each start therefore also marks the
//! backups that are newer than every restored change.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_client::date::{self, Precision};
use cairn_core::api::Request;
use cairn_core::node::condition::{Changeover, Limit};
use cairn_core::types::MemberId;
use cairn_datadir::snapshot::SnapshotStatus;
use cairn_datadir::{backups, data_dir, export};
use cairn_net::dispatch::handle::{Handle, MemberStatus};
use futures::future::join_all;
use serde_json::Value;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::config::BackupOptions;
use crate::driver::Peers;
use crate::driver::peer_calls::peer_report;
use crate::log::hex;
use crate::metrics::Metrics;

/// How often to check whether a backup is due.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
/// The delay before a failed backup is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How long a member leaves a backup to another stand-in before it asks again.
const STAND_IN_PAUSE: Duration = Duration::from_secs(2);
/// The timeout for another stand-in's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for `--backup-command`.
const COMMAND_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// Writes backups when they are due, for as long as the member runs.
pub(crate) struct Backups {
    options: BackupOptions,
    handle: Handle,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
}

/// A member's part in the schedule.
#[derive(Debug, PartialEq, Eq)]
enum Part {
    None,
    Leader,
    /// The member writes the backups, unless one of these voters does.
    StandIn {
        after: Vec<MemberId>,
    },
}

impl Part {
    fn of(status: &MemberStatus, runs_etcd: impl Fn(MemberId) -> bool) -> Self {
        if status.leader.is_none() || status.is_limited(Limit::Shadow) {
            Self::None
        } else if status.leader == status.member_id {
            Self::Leader
        } else if status.is_in_transition && runs_etcd(status.leader) {
            let ids = status.members.iter().map(|member| member.id);
            Self::StandIn { after: ids.filter(|id| *id < status.member_id && !runs_etcd(*id)).collect() }
        } else {
            Self::None
        }
    }
}

/// Returns whether the member with this status report can stand in.
fn stands_in(report: &Value) -> bool {
    let modes = report["modes"].as_array().into_iter().flatten();
    let is_serving_voter = modes.map(Value::as_str).any(|mode| mode == Changeover::Transition.name());
    is_serving_voter && !report["backup"].is_null() && report["leader"] != hex(MemberId::NONE).as_str()
}

impl Backups {
    /// Creates the backup directory, so that a bad path is reported at start-up.
    pub(crate) fn open(
        options: BackupOptions,
        handle: &Handle,
        peers: Arc<Peers>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, String> {
        let failed = |error| format!("cannot create --backup-dir {}: {error}", options.directory.display());
        data_dir::create_dir(&options.directory).map_err(failed)?;
        let newest = newest_name(&options.directory)?;
        metrics.backups().set_schedule(options.schedule);
        metrics.backups().set_newest(&newest);
        Ok(Self { handle: handle.clone(), options, peers, metrics })
    }

    pub(crate) async fn run(self) {
        // The name of the newest known backup. Names sort by time.
        let mut newest = String::new();
        // A backup that this run writes before its comparison would pass for the sign of an earlier comparison.
        let directory = self.options.directory.clone();
        let listed = spawn_blocking(move || backups::list(&directory).unwrap_or_default());
        let inherited = listed.await.unwrap_or_default();
        let mut has_compared = inherited.is_empty();
        loop {
            sleep(CHECK_PERIOD).await;
            has_compared = has_compared || self.compare_with_cluster(inherited.clone()).await;
            let part = Part::of(&self.handle.status().borrow(), |id| self.peers.etcd_for(id).is_some());
            let due = name_at(self.options.schedule.last_due(SystemTime::now()));
            // The upper bound matters when the clock was set back.
            if part == Part::None || (newest >= due && newest <= name_at(SystemTime::now())) {
                continue;
            }
            if let Part::StandIn { after } = &part
                && !self.may_stand_in(after).await
            {
                sleep(STAND_IN_PAUSE).await;
                continue;
            }
            // A hung directory must not block a thread of the runtime, which also passes requests on.
            let directory = self.options.directory.clone();
            let Ok(listed) = spawn_blocking(move || newest_name(&directory)).await else { return };
            let written = match listed {
                Ok(found) => {
                    newest = found;
                    self.metrics.backups().set_newest(&newest);
                    if newest >= due {
                        continue;
                    }
                    self.write(has_compared).await
                }
                Err(error) => Err(error),
            };
            match written {
                Ok(name) => {
                    self.metrics.backups().set_newest(&name);
                    newest = name;
                }
                Err(error) => {
                    self.metrics.backups().failed();
                    let directory = self.options.directory.display().to_string();
                    tracing::error!("backup-dir" = directory, error, "a scheduled backup has failed");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Protects the backups that have data which the cluster lacks. A loss involves a start, and new writes could hide it
    /// before the next backup. Returns false if the member cannot read the cluster's state yet.
    async fn compare_with_cluster(&self, found: Vec<backups::Backup>) -> bool {
        if self.handle.request(Request::MemberList { linearizable: true }, None).await.is_err() {
            return false;
        }
        let Some(view) = self.handle.request(Request::Snapshot, None).await.ok().and_then(|reply| reply.view)
        else {
            return false;
        };
        let protect = move || backups::protect_ahead_of(&view, found);
        match spawn_blocking(protect).await {
            Ok(Ok(ahead)) => warn_of_loss(&ahead),
            Ok(Err(error)) => tracing::warn!(%error, "cannot compare the backups with the cluster"),
            Err(_) => {}
        }
        true
    }

    /// Returns whether none of the voters `before` stands in, and this member has applied all acknowledged writes.
    async fn may_stand_in(&self, before: &[MemberId]) -> bool {
        let reports = before.iter().map(|id| peer_report(self.peers.transport(), *id, REPORT_TIMEOUT));
        !join_all(reports).await.iter().flatten().any(stands_in)
            && self.handle.request(Request::MemberList { linearizable: true }, None).await.is_ok()
    }

    /// Writes one backup and returns its name. Only the comparison after the start shows a loss behind a bumped revision, so
    /// no rotation may precede it.
    async fn write(&self, may_rotate: bool) -> Result<String, String> {
        let started = Instant::now();
        let name = name_at(SystemTime::now());
        let status = self.export(name.clone(), may_rotate).await?;
        self.metrics.backups().succeeded(SystemTime::now(), started.elapsed());
        let path = self.options.directory.join(&name);
        tracing::info!(
            path = path.display().to_string(),
            revision = status.revision,
            bytes = status.size,
            took = ?started.elapsed(),
            "wrote and verified a backup"
        );
        if !self.options.command.is_empty() {
            let result = self.run_command(&path).await;
            self.metrics.backups().command_finished(result.is_err());
            if let Err(error) = result {
                tracing::error!(command = self.options.command, error, "backup command failed");
            }
        }
        Ok(name)
    }

    async fn export(&self, name: String, may_rotate: bool) -> Result<SnapshotStatus, String> {
        self.handle.confirm_snapshot().await.map_err(|error| error.to_string())?;
        let reply = self.handle.request(Request::Snapshot, None).await.map_err(|error| error.to_string())?;
        let view = reply.view.ok_or("the node returned no snapshot view")?;
        let (metrics, options) = (self.metrics.clone(), self.options.clone());
        let (done, written) = oneshot::channel();
        let work = move || {
            let (started, _open) = (Instant::now(), metrics.view_opened());
            let result = export::from_view(*view, &options.directory.join(&name));
            if result.is_ok() {
                metrics.snapshot_streamed(started.elapsed());
                if may_rotate && let Err(error) = rotate(&options, &name) {
                    tracing::warn!(error, "cannot delete old backups");
                }
            }
            let _ = done.send(result);
        };
        cairn_platform::background::spawn("backup", work)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        written.await.map_err(|_| "the backup thread exited".to_owned())?.map_err(String::from)
    }

    /// Runs the operator's command with the backup's path in `CAIRN_BACKUP`.
    async fn run_command(&self, path: &Path) -> Result<(), String> {
        run_shell(Command::new("sh").arg("-c").arg(&self.options.command).env("CAIRN_BACKUP", path)).await
    }
}

/// Checks that a shell exists and can parse `--backup-command`, without running the command.
pub(crate) async fn check_command(command: &str) -> Result<(), String> {
    let parsed = run_shell(Command::new("sh").args(["-n", "-c", command])).await;
    parsed.map_err(|error| format!("cannot use --backup-command: {error}"))
}

async fn run_shell(command: &mut Command) -> Result<(), String> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let output = match timeout(COMMAND_MAX, command.output()).await {
        Ok(output) => output.map_err(|error| format!("cannot run sh: {error}"))?,
        Err(_) => return Err(format!("timed out after {COMMAND_MAX:?}")),
    };
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{}: {}", output.status, stderr.trim().lines().last().unwrap_or_default()))
}

/// Returns the name of the newest backup that is not dated in the future, or an empty string.
fn newest_name(directory: &Path) -> Result<String, String> {
    let names = backups::list(directory)?.into_iter().map(|backup| backup.name);
    let now = name_at(SystemTime::now());
    let (mut past, future): (Vec<_>, Vec<_>) = names.partition(|name| *name <= now);
    if !future.is_empty() {
        tracing::warn!(names = future.join(","), "ignoring backups that are dated in the future");
    }
    Ok(past.pop().unwrap_or_default())
}

/// Deletes the backups that the new backup `newest` replaces.
fn rotate(options: &BackupOptions, newest: &str) -> Result<(), String> {
    warn_of_loss(&backups::protect(&options.directory, newest)?);
    let deleted = backups::prune(&options.directory, newest, options.keep)?;
    if !deleted.is_empty() {
        tracing::info!(names = deleted.join(","), "deleted old backups");
    }
    Ok(())
}

fn warn_of_loss(ahead: &[String]) {
    if !ahead.is_empty() {
        tracing::warn!(
            names = ahead.join(","),
            "keeping older backups that have data which the cluster lacks"
        );
    }
}

/// Returns the file name for a backup taken at `time`.
fn name_at(time: SystemTime) -> String {
    backups::name(&date::rfc3339(time, Precision::Seconds))
}

#[cfg(test)]
mod tests {
    use cairn_core::api::Member;
    use cairn_core::node::condition::Condition;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_serving_voter_stands_in_for_a_leader_of_etcd() {
        let part = |changeover, leader| {
            let status = MemberStatus {
                member_id: MemberId(3),
                leader: MemberId(leader),
                condition: Condition { changeover, ..Condition::default() },
                is_in_transition: true,
                members: (1..=4).map(|id| Member { id: MemberId(id), ..Member::default() }).collect(),
                ..MemberStatus::default()
            };
            Part::of(&status, |id| id == MemberId(1))
        };
        let parts = [0, 1, 2, 3].map(|leader| part(Changeover::Transition, leader));
        assert_eq!(parts, [Part::None, Part::StandIn { after: vec![MemberId(2)] }, Part::None, Part::Leader]);
        for changeover in [Changeover::Shadow, Changeover::Diverged] {
            assert_eq!([1, 3].map(|leader| part(changeover, leader)), [Part::None, Part::None]);
        }

        let able = json!({ "modes": ["transition"], "backup": {}, "leader": "1" });
        assert!(stands_in(&able));
        for (field, value) in [
            ("modes", json!(["diverged"])),
            ("modes", Value::Null),
            ("backup", Value::Null),
            ("leader", json!("0")),
        ] {
            let mut report = able.clone();
            report[field] = value;
            assert!(!stands_in(&report), "{report}");
        }
    }
}
