//! The continuous archive of a run. All clusters of the run use one URL, as after a restore with the usual flags.
//!
//! During each era, `bucket` has outages, and a client notes the states that the cluster serves. `checks` compares the
//! archive with those states.

mod bucket;
mod checks;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use cairn_core::api::{RangeRequest, Request, ResponseBody};
use cairn_core::rng::Rng;
use cairn_core::types::{ClusterId, KeyValue};
use cairn_machine::world::{now, sleep};
use cairn_machine::{Conditions, Volume};
use cairn_sim::judge::HOSTS;
use cairn_sim::random::{log_uniform, pick};
use cairn_sim::time::{MS, SECOND};

use self::bucket::{Bucket, Outage};
use self::checks::{Archived, Period};
use super::{Era, Run};
use crate::programs::Programs;

const KEY_FILE: &str = "/archive.key";
const CREDENTIALS_FILE: &str = "/archive.credentials";
/// An outage can last longer than an audit waits for service.
const OUTAGE_MAX: u64 = 60 * SECOND;
/// The short retention makes the leader delete objects during a run.
const RETENTIONS: [u64; 3] = [40 * SECOND, 168 * 3600 * SECOND, 168 * 3600 * SECOND];

pub(super) struct Archive {
    bucket: Bucket,
    retention: u64,
    base_interval: &'static str,
    is_encrypted: bool,
    /// Whether the run's last checks have begun, which allow no further outage.
    is_spared: Cell<bool>,
    /// For each host, the end of the last outage that has hit it and spared another host. `u64::MAX` during such an outage.
    singled_out_until: Cell<[u64; HOSTS]>,
    /// The states that the current era has served, oldest first.
    served: RefCell<Vec<Point>>,
    /// The states of earlier eras that have reached the archive.
    archived: RefCell<Vec<Archived>>,
    /// The periods that the archive had at the end of the previous era.
    earlier_periods: RefCell<Vec<Period>>,
}

/// A state that a cluster has served.
#[derive(Clone, Debug)]
struct Point {
    /// When the read began.
    read_at: u64,
    cluster: ClusterId,
    revision: i64,
    keys: Vec<KeyValue>,
    hash: Option<HistoryHash>,
    /// From its time until the read, each host had no reason to lose or withhold entries that the archive lacked.
    kept_since: [u64; HOSTS],
}

/// The hash of all changes between a compaction and a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HistoryHash {
    compact_revision: i64,
    hash: u32,
}

impl Archive {
    /// Starts the bucket, and draws the members' flags.
    pub(super) fn start(seed: u64, programs: &Programs, conditions: Conditions) -> Self {
        let mut rng = Rng::derive(seed, &[0xa2c4]);
        Self {
            retention: pick(&mut rng, &RETENTIONS),
            base_interval: pick(&mut rng, &["8s", "30s", "24h"]),
            is_encrypted: rng.chance(1, 2),
            bucket: Bucket::start(programs, conditions, rng),
            is_spared: Cell::default(),
            singled_out_until: Cell::default(),
            served: RefCell::default(),
            archived: RefCell::default(),
            earlier_periods: RefCell::default(),
        }
    }

    /// Writes the files that the flags name.
    pub(super) fn install(&self, volume: &mut Volume) {
        volume.write(CREDENTIALS_FILE, b"AWS_ACCESS_KEY_ID=name\nAWS_SECRET_ACCESS_KEY=secret\n");
        if self.is_encrypted {
            volume.write(KEY_FILE, "5a".repeat(32).as_bytes());
        }
    }

    pub(super) fn member_flags(&self) -> String {
        format!(
            " --archive-url={} {} --archive-retention={}s --archive-base-interval={}{}",
            Bucket::url(),
            self.access_flags(),
            self.retention / SECOND,
            self.base_interval,
            if self.is_encrypted { "" } else { " --archive-unencrypted" }
        )
    }

    /// Returns the flags that members and commands have in common.
    fn access_flags(&self) -> String {
        let key = if self.is_encrypted { format!(" --archive-key-file={KEY_FILE}") } else { String::new() };
        format!("--archive-credentials=file:{CREDENTIALS_FILE}{key}")
    }

    pub(super) fn is_down(&self) -> bool {
        self.bucket.is_down()
    }

    pub(super) fn power_off(&self) {
        self.bucket.power_off();
    }
}

/// Returns a request for all keys.
fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

impl Run {
    /// Starts the era's outages of the bucket, and its reads of whole states.
    pub(super) fn start_archive_tasks(self: &Rc<Self>) {
        let Some(archive) = &self.archive else { return };
        let shared = archive.clone();
        self.repeat(20 * SECOND, async move |run, era| run.interrupt_bucket(&shared, era).await);
        let shared = archive.clone();
        self.repeat(8 * SECOND, async move |run, era| {
            if let Ok(point) = run.read_point(&shared).await
                && !era.is_over.get()
            {
                shared.served.borrow_mut().push(point);
            }
        });
    }

    async fn interrupt_bucket(&self, archive: &Archive, era: &Era) {
        if archive.is_spared.get() {
            return;
        }
        let outage = self.dice.pick(&Outage::ALL);
        let hits_all = outage == Outage::Pause || self.dice.one_in(2);
        let hosts = Vec::from_iter((0..HOSTS).filter(|_| hits_all || self.dice.one_in(2)));
        let duration = log_uniform(&mut self.dice.rng(), SECOND, OUTAGE_MAX);
        self.journal.note(format_args!("bucket: {outage:?} for {hosts:?} for {} ms", duration / MS));
        archive.bucket.begin_outage(outage, hosts.iter().map(|host| &self.machines[*host]));
        if hosts.len() < HOSTS {
            let mut ends = archive.singled_out_until.get();
            hosts.iter().for_each(|host| ends[*host] = u64::MAX);
            archive.singled_out_until.set(ends);
        }
        sleep(duration).await;
        // The end of an era has ended its outage, and the next era may have begun another.
        if !era.is_over.get() {
            self.end_outage(archive);
        }
    }

    fn end_outage(&self, archive: &Archive) {
        if archive.is_down() {
            self.journal.note("bucket: the outage is over");
        }
        archive.bucket.end_outage(&self.machines[..HOSTS]);
        archive.singled_out_until.set(archive.singled_out_until.get().map(|end| end.min(now())));
    }

    async fn read_point(&self, archive: &Archive) -> Result<Point, String> {
        if self.is_in_transition.get() {
            return Err("nothing is archived during a conversion".to_owned());
        }
        let host = self.any_member();
        let read_at = now();
        let response = self.ask(host, Request::Range(all_keys())).await?;
        let ResponseBody::Range(range) = response.body else { unreachable!("the request is a range") };
        let revision = response.header.revision;
        let hash = self.read_hash(host, revision).await;
        let kept_since = std::array::from_fn(|host| match archive.served.borrow().last() {
            Some(previous) if self.has_kept_entries(archive, host, previous.read_at) => {
                previous.kept_since[host]
            }
            _ => read_at,
        });
        let cluster = response.header.cluster_id;
        Ok(Point { read_at, cluster, revision, keys: range.kvs, hash, kept_since })
    }

    /// Returns nothing if the revision is compacted, or the member has failed.
    async fn read_hash(&self, host: usize, revision: i64) -> Option<HistoryHash> {
        match self.ask(host, Request::HashKv { revision }).await.ok()?.body {
            ResponseBody::HashKv { hash, compact_revision, .. } => {
                Some(HistoryHash { compact_revision, hash })
            }
            _ => unreachable!("the request is for a hash"),
        }
    }

    /// Returns whether a voter must have kept its unarchived entries from `since` on. A member loses them when it
    /// restarts, gets a snapshot or lacks space. In miniature, a flood also fills its memory before it can use its disk.
    fn has_kept_entries(&self, archive: &Archive, host: usize, since: u64) -> bool {
        let era = self.era();
        let situation = self.situation();
        let has_run = |host: usize| {
            let started_at = self.host(host).started_at;
            started_at < since && self.process(host).is_some() && self.has_run_undisturbed(host, since)
        };
        let have_all_run = situation.members().into_iter().all(has_run);
        // A leader that lacks the entries waits only 25 s for a follower that cannot reach the bucket.
        let can_upload = have_all_run || archive.singled_out_until.get()[host] < since;
        situation.voters().contains(&host)
            && has_run(host)
            && can_upload
            && !self.faults.have_cut_off(host, since)
            && era.floods.get() == 0
            && era.flooded_at.get().max(era.changed_at.get()) < since
    }
}
