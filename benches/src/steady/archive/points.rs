//! Runs the steady load through leader kills and an outage of the bucket, deletes all disks, and restores random points.
//!
//! The load has five legs of one compaction interval. The leader is killed at the end of the first four, and the bucket
//! is frozen during the second and the third. A watcher's events give the expected state at each revision, and
//! linearizable reads give the revision at each time. No surviving member knows whether a killed leader has acknowledged
//! its last entries, so a time in a long election may be ambiguous. Such a point is restored by its revision, and counted.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use cairn_archive::format::{micros, show_time};
use cairn_core::bolt::read::Reader;
use cairn_core::bolt::rows::decode_key_value;
use cairn_core::error::Fatal;
use cairn_core::record::UnixMicros;
use cairn_core::rng::Rng;
use cairn_datadir::snapshot::SnapshotFile;
use cairn_harness::client::{Client, prefix_watcher, revision};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Archive, Binary, Member, S3Server, Signal, programs};
use clap::Args;

use crate::error::BenchError;
use crate::options::seconds;
use crate::security::Security;
use crate::steady::load::{RATE, SteadyLoad};
use crate::testbed::Testbed;

const LEGS: usize = 5;
const PREFIX: &str = "/registry/";
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// A restored time must have the writes that were visible this long before.
const TIME_ERROR_MAX: UnixMicros = 1_000_000;

/// The flags of `archive-points`.
#[derive(Args, Clone, Debug)]
pub struct ArchivePoints {
    /// Number of points to restore, half by revision and half by time.
    #[arg(long, default_value_t = 200)]
    pub points: usize,
    /// Number of keys of each kind.
    #[arg(long, default_value_t = 100_000)]
    pub keys: usize,
    /// Updates per second.
    #[arg(long, default_value_t = RATE)]
    pub rate: f64,
    /// Seconds between compactions and between leader kills; the outage lasts twice as long.
    #[arg(long, value_parser = seconds, default_value = "30")]
    pub compaction_interval: Duration,
    /// Seconds of writes that the loss of all disks may cost.
    #[arg(long, value_parser = seconds, default_value = "2")]
    pub loss_max: Duration,
    /// Number of concurrent restores.
    #[arg(long, default_value_t = 2)]
    pub jobs: usize,
}

impl ArchivePoints {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A step fails, a point is refused or has a wrong state, or too many writes are lost.
    pub async fn run(&self, binary: &Binary) -> Result<Figures, BenchError> {
        let mut archive = Archive::new(Some(S3Server::start()?))?;
        let recording = self.record(binary, &mut archive).await?;
        let failed = |error: Box<dyn Error>| BenchError::Failed(error.to_string());
        let last = recording.check(&archive, "latest", None).map_err(failed)?;
        let archived = &recording.reads[..recording.reads.partition_point(|read| read.revision < last)];
        let (Some(first), Some(end)) = (archived.first(), archived.last()) else {
            return Err(BenchError::Failed("the archive has none of the load".to_owned()));
        };
        let ambiguous = AtomicUsize::new(0);
        let check = |number: usize| {
            let between =
                |low: i64, high: i64| low + Rng::derive(1, &[number as u64]).below(high.abs_diff(low)) as i64;
            let (flag, expected, in_election) = if number.is_multiple_of(2) {
                let revision = between(first.revision, last);
                (format!("--revision={revision}"), revision..=revision, false)
            } else {
                let time = between(first.ended, end.started);
                let before =
                    archived.iter().rfind(|read| read.ended < time - TIME_ERROR_MAX).unwrap_or(first);
                let after = archived.iter().find(|read| read.started > time).unwrap_or(end);
                let in_election = recording.elections.iter().any(|election| election.contains(&time));
                (format!("--time={}", show_time(time)), before.revision..=after.revision, in_election)
            };
            let restore = |flag: &str| recording.check(&archive, &number.to_string(), Some(flag));
            let found = match restore(&flag) {
                Err(error) if in_election && error.to_string().contains("is ambiguous") => {
                    ambiguous.fetch_add(1, Ordering::Relaxed);
                    restore(&format!("--revision={}", expected.start()))
                }
                result => result,
            };
            match found.map_err(failed)? {
                found if expected.contains(&found) => Ok(()),
                found => Err(BenchError::Failed(format!(
                    "{flag} restores revision {found} instead of {expected:?}"
                ))),
            }
        };
        let (jobs, check) = (self.jobs.max(1), &check);
        std::thread::scope(|scope| {
            let spawn = |job| scope.spawn(move || (job..self.points).step_by(jobs).try_for_each(check));
            let threads: Vec<_> = (0..jobs).map(spawn).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("a check does not panic"))
        })?;
        programs::output(archive.command("verify").arg("--all"))?;
        let loss = Duration::from_micros(recording.ended.abs_diff(end.started));
        let mut figures = Figures::default();
        figures.add("exact points", format!("{} among {} revisions", self.points, last - first.revision));
        figures.add("ambiguous times in elections", ambiguous.into_inner().to_string());
        figures.add("writes lost with all disks", ms(loss));
        super::verdict(figures, loss <= self.loss_max, "too many writes are lost")
    }

    async fn record(&self, binary: &Binary, archive: &mut Archive) -> Result<Recording, BenchError> {
        let configure = |member: &mut Member| member.flags.extend(archive.server_flags());
        let mut testbed =
            Testbed::start_with(&binary.path, &std::env::temp_dir(), 3, Security::Open, configure).await?;
        let mut load = SteadyLoad::create(&testbed, self.keys, self.compaction_interval).await?;
        load.build_history(self.rate).await?;
        load.compact_only_at_start();
        archive.wait_for(load.revision().await?)?;
        let mut recording = Recording::default();
        for leg in 0..LEGS {
            recording.follow(&testbed.cluster.client(0)).await?;
            if leg > 0 {
                recording.elections.push(recording.ended..now());
            }
            let signal = if matches!(leg, 1 | 2) { Signal::STOP } else { Signal::CONT };
            archive.s3.iter_mut().for_each(|s3| s3.process.signal(signal));
            let (leader, mut outcome) = (testbed.cluster.leader_async().await?.index, None);
            let (client, is_last) = (testbed.cluster.client(leader), leg + 1 == LEGS);
            let work = async {
                outcome = Some(recording.read_for(&client, self.compaction_interval).await);
                if is_last {
                    testbed.cluster.kill_all()
                } else {
                    testbed.cluster.members[leader].kill()
                }
                recording.ended = now();
                Ok(())
            };
            // The kill makes the load fail. An earlier failure leaves no outcome.
            let result = load.run_during(self.rate, work).await;
            outcome.unwrap_or(result.map(drop))?;
            if !is_last {
                testbed.restart(leader).await?;
                load = load.reopen(&testbed).await?;
            }
        }
        // The members run once more, without the archive, to report the last leg's events.
        testbed
            .cluster
            .members
            .iter_mut()
            .for_each(|member| member.flags.retain(|flag| !flag.starts_with("--archive")));
        testbed.restart_all().await?;
        recording.follow(&testbed.cluster.client(0)).await?;
        Ok(recording)
    }
}

/// A linearizable read of the revision.
struct Read {
    started: UnixMicros,
    ended: UnixMicros,
    revision: i64,
}

/// A checksum of all objects, in which a new version replaces the old one.
#[derive(Default)]
struct Checksum {
    keys: HashMap<Vec<u8>, u32>,
    sum: u64,
}

impl Checksum {
    fn put(&mut self, key: &[u8], value: &[u8], numbers: [i64; 4]) {
        let mut hasher = crc32fast::Hasher::new();
        [key, value, numbers.map(i64::to_be_bytes).as_flattened()]
            .iter()
            .for_each(|bytes| hasher.update(bytes));
        let new = hasher.finalize();
        self.sum += u64::from(new);
        self.sum -= u64::from(self.keys.insert(key.to_vec(), new).unwrap_or(0));
    }

    /// Returns the revision and the checksum of a snapshot.
    fn of_snapshot(path: &Path) -> Result<(i64, u64), Fatal> {
        let (file, mut checksum, mut last) = (SnapshotFile::open(path)?, Self::default(), 0);
        for row in Reader::open(&file)?.bucket("key")?.into_iter().flatten() {
            let kv = decode_key_value(&row?.1).map_err(Fatal::corrupt)?;
            if kv.key.starts_with(PREFIX.as_bytes()) {
                checksum.put(&kv.key, &kv.value, [kv.create_revision, kv.mod_revision, kv.version, kv.lease]);
            }
            last = kv.mod_revision;
        }
        Ok((last, checksum.sum))
    }
}

#[derive(Default)]
struct Recording {
    state: Checksum,
    /// The checksum at each revision.
    sums: BTreeMap<i64, u64>,
    reads: Vec<Read>,
    /// The periods from the kill of a leader until the next leg.
    elections: Vec<Range<UnixMicros>>,
    /// When the last kill happened.
    ended: UnixMicros,
}

impl Recording {
    /// Records the events up to a new write.
    async fn follow(&mut self, client: &Client) -> Result<(), BenchError> {
        let goal = revision(&client.put(PREFIX, "").await.or_fail("mark the end of the events")?.header);
        let next = self.sums.last_key_value().map_or(1, |(last, _)| last + 1);
        let mut watch = client.watch(vec![prefix_watcher(PREFIX, next)]).await?;
        while !self.sums.contains_key(&goal) {
            for kv in watch.next_events().await?.into_iter().filter_map(|event| event.kv) {
                self.state.put(
                    &kv.key,
                    &kv.value,
                    [kv.create_revision, kv.mod_revision, kv.version, kv.lease],
                );
                self.sums.insert(kv.mod_revision, self.state.sum);
            }
        }
        Ok(())
    }

    async fn read_for(&mut self, client: &Client, duration: Duration) -> Result<(), BenchError> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let started = now();
            let revision = revision(&client.read(PREFIX).await.or_fail("read the revision")?.header);
            self.reads.push(Read { started, ended: now(), revision });
            tokio::time::sleep(READ_INTERVAL).await;
        }
        Ok(())
    }

    /// Exports a point, compares it with the recorded state, and returns its revision.
    fn check(&self, archive: &Archive, name: &str, flag: Option<&str>) -> Result<i64, Box<dyn Error>> {
        let file = archive.path(name);
        programs::output(archive.command("export").arg(&file).args(flag))?;
        let (revision, sum) = Checksum::of_snapshot(&file)?;
        std::fs::remove_file(file)?;
        if self.sums.get(&revision) != Some(&sum) {
            return Err(format!("{flag:?} restores a state that revision {revision} did not have").into());
        }
        Ok(revision)
    }
}

fn now() -> UnixMicros {
    micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}
