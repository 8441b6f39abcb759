//! Judges the members, in order to allow a membership change or to choose a successor.

use super::evidence::Evidence;
use crate::api::{Member, Request};
use crate::cluster;
use crate::cluster::quorum;
use crate::command::{Command, MemberChange, Op};
use crate::error::Error;
use crate::node::condition::Health;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::node::upkeep::Upkeep;
use crate::types::{Index, MemberId};

/// What the leader knows about a member, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    /// The member does not respond to the leader. It may be down, cut off, or under repair.
    Silent,
    /// The member responds, but its log is behind or its storage is stalled.
    Lagging,
    /// The member keeps up, but its disk is full.
    Full,
    Healthy,
}

/// Everything that is known about the members at one moment.
pub(crate) struct Survey<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) peers: &'a Peers,
    pub(crate) evidence: &'a Evidence,
    pub(crate) upkeep: &'a Upkeep,
    pub(crate) own: Health,
}

impl Survey<'_> {
    /// Returns whether this leader is so new that the responses of healthy members may still be on their way.
    pub(crate) fn awaits_evidence(&self) -> bool {
        self.evidence.is_awaited(self.replica)
    }

    pub(crate) fn fitness(&self, member: MemberId) -> Fitness {
        let Self { replica, peers, evidence, upkeep, own } = *self;
        assert!(replica.is_leader(), "only a leader has evidence");
        if member == replica.id() {
            return match own {
                Health::Healthy => Fitness::Healthy,
                Health::Cramped => Fitness::Full,
                Health::Slow | Health::Hung(_) => Fitness::Lagging,
                Health::Absent => Fitness::Silent,
            };
        }
        let reports_lag = upkeep.reports.of_peer(replica, member).is_some_and(|report| report.is_lagging);
        if !evidence.responds(replica, member) || !peers.is_connected(replica, member) {
            Fitness::Silent
        } else if !evidence.keeps_up(replica, member) || reports_lag {
            Fitness::Lagging
        } else if upkeep.space.has_full_disk(replica, member) {
            Fitness::Full
        } else {
            Fitness::Healthy
        }
    }

    /// Returns the most up-to-date voter that responds and serves. An unhealthy voter is chosen only if there is no other.
    pub(crate) fn best_successor(&self) -> Option<MemberId> {
        self.successor_from(if self.awaits_evidence() { Fitness::Silent } else { Fitness::Lagging })
    }

    /// Returns the best successor that has at least this fitness.
    pub(crate) fn successor_from(&self, needed: Fitness) -> Option<MemberId> {
        let own = self.replica.id();
        self.replica
            .voters()
            .into_iter()
            .filter(|id| *id != own && self.peers.is_connected(self.replica, *id))
            .filter(|id| !self.peers.has_stopped(*id))
            .filter(|id| self.fitness(*id) >= needed)
            .max_by_key(|id| {
                (
                    !self.upkeep.space.has_full_disk(self.replica, *id),
                    self.fitness(*id),
                    self.replica.consensus.matched(*id),
                )
            })
    }

    /// Returns the change that a request asks for, if it is valid and safe.
    pub(crate) fn checked_change(&self, request: &Request) -> Result<MemberChange, Error> {
        let change = match request.clone() {
            Request::MemberAdd { mut peer_urls, is_learner, unix_seconds } => {
                peer_urls = cluster::check_urls(&peer_urls)?;
                let id = cluster::member_id(&peer_urls, "", Some(unix_seconds));
                MemberChange::Add(Member { id, peer_urls, is_learner, ..Member::default() })
            }
            Request::MemberRemove { id } => MemberChange::Remove(id),
            Request::MemberUpdate { id, peer_urls } => {
                // The URLs keep their given order, as in etcd. Adding a member sorts them.
                cluster::check_urls(&peer_urls)?;
                MemberChange::Update(id, peer_urls)
            }
            Request::MemberPromote { id } => MemberChange::Promote(id),
            other => return Err(Error::Other(format!("{other:?} does not change the membership"))),
        };
        self.replica.state.cluster().validate(
            &change,
            self.replica.config.strict_reconfig,
            self.replica.config.learners_max,
        )?;
        self.check_health(&change)?;
        Ok(change)
    }

    /// Revalidates an encoded change, or the end of a transition, just before it is appended. Other changes may have
    /// been applied since the request.
    pub(crate) fn recheck_change(&self, command: &[u8]) -> Result<(), Error> {
        match Command::decode(command).map(|command| command.op) {
            Ok(Op::Member(change)) => {
                self.replica.state.cluster().validate(
                    &change,
                    self.replica.config.strict_reconfig,
                    self.replica.config.learners_max,
                )?;
                self.check_evidence(&change)
            }
            Ok(Op::EnableFeature(feature)) => self.peers.check_feature(self.replica, feature),
            _ => Ok(()),
        }
    }

    /// Runs the checks that depend on the peers' health and progress.
    fn check_health(&self, change: &MemberChange) -> Result<(), Error> {
        if let MemberChange::Promote(id) = change {
            let learner = self.replica.consensus.matched(*id);
            if learner == Index::ZERO || learner.0 * 10 < self.replica.consensus.last().0 * 9 {
                return Err(Error::LearnerNotReady);
            }
        }
        if self.replica.config.strict_reconfig && self.endangers_quorum(change) {
            return Err(Error::Unhealthy);
        }
        // A leader that removes itself must know the answer before it resigns.
        if self.replica.is_leader() && !self.awaits_evidence() { self.check_evidence(change) } else { Ok(()) }
    }

    /// Applies the health rules of etcd 3.7. A member, even a learner, may be added only if the healthy voters
    /// would be a quorum with one more voter; a single voter may always add one. A connected voter may not be
    /// removed if fewer than a quorum of healthy voters would remain. A disconnected voter may always be
    /// removed. A peer behind a relay counts as disconnected, because the change might remove the relay. So does
    /// a peer under repair. The leader also requires [evidence](super::evidence).
    ///
    /// Only the member that receives the request applies these rules, so they may differ between releases.
    fn endangers_quorum(&self, change: &MemberChange) -> bool {
        let own = self.replica.id();
        let is_direct =
            |id: MemberId| self.peers.relay_to(id).is_none() && !self.evidence.is_under_repair(id);
        let healthy = |id: &&MemberId| {
            **id == own
                || is_direct(**id)
                    && self.peers.connected_since(**id).is_some_and(|since| {
                        self.replica.now.since(since) >= self.replica.config.health_interval
                    })
        };
        let voters = self.replica.voters();
        let present = voters.iter().filter(healthy).count();
        match change {
            MemberChange::Add(_) => voters.len() > 1 && present <= voters.len().div_ceil(2),
            MemberChange::Remove(id) => {
                let is_connected_voter =
                    voters.contains(id) && self.peers.is_connected(self.replica, *id) && is_direct(*id);
                is_connected_voter && present.saturating_sub(1) < quorum(voters.len() - 1)
            }
            MemberChange::Promote(_) | MemberChange::Update(..) => false,
        }
    }

    /// On a leader: checks that the voters after a change have a quorum that works.
    fn check_evidence(&self, change: &MemberChange) -> Result<(), Error> {
        let voters = self.replica.voters();
        let is_safe = match change {
            MemberChange::Promote(id)
                if self.fitness(*id) != Fitness::Healthy || self.peers.has_stopped(*id) =>
            {
                return Err(Error::LearnerNotReady);
            }
            MemberChange::Add(new) if voters.len() > 1 => {
                // A learner is how members with larger disks replace full ones.
                let needed = if new.is_learner { Fitness::Full } else { Fitness::Healthy };
                let healthy = voters.iter().filter(|id| self.fitness(**id) >= needed);
                healthy.count() > voters.len().div_ceil(2)
            }
            MemberChange::Remove(removed) if voters.contains(removed) => {
                // An unhealthy member may leave others of its kind behind, or none of them could be replaced.
                let needed = self.fitness(*removed).max(Fitness::Lagging);
                let staying = voters.iter().filter(|id| *id != removed && self.fitness(**id) >= needed);
                staying.count() >= quorum(voters.len() - 1)
            }
            _ => true,
        };
        if is_safe || !self.replica.config.strict_reconfig { Ok(()) } else { Err(Error::Unhealthy) }
    }
}
