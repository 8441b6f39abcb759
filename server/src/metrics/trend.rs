//! Samples the member's counters and its free disk space, for the recent figures of its report.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_diagnosis::{Recent, Sample, Trend, Volume};
use tokio::task::spawn_blocking;

use super::Metrics;
use super::stages::Stage;
use super::text::{Kind, Page};
use crate::config::Config;
use crate::log::hex;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct TrendMetrics(Mutex<(Trend, Surroundings)>);

/// What the diagnosis needs to know beside a member's status and its counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Surroundings {
    pub(crate) uptime: Duration,
    pub(crate) volume: Option<Volume>,
    pub(crate) auto_compaction: bool,
    pub(crate) heartbeat_ms: u64,
}

impl TrendMetrics {
    fn lock(&self) -> MutexGuard<'_, (Trend, Surroundings)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn encode(&self, page: &mut Page) {
        let Some(volume) = self.lock().1.volume else { return };
        let help = "The free space of the data directory's volume, or of the log's volume if that has less.";
        page.sample("cairn_disk_free_bytes", Kind::Gauge, help, &[], volume.free);
        let help = "The size of the volume that cairn_disk_free_bytes describes.";
        page.sample("cairn_disk_size_bytes", Kind::Gauge, help, &[], volume.size);
    }
}

impl Metrics {
    /// Returns the figures of the last samples.
    pub(crate) fn recent(&self) -> (Recent, Surroundings) {
        let (trend, surroundings) = &*self.trend.lock();
        (trend.recent(), *surroundings)
    }

    /// Returns the task that takes the samples. `directories` are those of the database and of the log.
    pub(crate) fn sampler(
        self: Arc<Self>,
        config: &Config,
        directories: [PathBuf; 2],
    ) -> impl Future<Output = ()> + use<> {
        self.trend.lock().1 = Surroundings {
            auto_compaction: config.auto_compaction.is_some(),
            heartbeat_ms: config.heartbeat_ms,
            ..Surroundings::default()
        };
        // A volume that hangs must not stop the samples.
        async move {
            tokio::join!(self.sample_counters(), self.measure_volumes(directories));
        }
    }

    async fn sample_counters(&self) {
        let started = Instant::now();
        loop {
            if let Some(sample) = self.sample(started.elapsed()) {
                let (trend, surroundings) = &mut *self.trend.lock();
                surroundings.uptime = started.elapsed();
                trend.add(sample);
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn measure_volumes(&self, directories: [PathBuf; 2]) {
        loop {
            let directories = directories.clone();
            let fullest = move || directories.iter().filter_map(|it| volume(it)).min_by_key(|it| it.free);
            let measured = spawn_blocking(fullest).await.ok().flatten();
            self.trend.lock().1.volume = measured;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    fn sample(&self, uptime: Duration) -> Option<Sample> {
        let status = self.status()?;
        let volume = self.trend.lock().1.volume;
        let peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let limited = [&self.held_back.address_limited, &self.held_back.user_limited];
        Some(Sample {
            at: uptime.as_secs_f64(),
            syncs: self.storage.wal_sync.timing(),
            commits: self.storage.commit.timing(),
            queue: self.stages.timing(Stage::Queue),
            reads: self.stages.timing(Stage::Read),
            round_trips: peers.iter().map(|(id, peer)| (hex(*id), peer.round_trip.timing())).collect(),
            committed: status.committed.0,
            compacted: status.compact_revision,
            keys: status.store_counts.keys,
            puts: status.store_counts.puts,
            put_bytes: status.store_counts.put_bytes,
            db_size_in_use: status.db_size_in_use,
            disk_used: volume.map(|volume| volume.size.saturating_sub(volume.free)),
            leases: status.leases as u64,
            leader_changes: self.leader_changes.value(),
            refused: self.responses.refused()
                + limited.iter().map(|it| it.load(Ordering::Relaxed)).sum::<u64>(),
        })
    }
}

/// Returns `None` for a file system that reports no size.
fn volume(directory: &Path) -> Option<Volume> {
    let found = rustix::fs::statvfs(directory).ok().filter(|found| found.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(Volume { free: bytes(found.f_bavail), size: bytes(found.f_blocks) })
}
