//! The steps of which faults and procedures consist.

use super::half_failures::case as half;

/// The indexes of some members. Member 0 is the one that the clients use first.
pub(super) type Members = &'static [usize];

/// A fault, or an action of an operator.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Lets this many milliseconds pass, as the duration of a fault or as an operator's pace.
    Hold(u64),
    /// Ends the faults of links, disks and pauses.
    Heal,
    /// Drops all packets between these members and their peers.
    Cut(Members),
    /// Drops the connections that peers open to this member.
    Firewall(usize),
    Pause(Members),
    /// Blocks the members' syncs.
    Stall(Members),
    /// Makes each sync of a member take this many milliseconds.
    SlowSyncs(usize, u64),
    /// Starts a half-failure. Member 1 must lead.
    Half(half::Case),

    /// Sends SIGKILL. The members stay down until they are started.
    Kill(Members),
    /// Sends SIGTERM. The members stay down until they are started.
    Stop(Members),
    Start(Members),
    /// Starts a member with `--force-new-cluster`, and waits until it serves.
    Force(usize),
    /// Waits until the members serve.
    Await(Members),
    /// Stops and starts one member after the other, and waits until it serves.
    Restart(Members),
    /// Adds a flag for all later starts.
    Flag(Members, &'static str),

    /// Deletes the data directories.
    Wipe(Members),
    /// Copies the data directories aside, as a snapshot of the volume does.
    CopyVolume(Members),
    /// Replaces the data directories by their copies.
    RevertVolume(Members),
    /// Saves a snapshot of member 0.
    Save,
    /// Replaces the data directories by that snapshot, with these flags of `snapshot restore`.
    Restore(Members, &'static [&'static str]),
    /// Lists only member 0 in its `--initial-cluster`.
    ListAlone,

    /// Writes the keys that every member must have at the end. They are also written before the first step.
    Populate,
    /// Writes other keys at member 0.
    Write,
    Elect(usize),
    Defragment(Members),
    /// Removes a member through member 0.
    Remove(usize),
    /// Adds each member through member 0, and starts it without data. All members before it must be in the cluster.
    AddVoter(Members),
    /// The same, with a learner that is then promoted.
    AddLearner(Members),
    /// Changes the members' peer URLs to `https` with `member update`.
    AnnounceTls(Members),
    /// Makes the members listen on those URLs from their next start.
    ListenWithTls(Members),
}

impl Step {
    /// Returns whether the step needs a testbed's disk for this member, instead of files in memory.
    pub(super) fn needs_disk(self, member: usize) -> bool {
        match self {
            Self::Stall(members) => members.contains(&member),
            Self::SlowSyncs(slow, _) => slow == member,
            Self::Half(half::Case::HungDisk | half::Case::SlowDisk) => member == 1,
            _ => false,
        }
    }
}
