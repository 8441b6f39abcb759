//! The faults that leave every process running.

use std::fmt;
use std::time::Duration;

use cairn_harness::Result;
use clap::ValueEnum;

use crate::testbed::{Fault, Loss, Testbed};

/// The duration of a slow sync.
pub(super) const SLOW_SYNC: Duration = Duration::from_millis(300);
/// The duration of a case's prelude. It is too short to cause an election.
const PRELUDE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// The leader's process is stopped.
    Frozen,
    /// The leader loses all links to its peers.
    Isolated,
    /// No data reaches the leader from its peers, but they receive its data.
    CannotReceive,
    /// The link between the leader and the client's member is down.
    LinkDown,
    /// The leader's syncs block.
    HungDisk,
    /// The leader's syncs take 300 ms.
    SlowDisk,
    /// Of five members, one follower keeps all its links, and no other link remains.
    QuorumLoss,
    /// The same, but the leader is isolated and that follower's log is outdated.
    ConstrainedElection,
    /// The link between the leader and a follower is down, and the client uses the third member.
    Chained,
}

/// The indexes of the members that play a part in a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles {
    pub(crate) leader: usize,
    /// The follower that the client uses.
    pub(crate) client: usize,
    /// Another follower.
    pub(crate) other: usize,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no case is hidden").get_name())
    }
}

impl Case {
    pub(crate) fn members(self) -> usize {
        if matches!(self, Self::QuorumLoss | Self::ConstrainedElection) { 5 } else { 3 }
    }

    /// Starts the fault, after its prelude.
    pub(crate) async fn inject(self, testbed: &mut Testbed, roles: Roles) -> Result<()> {
        let Some(prelude) = self.prelude(roles) else { return testbed.inject(&self.fault(roles)) };
        testbed.inject(&prelude)?;
        tokio::time::sleep(PRELUDE).await;
        testbed.replace(&self.fault(roles))
    }

    /// Returns the fault that briefly precedes the measured one, if any.
    fn prelude(self, roles: Roles) -> Option<Fault> {
        (self == Self::ConstrainedElection).then(|| Fault::cut(self.members(), |one, _| one == roles.other))
    }

    /// The last three faults are those of Omni-Paxos (Ng, Haridi and Carbone, EuroSys 2023, section 2).
    fn fault(self, Roles { leader, client, other }: Roles) -> Fault {
        let size = self.members();
        match self {
            Self::Frozen => Fault::Pause(leader),
            Self::Isolated => Fault::cut(size, |one, _| one == leader),
            Self::CannotReceive => Fault::cut_one_way(size, Loss::Data, |_, to| to == leader),
            Self::LinkDown => Fault::cut(size, |one, two| (one, two) == (leader, client)),
            Self::HungDisk => Fault::HungDisk(leader),
            Self::SlowDisk => Fault::SlowDisk(leader, SLOW_SYNC),
            Self::QuorumLoss => Fault::cut(size, |one, two| one != other && two != other),
            Self::ConstrainedElection => {
                Fault::cut(size, |one, two| one == leader || (one != other && two != other))
            }
            Self::Chained => Fault::cut(size, |one, two| (one, two) == (leader, other)),
        }
    }
}
