//! The accidents, and how each is brought about. The same steps work on the files of Cairn and of etcd.

use std::path::Path;
use std::{fmt, fs};

use cairn_core::rng::Rng;
use cairn_harness::{Cluster, Deadline, Error, Result, TIMEOUT};

use crate::control;
use crate::damage::VICTIM;
use crate::damage::data::Data;
use crate::damage::effect::{Effect, Kind};
use crate::damage::image::{BLOCK, Image, is_log};
use crate::testbed::{Disk, sandbox};

const DATABASE: &str = "member/snap/db";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    /// Damage to the log block that has one of the recent writes.
    Log(Kind, Victim),
    /// Zeros in the database block that has a current value.
    DamagedDatabase(Victim),
    MissingDatabase(Victim),
    EmptyVolume,
    /// The first member of a cluster that has grown loses its volume. Its flags name no peer.
    EmptyFirstVolume,
    /// A follower gets its directory of an earlier time.
    RolledBackVolume,
    FullDisk,
    /// Two of three members lose their volumes. The victim is the survivor.
    LostQuorum,
}

/// The member that an accident hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victim {
    /// A single member after SIGTERM, whose database has every write.
    Stopped,
    /// A single member after SIGKILL, which has its recent writes only in the log.
    Killed,
    /// A follower after SIGKILL, whose two peers keep running.
    Follower,
}

/// The situation after an accident, in which the victim is not running.
pub(super) struct Scene {
    pub(super) data: Data,
    /// The victim's files before the accident, and the damaged blocks.
    pub(super) damaged: Option<(Image, Effect)>,
    _disk: Option<Disk>,
}

impl Scene {
    /// Returns whether a write is only in the damaged blocks. On a busy host, a flush may precede the SIGKILL.
    pub(super) fn has_lost_a_write(&self) -> bool {
        let Some((image, effect)) = &self.damaged else { return false };
        let mut puts = self.data.writes[self.data.recent..].iter().filter(|write| write.is_put);
        puts.any(|put| image.find(&put.text).into_iter().all(|(file, bytes)| effect.touches(file, bytes)))
    }
}

impl Accident {
    pub(super) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for kind in [Kind::Zeros, Kind::Cut, Kind::Unreadable, Kind::Torn] {
            all.extend(
                [Victim::Stopped, Victim::Killed, Victim::Follower].map(|victim| Self::Log(kind, victim)),
            );
        }
        for accident in [Self::DamagedDatabase, Self::MissingDatabase] {
            all.extend([Victim::Stopped, Victim::Follower].map(accident));
        }
        all.extend([Self::EmptyVolume, Self::EmptyFirstVolume, Self::RolledBackVolume]);
        all.extend([Self::FullDisk, Self::LostQuorum]);
        all
    }

    pub(super) fn victim(self) -> Victim {
        match self {
            Self::Log(_, victim) | Self::DamagedDatabase(victim) | Self::MissingDatabase(victim) => victim,
            Self::FullDisk => Victim::Stopped,
            _ => Victim::Follower,
        }
    }

    pub(super) fn initial_size(self) -> usize {
        if self.victim() == Victim::Follower && self != Self::EmptyFirstVolume { 3 } else { 1 }
    }

    /// Starts the cluster, writes the data and causes the accident.
    pub(super) async fn cause(self, cluster: &mut Cluster, seed: u64) -> Result<Scene> {
        cluster.start_all_async().await?;
        let (mut data, earlier) = Data::write_older(cluster, seed).await?;
        if self == Self::EmptyFirstVolume {
            grow(cluster).await?;
            grow(cluster).await?;
        }
        if self.victim() == Victim::Follower {
            cluster.move_leader(VICTIM + 1).await?;
        }
        data.write_recent(cluster).await?;
        // This write is an overwrite, and acknowledged writes follow it.
        let value = data.writes[data.recent + 1].text.clone();
        let victim = &mut cluster.members[VICTIM];
        if self == Self::LostQuorum {
            // A follower acknowledges a write that the two others have stored, and no recovery could find that write.
            let (last, deadline) = (&data.writes[data.writes.len() - 1].text, Deadline::after(TIMEOUT));
            while !Image::capture(&victim.data_dir).is_ok_and(|image| !image.find(last).is_empty()) {
                deadline.pause_async("the survivor to store the last write").await?;
            }
        }
        if self.victim() == Victim::Stopped || matches!(self, Self::DamagedDatabase(_)) {
            control::terminate(victim).await?;
            data.recent = data.writes.len();
        }
        victim.kill();
        let (directory, mut damaged) = (victim.data_dir.clone(), None);
        match self {
            Self::Log(kind, _) => damaged = Some(damage_value(&directory, &value, kind, is_log, seed)?),
            Self::DamagedDatabase(_) => {
                let is_database = |file: &Path| file == Path::new(DATABASE);
                damaged = Some(damage_value(&directory, &value, Kind::Zeros, is_database, seed)?);
            }
            Self::MissingDatabase(_) => fs::remove_file(directory.join(DATABASE))?,
            Self::EmptyVolume | Self::EmptyFirstVolume => fs::remove_dir_all(&directory)?,
            Self::RolledBackVolume => {
                fs::remove_dir_all(&directory)?;
                earlier[earlier.len() - 1].restore(&directory)?;
            }
            Self::LostQuorum => {
                for member in &mut cluster.members[VICTIM + 1..] {
                    member.kill();
                    fs::remove_dir_all(&member.data_dir)?;
                }
            }
            Self::FullDisk => {}
        }
        let disk = damaged.as_ref().map(|(_, effect)| effect.apply(&mut cluster.members[VICTIM]));
        Ok(Scene { data, damaged, _disk: disk.transpose()?.flatten() })
    }
}

/// Returns the damage to the blocks in which the copies of `value` start, in the file that `is_target` selects. A
/// database may have outdated copies too, so all blocks from the first to the last copy are affected.
fn damage_value(
    directory: &Path,
    value: &str,
    kind: Kind,
    is_target: fn(&Path) -> bool,
    seed: u64,
) -> Result<(Image, Effect)> {
    let image = Image::capture(directory)?;
    let copies: Vec<_> = image.find(value).into_iter().filter(|(file, _)| is_target(file)).collect();
    let effect = copies.first().zip(copies.last()).and_then(|((file, first), (_, last))| {
        let last = if is_log(file) { first } else { last };
        let blocks = first.start / BLOCK..last.start / BLOCK + 1;
        let mut rng = Rng::new(seed);
        // Garbage may hit only the padding of a block.
        std::iter::from_fn(|| Effect::new(kind, [&image, &image], file, blocks.clone(), &mut rng))
            .find(|effect| !effect.spares(value))
    });
    let effect = effect.ok_or_else(|| Error::new("the file does not contain the value"))?;
    Ok((image, effect))
}

/// Adds a voter.
async fn grow(cluster: &mut Cluster) -> Result<()> {
    let index = sandbox::add_member(cluster);
    cluster.announce(&cluster.members[index], false).await?;
    let member = &mut cluster.members[index];
    member.spawn()?;
    member.wait_healthy_async(TIMEOUT).await.map(drop)
}

impl fmt::Display for Accident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Log(Kind::Zeros | Kind::OldData, _) => "lost log block",
            Self::Log(Kind::Cut, _) => "log cut short",
            Self::Log(Kind::Unreadable, _) => "EIO in the log",
            Self::Log(Kind::Torn, _) => "torn write",
            Self::DamagedDatabase(_) => "damaged database",
            Self::MissingDatabase(_) => "missing database",
            Self::EmptyVolume => return f.write_str("empty volume"),
            Self::EmptyFirstVolume => return f.write_str("empty volume, first member"),
            Self::RolledBackVolume => return f.write_str("rolled-back volume"),
            Self::FullDisk => return f.write_str("full disk"),
            Self::LostQuorum => return f.write_str("lost quorum"),
        };
        let victim = match self.victim() {
            Victim::Stopped => "single, stopped",
            Victim::Killed => "single, killed",
            Victim::Follower => "one of three",
        };
        write!(f, "{name}, {victim}")
    }
}
