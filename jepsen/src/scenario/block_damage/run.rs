//! Creates the directories of a setup, and runs one case on copies of them.
//!
//! Of three members, only the victim and the witness have the recent writes. The victim starts together with the third
//! member, and the witness follows later. A victim that forgot an acknowledgement would elect a leader without these
//! writes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::wal::WalOptions;
use cairn_harness::{Cluster, Deadline, Error, Member, Result, TIMEOUT};

use super::table::Ending;
use crate::control;
use crate::damage::data::Data;
use crate::damage::effect::Effect;
use crate::damage::image::{Image, is_log};
use crate::damage::observe::{self, QUICK_SCRUB, Start};
use crate::damage::{VICTIM, operator};
use crate::testbed::sandbox;

const FLAGS: [&str; 3] = ["--heartbeat-interval=40", "--election-timeout=200", QUICK_SCRUB];
const WITNESS: usize = 1;
const LAGGING: usize = 2;
/// How long the other two members have for an election without the witness.
const WITNESS_DELAY: Duration = Duration::from_millis(1_200);
/// How often the directories are created again because a flush came before the SIGKILL.
const BUILD_ATTEMPTS_MAX: usize = 5;

/// The size of the cluster, and the way in which the victim ended before the damage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    size: usize,
    killed: bool,
}

impl Setup {
    pub(super) const ALL: [Self; 4] = [
        Self { size: 1, killed: false },
        Self { size: 1, killed: true },
        Self { size: 3, killed: false },
        Self { size: 3, killed: true },
    ];
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = if self.size == 1 { "single" } else { "three" };
        write!(f, "{size} {}", if self.killed { "killed" } else { "stopped" })
    }
}

/// The undamaged directories of a setup.
pub(super) struct Fixture {
    pub(super) setup: Setup,
    /// The directory of each member.
    pub(super) images: Vec<Image>,
    /// The victim's directory at earlier times.
    pub(super) earlier: Vec<Image>,
    binary: PathBuf,
    data: Data,
}

impl Fixture {
    pub(super) async fn build(binary: PathBuf, setup: Setup, seed: u64) -> Result<Self> {
        sandbox::run(async move |directory| {
            for _ in 0..BUILD_ATTEMPTS_MAX {
                let fixture = Self::write(&directory, binary.clone(), setup, seed).await?;
                let last = fixture.data.writes.last().expect("the data has writes");
                let copies = fixture.images[VICTIM].find(&last.text);
                if copies.iter().map(|(file, _)| is_log(file)).min() == Some(setup.killed) {
                    return Ok(fixture);
                }
            }
            Err(Error::new(format!("{setup}: the last write must be in the database after a stop only")))
        })
        .await
    }

    async fn write(directory: &Path, binary: PathBuf, setup: Setup, seed: u64) -> Result<Self> {
        let mut cluster = sandbox::cluster(directory, &binary, setup.size, &FLAGS)?;
        cluster.start_all_async().await?;
        for member in &cluster.members {
            wait_for_preallocation(member).await?;
        }
        let (mut data, earlier) = Data::write_older(&mut cluster, seed).await?;
        if setup.size > 1 {
            // The victim is the leader in one of the two setups, and the seed decides in which.
            let leader = if setup.killed == seed.is_multiple_of(2) { VICTIM } else { WITNESS };
            cluster.move_leader(leader).await?;
            control::terminate(&mut cluster.members[LAGGING]).await?;
        }
        data.write_recent(&cluster).await?;
        if !setup.killed {
            control::terminate(&mut cluster.members[VICTIM]).await?;
            data.recent = data.writes.len();
        }
        cluster.kill_all();
        let images = cluster.members.iter().map(|member| Image::capture(&member.data_dir));
        Ok(Self { setup, images: images.collect::<Result<_>>()?, earlier, binary, data })
    }

    /// Runs one case in a sandbox of its own.
    pub(super) async fn run(self: Arc<Self>, effect: Effect) -> Result<Ending> {
        sandbox::run(async move |directory| {
            let mut cluster = sandbox::cluster(&directory, &self.binary, self.setup.size, &FLAGS)?;
            for (image, member) in self.images.iter().zip(&cluster.members) {
                image.restore(&member.data_dir)?;
            }
            let _disk = effect.apply(&mut cluster.members[VICTIM])?;
            let outcome = self.recover(&mut cluster, &effect).await;
            observe::check_no_panic(&cluster).and(outcome).map_err(|error| error.with(cluster.log_tails()))
        })
        .await
    }

    async fn recover(&self, cluster: &mut Cluster, effect: &Effect) -> Result<Ending> {
        let mut data = self.data.clone();
        let [victim, witness, lagging] = &mut cluster.members[..] else {
            if observe::start(&mut cluster.members[VICTIM], &mut data).await? == Start::Serves {
                return Ok(served(&cluster.members[VICTIM]));
            }
            let lost = operator::salvage(cluster, &mut data, Some((&self.images[VICTIM], effect))).await?;
            return Ok(if lost == 0 { Ending::Salvaged } else { Ending::SalvagedWithLoss });
        };
        lagging.spawn()?;
        let start_witness = async {
            tokio::time::sleep(WITNESS_DELAY).await;
            witness.spawn()?;
            std::future::pending().await
        };
        let start = tokio::select! {
            start = observe::start(victim, &mut data) => start?,
            failed = start_witness => return failed,
        };
        if witness.pid().is_none() && start != Start::Serves {
            witness.spawn()?;
        }
        for peer in [witness, lagging].into_iter().filter(|peer| peer.pid().is_some()) {
            peer.process().check_running()?;
        }
        match start {
            Start::Serves => Ok(served(victim)),
            Start::Refused => operator::replace(cluster, &mut data).await.map(|()| Ending::Replaced),
            Start::Alarm => Err(Error::new("a member with peers has raised the CORRUPT alarm")),
        }
    }
}

fn served(member: &Member) -> Ending {
    if observe::has_repaired(member) { Ending::Repaired } else { Ending::Served }
}

/// Waits until a member has its active log file and a spare one at their full size, as a member in use does.
async fn wait_for_preallocation(member: &Member) -> Result<()> {
    let (deadline, size) = (Deadline::after(TIMEOUT), WalOptions::default().segment_bytes);
    loop {
        let files = std::fs::read_dir(member.data_dir.join("member/wal"))?.flatten();
        if files.filter(|file| file.metadata().is_ok_and(|metadata| metadata.len() >= size)).count() >= 2 {
            return Ok(());
        }
        deadline.pause_async("the preallocation of the log").await?;
    }
}
