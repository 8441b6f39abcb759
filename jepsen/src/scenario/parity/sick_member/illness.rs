//! Starts a cluster, makes a member sick, and heals it.
//!
//! Other programs change the sick member's files, because this process must not access a testbed's disk.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use cairn_client::http1::{Request, send_once};
use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::{Binary, Deadline, Error, Result, TIMEOUT, programs};
use tokio::time::sleep;

use super::case::Case;
use super::case::Sickness::*;
use super::verdict::{ELECTION_TIMEOUT, GRACE};
use crate::control;
use crate::scenario::parity::site::{SICK, Security, Site};
use crate::testbed::{Calls, Fault, Loss, Testbed, sandbox};

/// How long a fault lasts. The application's leases have a TTL of 10 s.
const FAULT_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Unoptimised servers on a busy host write less than a megabyte per second.
const FILL_TIMEOUT: Duration = Duration::from_secs(240);
const MEGABYTE: usize = 1_000_000;

/// A cluster, and the course of one member's fault.
pub(crate) struct Illness<'a> {
    pub(crate) site: Site<'a>,
    case: Case,
    server: Binary,
    /// The file that fills the sick member's volume.
    filler: File,
    /// The start of the fault, and each later time at which a member is stopped.
    pub(super) onsets: Vec<SystemTime>,
    /// The modes that the member has reported since the fault.
    seen: BTreeSet<String>,
}

impl<'a> Illness<'a> {
    pub(crate) async fn prepare(
        testbed: &'a mut Testbed,
        case: Case,
        server: Binary,
        memory: &Path,
    ) -> Result<Self> {
        let sickness = case.sickness;
        let volume = memory.join(SICK.to_string());
        fs::create_dir(&volume)?;
        if sickness.fills_disk() {
            sandbox::mount_memory(&volume, "200m")?;
        }
        let hangs = matches!(
            sickness,
            Sync | SyncBacklog
                | FlushHangs
                | ReadsHang
                | ScrubHangs
                | RepairHangs
                | InstallHangs
                | RecordHangs
        );
        for _ in 0..case.members {
            let index = testbed.add_member()?;
            testbed.member(index).flags.extend(flags(case));
            // A testbed's disk costs more CPU time than files in memory.
            if index != SICK || !hangs {
                testbed.member(index).data_dir = memory.join(format!("{index}/data"));
            }
        }
        let mut site = Site::start(testbed, Security::Tls).await?;
        // A slow link must need longer than the fault for a copy of the state.
        let is_large = matches!(sickness, Repair | Wipe | Snapshot | SnapshotRestart | ReadsHang);
        site.populate(if is_large { 6000 } else { 10 }).await?;
        match sickness {
            // A restart empties the member's cache.
            ReadsHang => site.restart(SICK).await?,
            Transition | Diverged => {
                site.elect(SICK + 1).await?;
                site.replace(&server.path).await?;
                site.promote().await?;
                site.wait_serving(SICK).await?;
            }
            _ => {}
        }
        site.elect(case.leader()).await?;
        Ok(Self {
            site,
            case,
            server,
            filler: File::create(volume.join("filler"))?,
            onsets: Vec::new(),
            seen: BTreeSet::new(),
        })
    }

    /// Returns the modes that the fault should have produced, but did not.
    pub(super) fn missing_modes(&self) -> Vec<&'static str> {
        let mut missing = if self.server.cairn { self.case.sickness.modes().to_vec() } else { Vec::new() };
        if matches!(self.case.sickness, Snapshot | SnapshotRestart) {
            missing.push("receiving_snapshot");
        }
        missing.retain(|mode| !self.seen.contains(*mode));
        // FUSE does not tell which pages are cached, so the speed of the last reads selects one of the two modes.
        if self.case.sickness == ReadsHang && missing.len() == 1 {
            missing.clear();
        }
        missing
    }

    /// Returns the time from which no request of any client may fail, if the fault is one of the disk.
    pub(crate) fn unnoticed_from(&self) -> Option<SystemTime> {
        let sickness = self.case.sickness;
        let hits_disk =
            sickness.fills_disk() || matches!(sickness, Sync | SyncBacklog | ReadsHang | Repair | Wipe);
        self.onsets.last().filter(|_| hits_disk).map(|onset| *onset + GRACE)
    }

    pub(crate) async fn inject(&mut self) -> Result<()> {
        if self.case.sickness == ScrubHangs {
            self.site.cache_keys().await?;
        }
        self.onsets.push(SystemTime::now());
        let database = self.site.sick().data_dir.join("member/snap/db");
        let sickness = self.case.sickness;
        match sickness {
            Kill => self.fault(&Fault::Kill(SICK)),
            Rolling => {
                self.site.restart(SICK).await?;
                for index in SICK + 1..self.case.members {
                    sleep(GRACE + ELECTION_TIMEOUT).await;
                    self.onsets.push(SystemTime::now());
                    self.site.restart(index).await?;
                }
                Ok(())
            }
            Cut | Transition => self.set_links(Loss::Packets),
            Refused => {
                self.set_links(Loss::Connections)?;
                // The router resets only the sender's end, so the connections from the peers would stay open.
                let wrapper = &self.site.sick().wrapper;
                let abort = ["ss", "--kill", "--tcp", "sport = :2380"];
                programs::output(programs::command(&wrapper[0]).args(&wrapper[1..]).args(abort)).map(drop)
            }
            SlowLink => self.set_links(Loss::Bandwidth),
            Reserve | FlushFails | Exhausted => self.fill_disk().await,
            DiskFull => {
                self.fill_disk().await?;
                // These writes use up the rest of the log.
                self.site.write_ballast(6, MEGABYTE).await
            }
            Sync => self.fault(&Fault::HungDisk(SICK)),
            SyncBacklog => {
                self.fault(&Fault::HungDisk(SICK))?;
                self.site.write_ballast(3, MEGABYTE).await
            }
            FlushHangs => self.fill_memory().await,
            ReadsHang | ScrubHangs => {
                self.fault(&Fault::SlowCalls(SICK, Calls::Reads, Duration::MAX))?;
                // This drops the file from the kernel's cache.
                let input = format!("if={}", database.display());
                programs::output(programs::command("dd").args([&input, "iflag=nocache", "count=0"])).map(drop)
            }
            Repair | RepairHangs => {
                // etcd would rebuild its database from a log that was never trimmed.
                self.site.write_ballast(60, 1).await?;
                self.onsets = vec![SystemTime::now()];
                self.fault(&Fault::Kill(SICK))?;
                programs::output(programs::command("rm").arg(&database))?;
                self.come_back().await
            }
            Wipe => {
                self.fault(&Fault::Kill(SICK))?;
                fs::remove_dir_all(&self.site.sick().data_dir)?;
                self.site.testbed.member(SICK).existing = true;
                self.come_back().await
            }
            LogCut => {
                self.fault(&Fault::Kill(SICK))?;
                let segment = control::wal_segments(self.site.sick())?.pop();
                programs::output(programs::command("truncate").arg("--size=32K").args(segment))?;
                self.set_links(Loss::Connections)?;
                self.site.testbed.start(SICK)
            }
            Snapshot | SnapshotRestart | InstallHangs | RecordHangs => {
                match sickness {
                    SnapshotRestart => self.fault(&Fault::Kill(SICK))?,
                    _ => self.set_links(Loss::Connections)?,
                }
                // The leader drops the entries that the member lacks.
                for _ in 0..15 {
                    self.site.write_ballast(8, 1).await?;
                    sleep(POLL_INTERVAL).await;
                }
                self.come_back().await
            }
            Learner | Shadow => self.site.replace(&self.server.path).await,
            LearnerRemoved => {
                self.site.replace(&self.server.path).await?;
                self.wait_for_mode("learner").await?;
                sleep(GRACE).await;
                self.onsets.push(SystemTime::now());
                self.site.replace(&self.server.path).await
            }
            Diverged => {
                let request = Request::new("PUT", &format!("{}/v2/keys/a", self.site.peer().url));
                send_once(&self.site.dialer, &request).await.map(drop).map_err(Error::new)
            }
        }
    }

    /// Lets the member fetch a state, and keeps it from finishing.
    async fn come_back(&mut self) -> Result<()> {
        let is_link_slow = matches!(self.case.sickness, Repair | Wipe | Snapshot | SnapshotRestart);
        if is_link_slow {
            self.set_links(Loss::Bandwidth)?;
        } else {
            // Each step then lasts long enough to be seen and stopped.
            self.fault(&Fault::SlowCalls(SICK, Calls::LogSyncs, 7 * POLL_INTERVAL))?;
            self.site.testbed.replace(&Fault::Partition(Vec::new(), Loss::Packets))?;
        }
        if !self.site.sick().is_running() {
            self.site.testbed.start(SICK)?;
        }
        if !is_link_slow {
            let modes = if self.server.cairn { self.case.sickness.modes() } else { &[] };
            for mode in modes {
                self.wait_for_mode(mode).await?;
            }
            self.fault(&Fault::SlowCalls(SICK, Calls::LogSyncs, Duration::MAX))?;
        }
        Ok(())
    }

    /// Writes until the member has used up the space that it had set aside. The fault begins with the last write.
    async fn fill_disk(&mut self) -> Result<()> {
        let (mode, deadline) = (self.case.sickness.modes()[0], Deadline::after(FILL_TIMEOUT));
        let block = vec![0; MEGABYTE];
        while self.filler.write_all(&block).is_ok() {}
        while self.site.sick().is_running() && !self.look().await.contains(mode) {
            self.onsets = vec![SystemTime::now()];
            // The filler also takes the reserve that the member releases.
            while self.case.sickness != Reserve && self.filler.write_all(&block).is_ok() {}
            self.site.write_ballast(1, MEGABYTE).await?;
            sleep(POLL_INTERVAL).await;
            deadline.pause_async(mode).await?;
        }
        Ok(())
    }

    /// Blocks the member's flushes, and writes until it stops applying. The fault begins with that stop.
    async fn fill_memory(&mut self) -> Result<()> {
        self.fault(&Fault::SlowCalls(SICK, Calls::DatabaseSyncs, Duration::MAX))?;
        self.site.write_ballast(1, MEGABYTE).await?;
        // This request stores the value again, without the cost of sending it.
        let copy = pb::PutRequest { key: "ballast".into(), ignore_value: true, ..Default::default() };
        let deadline = Deadline::after(TIMEOUT);
        while !self.look().await.iter().any(|mode| mode.starts_with("apply_")) {
            self.onsets = vec![SystemTime::now() - ELECTION_TIMEOUT];
            for _ in 0..5 {
                self.site.peer().put_with(copy.clone()).await;
            }
            sleep(POLL_INTERVAL).await;
            deadline.pause_async("apply_lags").await?;
        }
        Ok(())
    }

    /// Lets the fault last.
    pub(crate) async fn hold(&mut self) -> Result<()> {
        let (start, mut written) = (Instant::now(), 0);
        let end = start + if self.case.sickness == Rolling { GRACE } else { FAULT_TIME };
        while Instant::now() < end {
            self.look().await;
            if self.case.sickness == SlowLink {
                // The writes need twice the link's bandwidth, however long each takes.
                let due = start.elapsed().as_millis() as usize / 50;
                self.site.write_ballast(due - written, 30_000).await?;
                written = due;
            }
            sleep(4 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn heal(&mut self) -> Result<()> {
        self.filler.set_len(0)?;
        self.site.testbed.heal()?;
        match self.case.sickness {
            Learner | LearnerRemoved | Shadow => self.site.promote().await,
            // Cairn cannot follow a cluster that has had v2 keys.
            Diverged => {
                self.onsets.push(SystemTime::now());
                self.site.replace(&programs::etcd()?).await?;
                self.site.promote().await
            }
            _ if self.site.testbed.has_exited(SICK) => self.site.testbed.start(SICK),
            _ => Ok(()),
        }
    }

    async fn wait_for_mode(&mut self, mode: &str) -> Result<()> {
        let deadline = Deadline::after(TIMEOUT / 2);
        while !self.look().await.contains(mode) {
            sleep(POLL_INTERVAL).await;
            deadline.pause_async(mode).await?;
        }
        Ok(())
    }

    /// Returns the member's current modes, and records them.
    async fn look(&mut self) -> BTreeSet<String> {
        let modes = self.site.modes().await;
        self.seen.extend(modes.iter().cloned());
        modes
    }

    fn fault(&mut self, fault: &Fault) -> Result<()> {
        self.site.testbed.inject(fault)
    }

    /// Sets what the links between the sick member and its peers lose.
    fn set_links(&mut self, loss: Loss) -> Result<()> {
        self.site
            .testbed
            .replace(&Fault::cut_one_way(self.case.members, loss, |from, to| from == SICK || to == SICK))
    }
}

fn flags(case: Case) -> impl Iterator<Item = String> {
    let mut flags = vec!["--strict-reconfig-check=false"];
    match case.sickness {
        Snapshot | SnapshotRestart | InstallHangs | RecordHangs | Repair | RepairHangs => {
            flags.extend(["--snapshot-count=20", "--snapshot-catchup-entries=20"]);
        }
        ScrubHangs => flags.push("--scrub-interval=1s"),
        Diverged => flags.push("--enable-v2"),
        _ => {}
    }
    flags.into_iter().map(str::to_owned)
}
