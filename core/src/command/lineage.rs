//! The changes of a [`Lineage`](crate::identity::Lineage), and their stored text.

use serde::{Deserialize, Serialize};

use crate::rng::Rng;
use crate::types::{ClusterId, MemberId};

/// The prefix that distinguishes a [`Change`] from a cluster version.
const PREFIX: &str = "identity ";
/// A member recognizes a peer's directory although it has missed this many returns of that peer.
const MISSED_RETURNS_MAX: u64 = 1 << 16;
/// The start of a [`Return`]'s payload, and the length of the whole payload.
pub(crate) const RETURN_PREFIX: &str = "identity return";
pub(crate) const RETURN_BYTES: usize = RETURN_PREFIX.len() + 3 * 17;

/// Identifies a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistoryId(pub u64);

/// Identifies a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DirectoryId(pub u64);

impl HistoryId {
    /// Returns the ID of a history that begins in a member's process. The boot number is random.
    pub fn draw(member: MemberId, boot: u64) -> Self {
        Self(Rng::derive(boot, &[member.0, 1]).next_u64())
    }
}

impl DirectoryId {
    /// Returns the ID of a directory that a member's process has created.
    pub fn draw(member: MemberId, boot: u64) -> Self {
        Self(Rng::derive(boot, &[member.0, 2]).next_u64())
    }

    /// Returns the ID of a directory that an older release has created. It is not random, so a member that has missed its
    /// binding as an older release proposes the same one again.
    pub fn inherited(member: MemberId) -> Self {
        Self::draw(member, 0)
    }

    /// Returns the ID that a return gives to the directory which replaces this one.
    pub(crate) fn successor(self) -> Self {
        Self(self.0.wrapping_add(1))
    }

    /// Returns whether this directory is `other`, or has replaced it through returns.
    pub fn continues(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0) <= MISSED_RETURNS_MAX
    }
}

/// Identifies the time for which a member that has lost data stays out of Raft. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence(pub(crate) u64);

impl Absence {
    /// Returns the ID of a process's absence with this number.
    pub(crate) fn draw(member: MemberId, boot: u64, number: u64) -> Self {
        Self(Rng::derive(boot, &[member.0, 3, number]).next_u64())
    }
}

/// The command that ends a member's absence, and retires all of its earlier directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Return {
    /// The member that returns.
    pub member: MemberId,
    /// Its new directory.
    pub directory: DirectoryId,
    pub(crate) absence: Absence,
}

/// A command that changes the lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Names the history, unless it has a name.
    Name(HistoryId),
    /// Begins another history, at a forced start.
    Fork(HistoryId),
    /// Records a member's directory, unless the member has one that this directory does not continue.
    Bind(MemberId, DirectoryId),
    /// Replaces a member's directory.
    Return(Return),
    /// Records the cluster that a member's flags would found after a wipe.
    Flags(MemberId, ClusterId),
}

impl Change {
    /// Returns the stored text.
    pub(crate) fn encode(self) -> String {
        match self {
            Self::Name(history) => format!("{PREFIX}name {:x}", history.0),
            Self::Fork(history) => format!("{PREFIX}fork {:x}", history.0),
            Self::Bind(member, directory) => format!("{PREFIX}bind {member:x} {:x}", directory.0),
            Self::Return(Return { member, directory, absence }) => {
                format!("{RETURN_PREFIX} {:016x} {:016x} {:016x}", member.0, directory.0, absence.0)
            }
            Self::Flags(member, cluster) => format!("{PREFIX}flags {member:x} {cluster:x}"),
        }
    }

    /// Returns the change that a stored text describes, if any.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let number = |word| u64::from_str_radix(word, 16).ok();
        let words: Vec<&str> = text.strip_prefix(PREFIX)?.split(' ').collect();
        match words[..] {
            ["name", history] => Some(Self::Name(HistoryId(number(history)?))),
            ["fork", history] => Some(Self::Fork(HistoryId(number(history)?))),
            ["bind", member, directory] => {
                Some(Self::Bind(MemberId(number(member)?), DirectoryId(number(directory)?)))
            }
            ["return", member, directory, absence] => Some(Self::Return(Return {
                member: MemberId(number(member)?),
                directory: DirectoryId(number(directory)?),
                absence: Absence(number(absence)?),
            })),
            ["flags", member, cluster] => Some(Self::Flags(MemberId(number(member)?), number(cluster)?)),
            _ => None,
        }
    }
}
