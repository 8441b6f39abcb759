//! The faults of a testbed, and the shapes of partitions. Members are given by their index.

use std::time::Duration;

use super::fuse::Calls;
use super::network::Loss;

/// A fault, which lasts until the testbed is healed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills a member with SIGKILL.
    Kill(usize),
    /// Stops a member with SIGSTOP.
    Pause(usize),
    /// Makes each of a member's syncs take this long.
    SlowDisk(usize, Duration),
    /// Blocks a member's syncs.
    HungDisk(usize),
    /// Makes some calls to a member's disk take this long.
    SlowCalls(usize, Calls, Duration),
    /// Breaks links, each from its first member to its second.
    Partition(Vec<(usize, usize)>, Loss),
}

impl Fault {
    /// Breaks both directions of each link between `size` members for which `is_broken` holds in either order.
    pub fn cut(size: usize, is_broken: impl Fn(usize, usize) -> bool) -> Self {
        Self::cut_one_way(size, Loss::Packets, |from, to| is_broken(from, to) || is_broken(to, from))
    }

    /// Breaks each direction from one member to another for which `is_broken` holds.
    pub fn cut_one_way(size: usize, loss: Loss, is_broken: impl Fn(usize, usize) -> bool) -> Self {
        let links = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
        Self::Partition(links.filter(|(from, to)| from != to && is_broken(*from, *to)).collect(), loss)
    }

    /// Describes the fault's effect on one member, if it has one. `names` has the names of all members.
    pub(super) fn describe(&self, member: usize, names: &[&str]) -> Option<String> {
        match self {
            Self::Kill(index) if *index == member => Some("killed".to_owned()),
            Self::Pause(index) if *index == member => Some("paused".to_owned()),
            Self::SlowDisk(index, delay) if *index == member => Some(format!("syncs take {delay:?}")),
            Self::HungDisk(index) if *index == member => Some("disk hangs".to_owned()),
            Self::SlowCalls(index, calls, _) if *index == member => Some(format!("slow calls: {calls:?}")),
            Self::Partition(links, loss) => {
                let senders: Vec<&str> =
                    links.iter().filter(|(_, to)| *to == member).map(|(from, _)| names[*from]).collect();
                let lost = match loss {
                    Loss::Packets => "packets",
                    Loss::Data => "data",
                    Loss::Connections => "connections",
                    Loss::Dials => "incoming connections",
                    Loss::Bandwidth => "fast link",
                };
                (!senders.is_empty()).then(|| format!("no {lost} from {}", senders.join(" ")))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_described_at_its_receivers() {
        let describe = |fault: Fault| {
            [0, 1, 2].map(|member| fault.describe(member, &["a", "b", "c"]).unwrap_or_default())
        };
        assert_eq!(
            describe(Fault::cut(3, |one, _| one == 1)),
            ["no packets from b", "no packets from a c", "no packets from b"]
        );
        assert_eq!(
            describe(Fault::cut_one_way(3, Loss::Data, |_, to| to == 0)),
            ["no data from b c", "", ""]
        );
    }
}
