//! Schedules the comparisons with etcd's members, and decides whether the shadow must stop.
//!
//! The keys are compared in every interval. A snapshot reads etcd's whole database, so its interval grows with the size.
//!
//! Invariant: the shadow stops only if a difference with a majority of etcd's voters appears twice in a row, and no
//! member agrees with the shadow.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_core::api::Member;
use cairn_datadir::shadow::Report;
use cairn_rafthttp::peer;
use tokio::time::sleep;

use super::compare::{Kind, Verdict, Verifier, try_urls};
use super::journal::Journal;
use crate::metrics::{Check, Verified};

/// The longest delay before a failed attempt is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A member of etcd applies no writes while it computes a hash, which takes about 4 ms per megabyte.
const HASHED_BYTES_MAX: u64 = 32 << 20;

impl Verifier {
    /// Runs until the shadow has to stop.
    pub(super) async fn run(&self, journal: &Journal) -> Report {
        let interval = self.config.shadow_check_interval;
        let mut last_snapshot = None::<Instant>;
        let mut turn = 0;
        loop {
            let is_alone = || {
                self.voters(0)
                    .is_empty()
                    .then(|| "no voter runs etcd, so there is nothing to compare".to_owned())
            };
            let waiting = self.catch_up().await.err().or_else(is_alone);
            self.metrics.shadow().update(|status| status.waiting.clone_from(&waiting));
            if waiting.is_some() {
                sleep(RETRY_DELAY.min(interval)).await;
                continue;
            }
            let voters = self.voters(turn);
            let members = match self.check_members(&voters).await {
                Ok(members) => members,
                Err(reason) => return Report::new(reason),
            };
            turn += 1;
            if let Err(report) = self.check(self.keys_comparison(), &members, voters.len(), journal).await {
                return report;
            }
            if last_snapshot.is_none_or(|last| last.elapsed() >= self.snapshot_interval()) {
                if let Err(report) = self.check(Kind::Snapshot, &members, voters.len(), journal).await {
                    return report;
                }
                last_snapshot = Some(Instant::now());
            }
            sleep(interval).await;
        }
    }

    /// Chooses how to compare the keys. The revisions are fixed here, so that each attempt covers the same changes.
    fn keys_comparison(&self) -> Kind {
        if !self.is_large() {
            return Kind::Hash;
        }
        let after = self.metrics.shadow().update(|status| status.keys.verified.revision);
        Kind::Changes { after, until: self.status.borrow().revision }
    }

    fn snapshot_interval(&self) -> Duration {
        let intervals = (self.snapshot_bytes.load(Ordering::Relaxed) / (8 << 20)).max(3);
        self.config.shadow_check_interval.saturating_mul(u32::try_from(intervals).unwrap_or(u32::MAX))
    }

    /// Returns whether a hash would delay etcd's clients.
    fn is_large(&self) -> bool {
        self.status.borrow().db_size_in_use > HASHED_BYTES_MAX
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

    /// Compares with one of `members` after the other until one agrees. etcd has `voters` voters.
    async fn check(
        &self,
        kind: Kind,
        members: &[Member],
        voters: usize,
        journal: &Journal,
    ) -> Result<(), Report> {
        let mut report = None;
        for _ in 0..2 {
            if report.take().is_some() {
                sleep(RETRY_DELAY.min(self.config.shadow_check_interval)).await;
            }
            let mut problem = members.is_empty().then(|| "no member of etcd responds".to_owned());
            let mut differing = 0;
            for member in members {
                let name = format!("member {:x}", member.id);
                match self.compare(kind, member, journal).await {
                    Ok(Verdict::Equal(verified)) => {
                        let disagrees = |Report { reason, details }| {
                            tracing::warn!(reason, details = details.join("; "), "etcd's members disagree");
                            format!("{reason}, but agrees with {name}")
                        };
                        self.record(kind, Some(verified), report.map(disagrees));
                        return Ok(());
                    }
                    Ok(Verdict::Different(details)) => {
                        differing += 1;
                        report.get_or_insert(Report {
                            reason: format!("the shadow differs from {name}"),
                            details,
                        });
                    }
                    Err(why) => problem = problem.or(Some(format!("{name}: {why}"))),
                }
            }
            if differing <= voters / 2 {
                let unconfirmed =
                    report.map(|report| format!("{}, but too few members could confirm that", report.reason));
                self.record(kind, None, unconfirmed.or(problem));
                return Ok(());
            }
        }
        // A hash does not say which key differs.
        if let (Kind::Hash, Some(report), Some(member)) = (kind, &mut report, members.first())
            && let Ok(Verdict::Different(details)) = self.compare(Kind::Snapshot, member, journal).await
        {
            report.details.extend(details);
            report.details.dedup();
        }
        report.map_or(Ok(()), Err)
    }

    fn record(&self, kind: Kind, verified: Option<Verified>, problem: Option<String>) {
        if matches!(kind, Kind::Snapshot) && self.is_large() {
            self.record(Kind::Hash, verified, problem.clone());
        }
        self.metrics.shadow().update(|status| {
            let (kind, check): (_, &mut Check) = match kind {
                // The latest changes say nothing about older keys, until a hash or a snapshot has covered those.
                Kind::Changes { .. } if verified.is_some() && status.keys.passed == 0 => return,
                Kind::Hash | Kind::Changes { .. } => ("keys", &mut status.keys),
                Kind::Snapshot => ("state", &mut status.state),
            };
            if let Some(problem) = problem.as_ref().filter(|_| check.problem != problem) {
                tracing::warn!(kind, problem, "a comparison with etcd did not succeed");
            }
            check.record(verified, problem);
        });
    }
}
