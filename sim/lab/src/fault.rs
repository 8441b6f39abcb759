//! The faults, and their notation in `--replay`.
//!
//! The times of a plan are whole milliseconds, so that the notation loses nothing.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

use crate::seconds;
use crate::step::{self, Step};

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
    /// `None` for a compaction, and for a fault that hits the copy which makes the step.
    pub host: Option<Host>,
    /// The step at which the fault is aimed.
    pub step: Option<Step>,
    /// The start, counted from the step, or else from the start of the copies.
    pub at: u64,
    /// 0 for a compaction.
    pub duration: u64,
}

/// Faults in the order of [`Fault::at`].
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

impl Kind {
    /// Returns the machine with this number, among those that the kind can hit.
    pub(crate) fn host(self, number: u8) -> Option<Host> {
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
    /// Returns when the fault heals, counted like its start.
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
        f.write_str(&step::name(self))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if let Some(Host::Copy(number) | Host::Member(number)) = self.host {
            write!(f, ":{number}")?;
        }
        let at = seconds::short(self.at);
        match self.step {
            Some(step) if self.at == 0 => write!(f, "@{step}")?,
            Some(step) => write!(f, "@{step}:{at}")?,
            None => write!(f, "@{at}")?,
        }
        if self.kind == Kind::Compact { Ok(()) } else { write!(f, "+{}", seconds::short(self.duration)) }
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("\"{text}\" is neither KIND:NUMBER@START+DURATION nor compact@START");
        let (subject, times) = text.split_once('@').ok_or_else(malformed)?;
        if subject == Kind::Compact.to_string() {
            let (step, at) = parse_start(times)?;
            return Ok(Self { kind: Kind::Compact, host: None, step, at, duration: 0 });
        }
        let (start, duration) = times.split_once('+').ok_or_else(malformed)?;
        let (step, at) = parse_start(start)?;
        let (name, number) =
            subject.split_once(':').map_or((subject, None), |(name, rest)| (name, Some(rest)));
        let kind = Kind::from_str(name, false).map_err(|_| format!("\"{name}\" is not a kind of fault"))?;
        let host = match (number, kind.host(1)) {
            (Some(number), Some(_)) => kind.host(number.parse().map_err(|_| malformed())?),
            (None, Some(Host::Copy(_))) if step.is_some() => None,
            _ => return Err(malformed()),
        };
        Ok(Self { kind, host, step, at, duration: seconds::parse(duration)? })
    }
}

/// Parses seconds, a step, or a step with a delay.
fn parse_start(text: &str) -> Result<(Option<Step>, u64), String> {
    match text.rsplit_once(':') {
        None => Ok((None, seconds::parse(text)?)),
        Some((step, delay)) if step.matches(':').count() == 2 => {
            Ok((Some(step.parse()?), seconds::parse(delay)?))
        }
        Some(_) => Ok((Some(text.parse()?), 0)),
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
