//! Compares a member's metrics with what its clients and its device see, and bounds the load on that device.

use std::collections::BTreeMap;

use cairn_machine::world::sleep;
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, select};

use super::Run;
use super::audit::REPAIR_PAUSE;
use super::damage::DATABASE;
use crate::judge::Excuse;
use crate::plan::{BACKUP_SECONDS, Setting};

const WRITES: u64 = 12;
/// A larger sync of a backup would stall the log on the same device.
const BACKUP_SYNC_BYTES_MAX: u64 = 1 << 20;
const DEFRAGMENTING: &str = "etcd_disk_defrag_inflight";
const LOG_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
const GAUGES_OF_WORK: [&str; 4] = [
    DEFRAGMENTING,
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_server_snapshot_apply_in_progress_total",
];
const COUNTERS_OF_WRITES: [&str; 5] = [
    "etcd_debugging_mvcc_current_revision",
    "etcd_disk_wal_write_bytes_total",
    "etcd_mvcc_put_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
];

/// The value of each metric, summed over its labels.
struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or_default()
    }
}

impl Run {
    async fn scrape(&self, host: usize) -> Result<Metrics, String> {
        let (text, mut sums) = (self.http(self.client_url(host), "GET", "/metrics").await?, BTreeMap::new());
        for (series, value) in
            text.lines().filter(|line| line.starts_with("etcd_")).filter_map(|line| line.rsplit_once(' '))
        {
            let name = series.split('{').next().unwrap_or(series);
            *sums.entry(name.to_owned()).or_default() +=
                value.parse::<f64>().map_err(|error| format!("{series}: {error}"))?;
        }
        Ok(Metrics(sums))
    }

    /// Monitors a calm cluster while it defragments and backs up a larger database.
    pub(super) async fn audit_upkeep(&self) {
        let (hosts, host) = (self.situation().members(), self.any_member());
        if self.plan.has(Setting::ScheduledBackups) && !self.plan.has(Setting::FullSize) {
            self.flood(host, 8).await;
            sleep(BACKUP_SECONDS * SECOND).await;
            let syncs = self.machines.iter().map(|machine| machine.volume(|volume| volume.syncs("/backups")));
            for syncs in syncs.filter(|syncs| syncs.bytes_max > BACKUP_SYNC_BYTES_MAX) {
                self.journal.fail("cost", format_args!("the backups needed {syncs:?}"));
            }
        }
        let defragment = async || match self.defragment(host).await {
            Err(_) if self.journal.excuses(self.is_short_of_space(host), Excuse::NoSpaceToStart) => Ok(()),
            result => result,
        };
        self.demand("defragmentation", 0, defragment).await;
        self.demand("write", REPAIR_PAUSE, async || self.write_with_space(&hosts).await).await;
        let check = async || self.write_with_space(&hosts).await.and(self.check_metrics(host).await);
        self.demand("plausible metrics", 0, check).await;
    }

    /// Writes at a member of a calm cluster. Upkeep may disturb one attempt.
    async fn check_metrics(&self, host: usize) -> Result<(), String> {
        let syncs = |path: &str| self.machines[host].volume(|volume| volume.syncs(path));
        let (before, syncs_before) = (self.scrape(host).await?, syncs(&self.log_directory()).count);
        for _ in 0..WRITES {
            self.extend_ledger(host, 1).await?;
            sleep(30 * MS).await;
        }
        let (synced, after) =
            (syncs(&self.log_directory()).count.saturating_sub(syncs_before), self.scrape(host).await?);
        let growth = |name: &str| after.get(name) - before.get(name);
        let wrong = COUNTERS_OF_WRITES.into_iter().find(|name| growth(name) < WRITES as f64);
        if let Some(name) = wrong.or(GAUGES_OF_WORK.into_iter().find(|name| after.get(name) != 0.0)) {
            Err(format!("{name} of m{host} went from {} to {}", before.get(name), after.get(name)))
        } else if synced as f64 >= growth(LOG_SYNCS) + WRITES as f64 / 2.0 {
            Err(format!("m{host} needed {synced} syncs for {} appends", growth(LOG_SYNCS)))
        } else {
            Ok(())
        }
    }

    /// Defragments a member, whose metrics must show that work while its new file is open.
    pub(super) async fn defragment(&self, host: usize) -> Result<(), String> {
        let is_running =
            || self.machines[host].volume(|volume| volume.is_open(&format!("{DATABASE}.defrag")));
        let monitor = async {
            while !is_running() {
                sleep(MS).await;
            }
            let started_at = self.host(host).started_at;
            let is_hidden = self.scrape(host).await.is_ok_and(|metrics| metrics.get(DEFRAGMENTING) == 0.0);
            if is_hidden && is_running() && self.host(host).started_at == started_at {
                self.journal.fail("metrics", format_args!("m{host} hides its defragmentation"));
            }
        };
        match select(Box::pin(self.control(&[host], "defrag")), Box::pin(monitor)).await {
            Either::Left((result, _)) => result.map(drop),
            Either::Right(((), command)) => command.await.map(drop),
        }
    }
}
