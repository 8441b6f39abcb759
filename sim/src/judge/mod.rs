//! Computes what `docs/guarantees.md` promises, from the faults and the operator's actions alone.

mod excuses;
mod leases;

pub use self::excuses::{Excuse, Row};
pub use self::leases::{AbandonedLeases, GRACE};
use crate::time::SECOND;

/// The number of machines that can run a member.
pub const HOSTS: usize = 5;

/// Returns the time for a restart, new connections and a few elections.
pub fn service_bound(election_timeout: u64) -> u64 {
    10 * SECOND + 8 * election_timeout
}

/// A host's part in the cluster, as far as the operator knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Standing {
    #[default]
    Outside,
    /// The addition may have taken effect.
    Adding {
        is_learner: bool,
    },
    Learner,
    /// The member may be a voter, or is a voter that has not received the data yet.
    Promoting,
    Voter,
    /// The removal may have taken effect.
    Removing,
}

/// The worst thing that has happened to a member's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Harm {
    #[default]
    None,
    /// The member must repair the damage with the help of its peers.
    Repairable,
    /// The member may refuse to start.
    Severe,
    /// The member has lost its identity, and must not vote before its return.
    Wiped,
}

/// The lasting part of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Effect {
    Down,
    Paused,
    SlowCpu,
    SlowDisk,
    StuckDisk,
    FullDisk,
    Throttled,
    /// A kill or a failed sync is pending.
    Armed,
    /// Each start arms a kill.
    Storm,
    /// Packets to this machine are lost.
    CutTo(usize),
}

/// What clients can rely on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promise {
    /// Each of these hosts serves. If the list is empty, at least one member does.
    pub hosts: Vec<usize>,
    /// Whether a quorum has free space. Otherwise, reads succeed and writes may be refused.
    pub has_space: bool,
}

/// The facts from which the promises follow.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Situation {
    pub standings: [Standing; HOSTS],
    pub harms: [Harm; HOSTS],
    pub effects: Vec<(usize, Effect)>,
}

impl Standing {
    /// Returns whether the member may count for the size of a quorum.
    pub fn may_vote(self) -> bool {
        !matches!(self, Self::Outside | Self::Learner | Self::Adding { is_learner: true })
    }
}

impl Situation {
    /// Returns whether an effect is active on a host.
    pub fn has(&self, host: usize, effect: Effect) -> bool {
        self.effects.contains(&(host, effect))
    }

    /// Returns the hosts with a matching standing.
    pub fn hosts(&self, is: impl Fn(Standing) -> bool) -> Vec<usize> {
        (0..HOSTS).filter(|host| is(self.standings[*host])).collect()
    }

    /// Returns the hosts that may belong to the cluster.
    pub fn members(&self) -> Vec<usize> {
        self.hosts(|standing| standing != Standing::Outside)
    }

    /// Returns the hosts that certainly vote.
    pub fn voters(&self) -> Vec<usize> {
        self.hosts(|standing| standing == Standing::Voter)
    }

    /// Returns whether a host's processes make progress. A slow host does.
    pub fn is_up(&self, host: usize) -> bool {
        ![Effect::Down, Effect::Paused, Effect::StuckDisk].into_iter().any(|effect| self.has(host, effect))
    }

    /// Returns whether a host is an intact voter that makes progress.
    pub fn is_sound(&self, host: usize) -> bool {
        self.standings[host] == Standing::Voter && self.is_up(host) && self.harms[host] == Harm::None
    }

    /// Returns whether packets pass in both directions.
    pub fn are_linked(&self, a: usize, b: usize) -> bool {
        !self.has(a, Effect::CutTo(b)) && !self.has(b, Effect::CutTo(a))
    }

    /// Returns whether a link between two members is cut.
    pub fn is_partitioned(&self) -> bool {
        let members = self.members();
        members.iter().any(|a| members.iter().any(|b| !self.are_linked(*a, *b)))
    }

    /// Returns whether no fault is active, and all members are voters that are intact or can repair themselves.
    pub fn is_calm(&self) -> bool {
        self.effects.is_empty() && self.promise().is_some_and(|promise| promise.hosts == self.members())
    }

    /// Returns whether some of the hosts are a majority of every possible configuration, and within one relay of each other.
    fn has_quorum(&self, hosts: &[usize]) -> bool {
        let reaches =
            |a, b| hosts.iter().any(|relay| self.are_linked(a, *relay) && self.are_linked(*relay, b));
        (0..1_u32 << hosts.len()).any(|subset| {
            let group =
                || hosts.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1).map(|(_, host)| *host);
            2 * group().count() > self.hosts(Standing::may_vote).len()
                && group().all(|a| group().all(|b| reaches(a, b)))
        })
    }

    /// Returns whether no quorum of running members has free space, so that NOSPACE is due.
    pub fn lacks_space(&self) -> bool {
        let mut hosts = self.hosts(Standing::may_vote);
        hosts.retain(|host| {
            ![Effect::Down, Effect::Paused, Effect::FullDisk]
                .into_iter()
                .any(|effect| self.has(*host, effect))
        });
        !self.has_quorum(&hosts)
    }

    /// Returns `None` if the cluster may refuse all requests.
    pub fn promise(&self) -> Option<Promise> {
        let has_room = |host: &usize| !self.has(*host, Effect::FullDisk);
        let sound: Vec<usize> = (0..HOSTS).filter(|host| self.is_sound(*host)).collect();
        let has_space = self.has_quorum(&sound.iter().copied().filter(has_room).collect::<Vec<_>>());
        // In a partition, any member may be two relays away from the leader.
        let mut hosts = if has_space && !self.is_partitioned() { self.voters() } else { Vec::new() };
        hosts.retain(|host| self.is_up(*host) && has_room(host) && self.harms[*host] <= Harm::Repairable);
        self.has_quorum(&sound).then_some(Promise { hosts, has_space })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three(effects: &[(usize, Effect)]) -> Situation {
        let mut situation = Situation { effects: effects.to_vec(), ..Situation::default() };
        situation.standings[..3].fill(Standing::Voter);
        situation
    }

    #[test]
    fn a_connected_majority_must_serve() {
        let hosts = |effects| three(effects).promise().map(|promise| promise.hosts);
        assert_eq!(hosts(&[(0, Effect::Down), (1, Effect::SlowDisk)]), Some(vec![1, 2]));
        assert_eq!(hosts(&[(0, Effect::Down), (1, Effect::StuckDisk)]), None);
        assert_eq!(hosts(&[(1, Effect::CutTo(2))]), Some(Vec::new()));
        assert_eq!(hosts(&[(0, Effect::Paused), (1, Effect::CutTo(2))]), None);
        assert!(!three(&[(0, Effect::Down), (1, Effect::FullDisk)]).promise().unwrap().has_space);
    }

    #[test]
    fn a_damaged_or_uncertain_member_does_not_count_for_the_majority() {
        let mut situation = three(&[]);
        situation.harms[0] = Harm::Repairable;
        assert_eq!(situation.promise().unwrap().hosts, [0, 1, 2]);
        situation.standings[3] = Standing::Learner;
        assert!(situation.promise().is_some());
        situation.standings[3] = Standing::Promoting;
        assert_eq!(situation.promise(), None);
    }
}
