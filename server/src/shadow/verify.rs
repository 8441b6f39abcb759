//! Schedules the comparisons with etcd's members, and decides whether the shadow must stop.
//!
//! Each *round* compares the keys. A snapshot reads etcd's whole database, so its interval grows with the size.
//!
//! Invariant: the shadow stops only if it differs from a majority of etcd's voters, no member agrees with it, and the
//! difference appears again after a pause.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_core::api::Member;
use cairn_core::cluster::quorum;
use cairn_core::node::Status;
use cairn_core::state::parse_version;
use cairn_datadir::shadow::Report;
use cairn_rafthttp::peer;
use tokio::time::sleep;

use super::access::try_urls;
use super::compare::{Kind, Verdict, Verifier};
use super::findings::Findings;
use super::journal::Journal;
use super::outdated;
use crate::config::read_login;
use crate::metrics::{Problem, Verified};

/// The longest delay before a failed attempt is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A member of etcd applies no writes while it computes a hash, which takes about 4 ms per megabyte. The larger limit
/// holds while the shadow gets no snapshots.
const HASHED_BYTES_MAX: u64 = 32 << 20;
const HASHED_BESIDE_SNAPSHOTS_BYTES_MAX: u64 = 4 << 20;
/// Each multiple of this size adds an interval between two snapshots, and a second to the time that one may take.
const INTERVAL_BYTES: u64 = 8 << 20;
/// A result is overdue after this many of its intervals, plus this time, plus the time for a snapshot.
const OVERDUE_INTERVALS: u32 = 3;
const OVERDUE_MARGIN: Duration = Duration::from_secs(60);

/// What the comparisons of one round share.
struct Round<'a> {
    journal: &'a Journal,
    /// The number of etcd's voters.
    voters: usize,
    /// The voters that respond.
    members: Vec<Member>,
    /// Whether a hash would delay etcd's clients.
    is_large: bool,
}

impl Verifier {
    /// Runs until the shadow has to stop.
    pub(super) async fn run(&self, journal: &Journal, mut findings: Findings) -> Report {
        if let Some(Err(error)) = self.config.shadow_login_file.as_deref().map(read_login) {
            tracing::warn!(error, "the shadow cannot log in to etcd until the file is corrected");
        }
        let (interval, metrics) = (self.config.shadow_check_interval, self.metrics.shadow());
        let mut turn = 0;
        // The end of the last attempt at a snapshot, and whether it has passed.
        let (mut last_snapshot, mut has_passed) = (None::<Instant>, false);
        loop {
            // The status is published a little later than the state that it describes.
            let is_listed =
                |status: &Status| status.members.iter().any(|member| member.id == status.member_id);
            let unlisted = (!is_listed(&self.status.borrow()))
                .then(|| "the shadow has not caught up with the leader".to_owned());
            let behind = self.catch_up().await.err().or(unlisted);
            let voters = self.voters(turn);
            let is_alone = behind.is_none() && voters.is_empty();
            let waiting = behind.or_else(|| {
                is_alone.then(|| "no voter runs etcd, so there is nothing to compare".to_owned())
            });
            metrics.update(|status| (status.waiting, status.is_alone) = (waiting.clone(), is_alone));
            if is_alone {
                metrics.update(|status| (status.keys.problem, status.state.problem) = (None, None));
            }
            if waiting.is_some() {
                sleep(RETRY_DELAY.min(interval)).await;
                continue;
            }
            let members = match self.check_members(&voters).await {
                Ok(members) => members,
                Err(reason) => return Report::new(reason),
            };
            turn += 1;
            findings.retain(&voters);
            let hashed_max = if has_passed { HASHED_BESIDE_SNAPSHOTS_BYTES_MAX } else { HASHED_BYTES_MAX };
            let is_large = self.status.borrow().db_size_in_use > hashed_max;
            let round = Round { journal, voters: voters.len(), members, is_large };
            if let Err(report) = self.check(self.keys_comparison(&round), &round, &mut findings).await {
                return report;
            }
            has_passed &= findings.dissent().is_none();
            if last_snapshot.is_none_or(|last| last.elapsed() >= self.snapshot_delay(has_passed)) {
                has_passed = match self.check(Kind::Snapshot, &round, &mut findings).await {
                    Ok(has_passed) => has_passed,
                    Err(report) => return report,
                };
                last_snapshot = Some(Instant::now());
                if has_passed {
                    outdated::delete(&self.dir).await;
                }
            }
            sleep(interval).await;
        }
    }

    /// Chooses how to compare the keys. The revisions are fixed here, so that each attempt covers the same changes.
    fn keys_comparison(&self, round: &Round<'_>) -> Kind {
        if !round.is_large {
            return Kind::Hash;
        }
        let after = self.metrics.shadow().update(|status| status.keys.verified.revision);
        Kind::Changes { after, until: self.status.borrow().revision }
    }

    /// Returns the pause between two snapshots. After a failure, it is short, and doubles with each snapshot that etcd has
    /// sent in vain.
    fn snapshot_delay(&self, has_passed: bool) -> Duration {
        let regular = u32::try_from(self.snapshot_size()).unwrap_or(u32::MAX).max(3);
        let retry = 2_u32.saturating_pow(self.snapshots.load(Ordering::Relaxed).saturating_sub(1));
        self.config.shadow_check_interval.saturating_mul(if has_passed {
            regular
        } else {
            retry.min(regular)
        })
    }

    /// Returns the size of a snapshot in units of [`INTERVAL_BYTES`].
    fn snapshot_size(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed).max(self.status.borrow().db_size_in_use) / INTERVAL_BYTES
    }

    /// Returns etcd's voters in the order in which they are asked. The followers take turns, and the leader comes last.
    fn voters(&self, turn: usize) -> Vec<Member> {
        let status = self.status.borrow();
        let others = status.members.iter().filter(|member| member.id != status.member_id);
        let voters = others.filter(|member| !member.is_learner && self.transport.may_be_etcd(member.id));
        let (leader, mut followers): (Vec<_>, Vec<_>) =
            voters.cloned().partition(|member| member.id == status.leader);
        let first = turn.checked_rem(followers.len()).unwrap_or(0);
        followers.rotate_left(first);
        [followers, leader].concat()
    }

    /// Checks the voters' releases. Returns the voters that respond, so that no comparison waits for a member that is down.
    async fn check_members(&self, voters: &[Member]) -> Result<Vec<Member>, String> {
        let releases =
            voters.iter().map(|member| try_urls(&member.peer_urls, |url| peer::release(&self.dialer, url)));
        let mut responding = Vec::new();
        // The leader comes last, so the status shows its release.
        for (member, release) in voters.iter().zip(futures::future::join_all(releases).await) {
            let Ok(release) = release else { continue };
            release.check()?;
            responding.push(member.clone());
            self.metrics.shadow().update(|status| status.etcd_version = release.server);
        }
        Ok(responding)
    }

    /// Compares with one member after the other until one agrees, and returns whether the comparison has passed.
    async fn check(&self, kind: Kind, round: &Round<'_>, findings: &mut Findings) -> Result<bool, Report> {
        let mut members: Vec<&Member> = round.members.iter().collect();
        members.sort_by_key(|member| !findings.must_ask(member.id, kind));
        let (mut agreed, mut differing, mut obstacle, mut doubts) = (None, Vec::new(), None, None);
        for member in members {
            if agreed.is_some() && doubts.is_none() && !findings.must_ask(member.id, kind) {
                break;
            }
            match self.compare(kind, member, round.journal).await {
                Ok(Verdict::Equal(verified, found)) => {
                    findings.agrees(member.id, kind);
                    if agreed.is_none() || doubts.is_some() {
                        doubts = findings.narrow(doubts, found, self.salts_differ());
                    }
                    agreed = Some(verified);
                }
                Ok(Verdict::Different(details)) => {
                    let reason = format!("the shadow differs from member {:x}", member.id);
                    tracing::warn!(
                        reason,
                        details = details.join("; "),
                        "a comparison with etcd found a difference"
                    );
                    let problem = findings.differs(member.id, kind);
                    self.metrics.shadow().update(|status| status.dispute(&problem));
                    differing.push((member, Report { reason, details }));
                }
                Err(problem) => obstacle = obstacle.or(Some(problem)),
            }
        }
        let is_majority = differing.len() >= quorum(round.voters);
        if let Some((member, report)) = differing.into_iter().next() {
            if agreed.is_some() {
                tracing::warn!(
                    reason = report.reason,
                    details = report.details.join("; "),
                    "etcd's members disagree"
                );
            } else if is_majority {
                self.confirm(kind, member, round.journal, report).await?;
            }
        }
        let doubt = doubts.map(|doubts| {
            let users: Vec<String> = doubts.into_iter().map(|doubt| doubt.user).collect();
            tracing::warn!(users = users.join(", "), "the hashes of passwords differ from etcd's");
            Problem::lasting("the hash of a password differs from etcd's; the log names the user, whose password must be set again")
        });
        let result = match (findings.dissent().or(doubt), agreed) {
            (Some(problem), _) => Err(problem),
            (None, Some(verified)) => Ok(verified),
            (None, None) => Err(obstacle.unwrap_or_else(|| Problem::transient("no member of etcd responds"))),
        };
        self.record(kind, round, &result);
        Ok(result.is_ok())
    }

    /// Returns the report as the error if the difference appears again.
    async fn confirm(
        &self,
        kind: Kind,
        member: &Member,
        journal: &Journal,
        mut report: Report,
    ) -> Result<(), Report> {
        sleep(RETRY_DELAY.min(self.config.shadow_check_interval)).await;
        let Ok(Verdict::Different(details)) = self.compare(kind, member, journal).await else {
            return Ok(());
        };
        report.details = details;
        // A hash does not say which key differs.
        if matches!(kind, Kind::Hash)
            && let Ok(Verdict::Different(details)) = self.compare(Kind::Snapshot, member, journal).await
        {
            report.details.extend(details);
            report.details.dedup();
        }
        Err(report)
    }

    /// Returns whether the leader runs etcd 3.4, whose members each hash a password with their own salt.
    fn salts_differ(&self) -> bool {
        self.metrics.shadow().update(|status| parse_version(&status.etcd_version).is_ok_and(|it| it < (3, 5)))
    }

    fn record(&self, kind: Kind, round: &Round<'_>, result: &Result<Verified, Problem>) {
        let margin = OVERDUE_MARGIN + Duration::from_secs(self.snapshot_size());
        let due = |interval: Duration| {
            Instant::now().checked_add(interval.saturating_mul(OVERDUE_INTERVALS).saturating_add(margin))
        };
        let (keys_due, state_due) = (due(self.config.shadow_check_interval), due(self.snapshot_delay(true)));
        self.metrics.shadow().update(|status| match (kind, result) {
            (Kind::Hash, Ok(verified)) => status.keys.pass(*verified, keys_due),
            // The latest changes say nothing about older keys, so they only extend the result of a hash or a snapshot.
            (Kind::Changes { .. }, Ok(_)) if status.keys.passed == 0 => status.keys.problem = None,
            (Kind::Changes { .. }, Ok(verified)) => status.keys.pass(*verified, keys_due),
            (Kind::Snapshot, Ok(verified)) => {
                self.snapshots.store(0, Ordering::Relaxed);
                status.state.pass(*verified, state_due);
                if round.is_large || status.keys.problem.is_some() {
                    status.keys.pass(*verified, keys_due);
                }
            }
            (Kind::Snapshot, Err(problem)) => status.state.fail("state", problem),
            (_, Err(problem)) => status.keys.fail("keys", problem),
        });
    }
}
