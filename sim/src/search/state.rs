//! The abstract state of a cluster: a set of facts about each member, and the kinds of messages on their way to it. It
//! has no indexes, terms, keys or times, only their relations, and it knows nothing about injected bugs.

use std::collections::BTreeMap;

use cairn_core::node::{Role, Summary, WORK_KINDS};
use cairn_core::types::MemberId;

use crate::cluster::{Cluster, Member};
use crate::coverage::Activity;
use crate::kinds::{self, KINDS};
use crate::time::SECOND;
use crate::world::{Event, World};

/// The number of facts about a member itself. The upper half of a set of facts stands for the messages.
const FACTS: usize = WORK_KINDS + 26;
/// The fact that holds while a member has no process.
const DOWN: u64 = 1 << (FACTS - 1);

/// The first occurrence of some pairs in a run.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The fact that became true, or the [kind](kinds) of the input or output.
    pub(super) kind: usize,
    /// The facts that hold, and have not held at an earlier moment of this kind.
    pub(super) facts: u128,
    pub(super) at: u64,
    /// The member's position in the order of creation.
    pub(super) member: usize,
    /// The cost of the run up to this moment.
    pub(super) cost: u64,
}

/// Records the moments of a run.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    members: BTreeMap<MemberId, (u64, Option<Summary>)>,
    /// The facts that have held for each kind.
    seen: Vec<u128>,
    /// The kinds of the inputs and outputs of the member that is observed next.
    pub(crate) happened: Vec<usize>,
    pub(crate) moments: Vec<Moment>,
}

pub(super) fn bits(mut set: u128) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(bit)
    })
}

impl Observer {
    /// Updates a member's facts. The first call for a member records no change.
    pub(crate) fn observe(&mut self, world: &World, cluster: &Cluster, member: &Member) {
        let (now, cost) = (world.now, world.stats.cost());
        let summary = member.process.as_ref().map(|process| process.node.summary());
        let before = self.members.get(&member.id).map(|(facts, _)| *facts);
        // A crash keeps the facts, so that the moment shows what the crash has interrupted.
        let holding =
            summary.map_or(before.unwrap_or(0) | DOWN, |summary| self.facts(cluster, member, &summary, now));
        self.members.insert(member.id, (holding, summary));
        self.happened.extend(bits((holding & !before.unwrap_or(holding)).into()));
        let holding = world.queue.events().fold(u128::from(holding), |facts, event| match event {
            Event::Deliver { to, message, .. } if *to == member.id => {
                facts | 1 << (64 + kinds::of_message(message))
            }
            _ => facts,
        });
        self.seen.resize(KINDS, 0);
        for kind in self.happened.drain(..).filter(|_| !member.removed) {
            let facts = holding & !self.seen[kind];
            if facts != 0 {
                self.seen[kind] |= facts;
                self.moments.push(Moment { kind, facts, at: now, member: member.position, cost });
            }
        }
    }

    fn facts(&self, cluster: &Cluster, member: &Member, own: &Summary, now: u64) -> u64 {
        let Some(process) = &member.process else { return DOWN };
        let peers = || cluster.members.current().filter(|peer| peer.id != member.id);
        let summaries = || peers().filter_map(|peer| self.members.get(&peer.id)?.1.as_ref());
        let (progress, change) = (own.progress, process.observed.change_index);
        let cut = peers().filter(|peer| !cluster.network.are_connected(member.id, peer.id)).count();
        let is_superseded = |peer: &Summary| peer.last_term > own.last_term && progress.committed < own.last;
        let relations: [bool; FACTS - WORK_KINDS - 1] = [
            progress.role == Role::Leader,
            matches!(progress.role, Role::Candidate | Role::PreCandidate),
            progress.role == Role::Learner,
            !own.has_leader,
            own.voters == 1,
            own.voters == 2,
            own.learners > 0,
            own.last_term < progress.term,
            progress.applied < progress.committed,
            change > progress.committed,
            change > progress.applied,
            summaries().any(|peer| peer.progress.term > progress.term),
            summaries().any(|peer| peer.progress.committed > own.last),
            summaries().any(is_superseded),
            summaries().any(|peer| peer.voters > 0 && own.voters > 0 && peer.voters != own.voters),
            peers().any(|peer| peer.process.is_none() || peer.paused),
            cut > 0,
            cut > 0 && cut == peers().count(),
            now < process.started + SECOND && process.started > 0,
            cluster.slowdowns.has_slow_disk(member.id),
            member.damage.is_some(),
            process.is_busy_with(Activity::Flushing),
            process.is_busy_with(Activity::Compacting),
            process.is_busy_with(Activity::SendingSnapshot),
            process.is_busy_with(Activity::ReceivingSnapshot),
        ];
        own.unfinished.iter().chain(&relations).rev().fold(0, |bits, fact| bits << 1 | u64::from(*fact))
    }
}
