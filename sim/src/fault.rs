//! The kinds of faults and their probabilities. The [`nemesis`](crate::nemesis) injects them.

use cairn_core::rng::Rng;

use crate::random::{choose, sometimes};

/// A kind of fault. The order of the variants affects the trace hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The process is killed, possibly with a power loss.
    Crash,
    /// The process is killed between two of its next outputs.
    CrashInDrain,
    /// The process is killed during one of its next disk operations.
    CrashAtSync,
    /// All processes are killed at once.
    CrashAll,
    /// The process is killed repeatedly, shortly after each start.
    RestartStorm,
    /// The process is suspended.
    Pause,
    /// The event loop takes 100 times longer to notice an input.
    SlowCpu,
    /// The clock jumps forward by up to 5 s.
    ClockStep,
    /// The clock jumps forward many times, by up to 200 ms each.
    ClockStrobe,
    /// The leader is asked to transfer its leadership.
    MoveLeader,
    /// The members are split into two groups that cannot communicate.
    Partition,
    /// A partition that drops messages in one direction only.
    OneWay,
    /// Two members cannot reach each other, but both reach all others.
    NonTransitive,
    /// All links of the leader are cut.
    IsolateLeader,
    /// All links of one member are cut. Sometimes the member is also flooded with requests.
    IsolateOne,
    /// Members are isolated one after another, and reconnected in a different order.
    Swizzle,
    /// The links between two groups buffer their messages until the fault ends.
    Clog,
    /// The links between two groups have a low bandwidth.
    Throttle,
    /// The connections between two members are reset.
    Reset,
    /// A one-way partition that the senders do not notice.
    HalfOpen,
    /// Disk jobs take 20 times longer.
    SlowDisk,
    /// New disk jobs do not finish until the fault ends.
    StuckDisk,
    /// The disk has little or no free space.
    FullDisk,
    /// The next sync fails, and its data is not written.
    SyncFails,
    /// One read of the database returns data from a wrong offset.
    ReadMisdirected,
    /// A sector becomes unreadable. This and all later variants [damage](Fault::damages) durable data.
    ReadFails,
    /// Bits flip in a sector.
    BitRot,
    /// A sector reverts to its previous contents.
    WriteLost,
    /// A write is lost, and overwrites another sector instead.
    WriteMisdirected,
    /// A file disappears.
    FileMissing,
    /// A file gets a temporary name again.
    FileRenamedBack,
    /// A file loses its end.
    FileTruncated,
    /// Garbage is appended to a file.
    FileExtended,
    /// The database reverts to an older version, and the log does not.
    Rollback,
    /// All files are deleted.
    Wipe,
}

impl Fault {
    /// All variants, in order.
    pub const ALL: [Self; 35] = [
        Self::Crash,
        Self::CrashInDrain,
        Self::CrashAtSync,
        Self::CrashAll,
        Self::RestartStorm,
        Self::Pause,
        Self::SlowCpu,
        Self::ClockStep,
        Self::ClockStrobe,
        Self::MoveLeader,
        Self::Partition,
        Self::OneWay,
        Self::NonTransitive,
        Self::IsolateLeader,
        Self::IsolateOne,
        Self::Swizzle,
        Self::Clog,
        Self::Throttle,
        Self::Reset,
        Self::HalfOpen,
        Self::SlowDisk,
        Self::StuckDisk,
        Self::FullDisk,
        Self::SyncFails,
        Self::ReadMisdirected,
        Self::ReadFails,
        Self::BitRot,
        Self::WriteLost,
        Self::WriteMisdirected,
        Self::FileMissing,
        Self::FileRenamedBack,
        Self::FileTruncated,
        Self::FileExtended,
        Self::Rollback,
        Self::Wipe,
    ];

    /// Returns whether the fault destroys or corrupts durable data.
    pub fn damages(self) -> bool {
        self >= Self::ReadFails
    }

    /// Returns the fault's weight as a targeted fault. Kinds that rarely hit a rare activity by chance weigh
    /// more. A run with damage targets only damage, because other runs cover the other kinds.
    fn targeted_weight(self, damage: bool) -> u64 {
        match self {
            // A rollback needs an old disk image, which often does not exist.
            Self::Rollback => 60,
            _ if self.damages() => 12,
            _ if damage => 0,
            Self::ClockStep | Self::ClockStrobe => 12,
            Self::CrashAll | Self::RestartStorm | Self::Swizzle => 4,
            _ => 1,
        }
    }

    /// Returns whether the fault needs a second member.
    fn needs_peers(self) -> bool {
        (Self::MoveLeader..=Self::HalfOpen).contains(&self)
    }
}

/// The relative probability of each kind, as a random fault and as a targeted fault. A weight of 0 disables
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weights {
    random: [u64; Fault::ALL.len()],
    targeted: [u64; Fault::ALL.len()],
    allowed: [bool; Fault::ALL.len()],
}

impl Weights {
    /// Returns weights that disable all faults.
    pub fn none() -> Self {
        let none = [0; Fault::ALL.len()];
        Self { random: none, targeted: none, allowed: [false; Fault::ALL.len()] }
    }

    /// Draws the weights of a run. Each run omits about half of the kinds, which makes rare combinations more
    /// likely (swarm testing, Groce et al., ISSTA'12).
    pub fn draw(rng: &mut Rng, members: usize, damage: bool, clocks: bool) -> Self {
        let mut weights = Self::none();
        for fault in Fault::ALL {
            let max = match fault {
                Fault::CrashAll | Fault::RestartStorm => 2,
                _ => 6,
            };
            let drawn = sometimes(rng, max);
            let clock = matches!(fault, Fault::ClockStep | Fault::ClockStrobe);
            let allowed =
                (!fault.needs_peers() || members > 1) && (!fault.damages() || damage) && (!clock || clocks);
            weights.allowed[fault as usize] = allowed;
            if allowed {
                weights.random[fault as usize] = drawn;
                weights.targeted[fault as usize] = fault.targeted_weight(damage);
            }
        }
        weights.random[Fault::Crash as usize] += 1;
        weights
    }

    /// Draws a random fault. Returns `None` if all faults are disabled.
    pub fn choose(&self, rng: &mut Rng) -> Option<Fault> {
        draw(rng, &self.random)
    }

    /// Draws a fault for a member that has started a rare activity.
    pub fn choose_targeted(&self, rng: &mut Rng) -> Option<Fault> {
        draw(rng, &self.targeted)
    }

    /// Returns whether the run allows a fault.
    pub fn allows(&self, fault: Fault) -> bool {
        self.allowed[fault as usize]
    }

    /// Draws one of the faults that the run allows, with equal probabilities.
    pub fn choose_allowed(&self, rng: &mut Rng) -> Option<Fault> {
        draw(rng, &self.allowed.map(u64::from))
    }

    /// Disables damage as a random fault. It remains possible as a targeted fault.
    pub fn restrict_damage_to_targeted(&mut self) {
        Fault::ALL
            .into_iter()
            .filter(|fault| fault.damages())
            .for_each(|fault| self.random[fault as usize] = 0);
    }
}

fn draw(rng: &mut Rng, weights: &[u64]) -> Option<Fault> {
    let total: u64 = weights.iter().sum();
    (total > 0).then(|| Fault::ALL[choose(rng, weights)])
}
