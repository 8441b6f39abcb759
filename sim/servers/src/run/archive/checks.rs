//! Follows `docs/backup.md` on the operator's own machine, and compares the restored states with the served ones.

use std::ops::RangeInclusive;
use std::rc::Rc;

use cairn_core::api::{RangeRequest, Request, ResponseBody};
use cairn_core::types::{ClusterId, KeyValue};
use cairn_machine::world::{now, sleep};
use cairn_sim::judge::HOSTS;
use cairn_sim::time::SECOND;
use serde_json::Value;

use super::bucket::Bucket;
use super::{Archive, Point, all_keys};
use crate::judge::Excuse;
use crate::judge::losses::Keys;
use crate::run::{LAB, Run};

const RULE: &str = "archive";
const SNAPSHOT: &str = "/point.db";
/// The manual promises "about a second".
const LAG_MAX: u64 = 2 * SECOND;
/// After the faults, a leader may wait 25 s for its followers, and up to a minute for its next attempt at a base.
const CATCH_UP: u64 = 85 * SECOND;

/// A line of `backup list`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Period {
    cluster: ClusterId,
    timeline: String,
    revisions: RangeInclusive<i64>,
}

impl Period {
    fn parse(value: &Value) -> Option<Self> {
        Some(Self {
            cluster: ClusterId::from_str_radix(value["cluster"].as_str()?, 16).ok()?,
            timeline: value["timeline"].as_str()?.to_owned(),
            revisions: value["firstRevision"].as_i64()?..=value["lastRevision"].as_i64()?,
        })
    }

    fn has_revision_of(&self, point: &Point) -> bool {
        self.cluster == point.cluster && self.revisions.contains(&point.revision)
    }
}

/// A point that the archive has offered.
pub(super) struct Archived {
    timeline: String,
    point: Point,
}

/// Two points of an era must have no gap between them if one member has kept the entries.
fn check_continuity(before: &Archived, after: &Archived, periods: &[Period]) -> Result<(), String> {
    let Some(keeper) = after.point.kept_since.iter().position(|since| *since <= before.point.read_at) else {
        return Ok(());
    };
    let is_restorable = |revision: &i64| {
        let timelines = [&before.timeline, &after.timeline];
        periods
            .iter()
            .any(|period| timelines.contains(&&period.timeline) && period.revisions.contains(revision))
    };
    match (before.point.revision..after.point.revision).find(|revision| !is_restorable(revision)) {
        Some(revision) => {
            Err(format!("m{keeper} had no fault, but revision {revision} is not in {periods:?}"))
        }
        None => Ok(()),
    }
}

impl Archive {
    /// Returns the newest timeline in which the current era has archived a point. After `--force-new-cluster`, the
    /// timeline of an earlier era can have the same cluster ID and revision.
    fn timeline_of(&self, point: &Point, periods: &[Period]) -> Option<String> {
        let earlier = self.earlier_periods.borrow();
        let is_own = |period: &Period| {
            !earlier
                .iter()
                .any(|old| old.timeline == period.timeline && *old.revisions.end() >= point.revision)
        };
        let found = periods.iter().rfind(|period| period.has_revision_of(point) && is_own(period));
        found.map(|period| period.timeline.clone())
    }

    /// Returns whether the retention keeps a point until the checks have ended.
    fn retains(&self, point: &Point) -> bool {
        now() - point.read_at < self.retention / 2
    }
}

impl Run {
    /// Notes which states of a cluster that is lost have reached the archive. Its volumes must have been copied.
    pub(in crate::run) async fn close_archive_era(&self) {
        let Some(archive) = &self.archive else { return };
        // The kernel of a killed member would keep sending its uploads.
        for host in 0..HOSTS {
            self.host(host).is_enabled = false;
            self.machines[host].power_off();
        }
        self.end_outage(archive);
        self.prepare_lab();
        // Uploads that a paused bucket has received may still complete.
        sleep(SECOND).await;
        // A young archive has no period. The last checks fail if the command never succeeds.
        let periods = self.list_periods(archive).await.unwrap_or_default();
        self.assign_timelines(archive, &periods);
        archive.earlier_periods.replace(periods);
    }

    /// Checks the archive of a calm cluster.
    pub(in crate::run) async fn audit_archive(self: &Rc<Self>) {
        let Some(archive) = &self.archive else { return };
        archive.is_spared.set(true);
        self.end_outage(archive);
        self.prepare_lab();
        let archive_write = async || self.archive_write(archive).await;
        let (last, periods) = self.demand("archiving of a write", CATCH_UP, archive_write).await;
        archive.served.borrow_mut().push(last.clone());
        self.assign_timelines(archive, &periods);
        if let Err(error) = self.check_points(archive, &last, &periods).await {
            self.journal.fail(RULE, error);
        }
        self.reset_host(LAB);
    }

    fn prepare_lab(&self) {
        self.reset_host(LAB);
        // An export needs room for several copies of the data.
        self.machines[LAB].volume(|volume| volume.capacity *= 16);
    }

    /// Writes a key. Returns a state with that key, and the periods, if the archive has that state in time.
    async fn archive_write(&self, archive: &Archive) -> Result<(Point, Vec<Period>), String> {
        self.write_with_space(&self.situation().members()).await?;
        let point = self.read_point(archive).await?;
        sleep(LAG_MAX).await;
        let periods = self.list_periods(archive).await?;
        match archive.timeline_of(&point, &periods) {
            Some(_) => Ok((point, periods)),
            None => {
                Err(format!("revision {} of cluster {} is not in {periods:?}", point.revision, point.cluster))
            }
        }
    }

    /// Moves the era's points that are in the archive to their timelines.
    fn assign_timelines(&self, archive: &Archive, periods: &[Period]) {
        let mut archived = Vec::new();
        let mut is_incomplete = false;
        for point in archive.served.take() {
            match archive.timeline_of(&point, periods) {
                Some(timeline) => archived.push(Archived { timeline, point }),
                None => is_incomplete |= archive.retains(&point),
            }
        }
        for pair in archived.windows(2) {
            if let Err(error) = check_continuity(&pair[0], &pair[1], periods) {
                self.journal.fail(RULE, error);
            }
        }
        self.journal.excuses(is_incomplete, Excuse::UnarchivedEntries);
        archive.archived.borrow_mut().extend(archived);
    }

    /// Restores an earlier point of any era and the last point, and verifies the archive.
    async fn check_points(
        self: &Rc<Self>,
        archive: &Archive,
        last: &Point,
        periods: &[Period],
    ) -> Result<(), String> {
        let mut earlier = archive.archived.take();
        earlier.retain(|Archived { point, .. }| archive.retains(point) && point.read_at < last.read_at);
        if !earlier.is_empty() {
            let Archived { timeline, point } = &earlier[self.dice.below(earlier.len() as u64) as usize];
            self.restore_point(archive, point, timeline, periods).await?;
        }
        let timeline = archive.timeline_of(last, periods).expect("the archive has the last point");
        self.restore_point(archive, last, &timeline, periods).await?;
        // The ledger also has the keys of the v2 API.
        let acknowledged = self.ledger.borrow().confirmed_before(last.read_at);
        self.read_ledger(LAB, &acknowledged, &Keys::new()).await?;
        self.prepare_lab();
        self.run_backup(archive, "verify", &format!("--cluster={:x}", last.cluster)).await.map(drop)
    }

    /// Starts a cluster from a point of the archive, which must have the state that was served.
    async fn restore_point(
        self: &Rc<Self>,
        archive: &Archive,
        point: &Point,
        timeline: &str,
        periods: &[Period],
    ) -> Result<(), String> {
        let revision = point.revision;
        let mut args = format!("{SNAPSHOT} --cluster={:x} --revision={revision}", point.cluster);
        if periods.iter().any(|period| period.timeline != timeline && period.has_revision_of(point)) {
            args += &format!(" --timeline={timeline}");
        }
        self.prepare_lab();
        self.run_backup(archive, "export", &args).await?;
        self.found(LAB, &[LAB]);
        self.run_tool(LAB, &format!("snapshot restore {SNAPSHOT} {}", self.identity_flags(LAB))).await?;
        self.start_unsupervised(LAB, &self.server_flags(LAB));

        // Leases expire in the new cluster, so its newest revision may lack keys.
        let read = async || self.read_restored(RangeRequest { revision, ..all_keys() }).await;
        let keys = self.demand("read after a restore from the archive", 0, read).await;
        if keys != point.keys {
            let lost = point.keys.iter().find(|key| !keys.contains(key));
            let added = keys.iter().find(|key| !point.keys.contains(key));
            return Err(format!("the restore of revision {revision} lacks {lost:?}, and adds {added:?}"));
        }
        let later = self.read_restored(RangeRequest { min_mod_revision: revision + 1, ..all_keys() }).await?;
        if let Some(key) = later.first() {
            return Err(format!("the restore of revision {revision} has the later write {key:?}"));
        }
        match point.hash.zip(self.read_hash(LAB, revision).await) {
            Some((served, found)) if served.compact_revision == found.compact_revision && served != found => {
                Err(format!("the restore of revision {revision} has {found:?} instead of {served:?}"))
            }
            _ => Ok(()),
        }
    }

    async fn read_restored(&self, request: RangeRequest) -> Result<Vec<KeyValue>, String> {
        match self.ask(LAB, Request::Range(request)).await?.body {
            ResponseBody::Range(range) => Ok(range.kvs),
            _ => unreachable!("the request is a range"),
        }
    }

    async fn list_periods(&self, archive: &Archive) -> Result<Vec<Period>, String> {
        let text = self.run_backup(archive, "list", "--write-out=json").await?;
        // The other lines are warnings.
        let list = text.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()).unwrap_or_default();
        let periods =
            list["periods"].as_array().and_then(|periods| periods.iter().map(Period::parse).collect());
        periods.ok_or(format!("the list is unreadable: {text}"))
    }

    async fn run_backup(&self, archive: &Archive, command: &str, args: &str) -> Result<String, String> {
        let line = format!("backup {command} {} {args} {}", Bucket::url(), archive.access_flags());
        let finished = self.execute(LAB, "cairnctl", &line, None).await;
        finished.into_result().map_err(|error| format!("backup {command} {args}: {error}"))
    }
}
