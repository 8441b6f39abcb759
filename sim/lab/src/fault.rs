//! The faults, their notation in `--replay`, and the faults that a seed draws.
//!
//! Times count from the start of the copies, and are whole milliseconds, so that the notation loses nothing.

use std::fmt;
use std::str::FromStr;

use cairn_core::rng::Rng;
use cairn_sim::time::{MS, SECOND};
use clap::ValueEnum;

use crate::seconds;

/// A seed draws up to this many faults for a short program.
const COUNT_BASE: u64 = 5;
/// The limit grows by one fault for each such period that the program runs.
const COUNT_PERIOD: u64 = 3 * SECOND;
/// The notation of an empty list.
const NONE: &str = "none";

/// A machine. Numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// The machine of a copy of the user's program.
    Copy(u8),
    /// The machine of a server.
    Member(u8),
}

/// What a fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// Kills a copy, and starts it again with its files
    KillCopy,
    /// Freezes a copy while its clock runs
    PauseCopy,
    /// Drops all packets from and to a copy
    PartitionCopy,
    /// Drops the packets to a copy, while its requests still arrive
    DropReplies,
    /// Kills a member, and starts it again with its data
    KillMember,
    /// Freezes a member
    PauseMember,
    /// Cuts a member off from the other members, while the copies still reach it
    PartitionMember,
    /// Discards the store's history up to the current revision
    Compact,
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What the fault does.
    pub kind: Kind,
    /// `None` for a compaction.
    pub host: Option<Host>,
    /// The start.
    pub at: u64,
    /// 0 for a compaction.
    pub duration: u64,
}

/// Faults in the order of their starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults(pub Vec<Fault>);

/// All that differs between two runs of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Decides the latencies, the order of threads and the programs' random numbers.
    pub seed: u64,
    /// The faults to inject.
    pub faults: Faults,
}

/// The limits within which seeds draw their faults.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The allowed kinds; at least one.
    pub kinds: Vec<Kind>,
    /// The number of copies.
    pub copies: u8,
    /// The number of members.
    pub members: u8,
    /// How long the program runs without faults.
    pub period: u64,
    /// The longest duration of a fault.
    pub duration_max: u64,
}

impl Kind {
    /// Returns the machine with this number, among those that the kind can hit.
    fn host(self, number: u8) -> Option<Host> {
        match self {
            Self::KillCopy | Self::PauseCopy | Self::PartitionCopy | Self::DropReplies => {
                Some(Host::Copy(number))
            }
            Self::KillMember | Self::PauseMember | Self::PartitionMember => Some(Host::Member(number)),
            Self::Compact => None,
        }
    }

    /// Returns the predicate of a sentence about the fault's host.
    pub(crate) fn effect(self) -> &'static str {
        match self {
            Self::KillCopy | Self::KillMember => "is killed and stays down",
            Self::PauseCopy | Self::PauseMember => "is paused",
            Self::PartitionCopy => "is cut off from the network",
            Self::DropReplies => "receives no packets",
            Self::PartitionMember => "is cut off from the other members",
            Self::Compact => "is compacted",
        }
    }
}

impl Fault {
    /// Returns when the fault heals.
    pub fn end(&self) -> u64 {
        self.at + self.duration
    }

    /// Describes the fault without its host and its start.
    pub(crate) fn effect(&self) -> String {
        match self.host {
            Some(_) => format!("{} for {} s", self.kind.effect(), seconds::short(self.duration)),
            None => self.kind.effect().to_owned(),
        }
    }
}

impl Limits {
    /// Draws the faults of a seed.
    pub fn draw(&self, seed: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let count = 1 + rng.below(COUNT_BASE + self.period / COUNT_PERIOD);
        let mut starts: Vec<u64> = (0..count).map(|_| draw_time(rng, self.period)).collect();
        starts.sort_unstable();
        let mut faults = Vec::new();
        let mut delay = 0;
        for start in starts {
            let fault = self.draw_fault(rng, start + delay);
            faults.push(fault);
            // A compaction matters most to a client that has fallen behind.
            if fault.host.is_some() && self.kinds.contains(&Kind::Compact) && rng.chance(1, 3) {
                let at = fault.at + draw_time(rng, fault.duration);
                faults.push(Fault { kind: Kind::Compact, host: None, at, duration: 0 });
            }
            // A fault may stall the program. Without this delay, no fault would hit a short program while it recovers.
            if rng.chance(1, 4) {
                delay += fault.duration;
            }
        }
        faults.sort_by_key(|fault| fault.at);
        Plan { seed, faults: Faults(faults) }
    }

    fn draw_fault(&self, rng: &mut Rng, at: u64) -> Fault {
        let kind = self.kinds[rng.below(self.kinds.len() as u64) as usize];
        let hosts = match kind.host(1) {
            Some(Host::Copy(_)) => self.copies,
            Some(Host::Member(_)) => self.members,
            None => return Fault { kind, host: None, at, duration: 0 },
        };
        let host = kind.host(1 + rng.below(hosts.into()) as u8);
        let duration = MS + draw_time(rng, self.duration_max);
        Fault { kind, host, at, duration }
    }
}

fn draw_time(rng: &mut Rng, bound: u64) -> u64 {
    rng.below(bound / MS) * MS
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(number) => write!(f, "copy {number}"),
            Self::Member(number) => write!(f, "member {number}"),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = seconds::short(self.at);
        match self.host {
            Some(Host::Copy(number) | Host::Member(number)) => {
                write!(f, "{}:{number}@{at}+{}", self.kind, seconds::short(self.duration))
            }
            None => write!(f, "{}@{at}", self.kind),
        }
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("\"{text}\" is neither KIND:NUMBER@START+DURATION nor compact@START");
        let (subject, times) = text.split_once('@').ok_or_else(malformed)?;
        if subject == Kind::Compact.to_string() {
            return Ok(Self { kind: Kind::Compact, host: None, at: seconds::parse(times)?, duration: 0 });
        }
        let (name, number) = subject.split_once(':').ok_or_else(malformed)?;
        let (at, duration) = times.split_once('+').ok_or_else(malformed)?;
        let kind = Kind::from_str(name, false).map_err(|_| format!("\"{name}\" is not a kind of fault"))?;
        let number = number.parse().map_err(|_| malformed())?;
        let host = kind.host(number).ok_or_else(malformed)?;
        Ok(Self { kind, host: Some(host), at: seconds::parse(at)?, duration: seconds::parse(duration)? })
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<String> = self.0.iter().map(Fault::to_string).collect();
        if faults.is_empty() { f.write_str(NONE) } else { f.write_str(&faults.join(",")) }
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == NONE {
            return Ok(Self::default());
        }
        let mut faults: Vec<Fault> = text.split(',').map(str::parse).collect::<Result<_, _>>()?;
        faults.sort_by_key(|fault| fault.at);
        Ok(Self(faults))
    }
}
