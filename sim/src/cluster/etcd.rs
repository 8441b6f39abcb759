//! Simulated members of etcd, in a run that starts with a transition.
//!
//! Such a member is a Cairn node that announces nothing. Its links carry only what etcd's protocol can express, so its
//! proposals have no term and no protection against duplicates. The simulator cannot run etcd itself.
//!
//! A member of Cairn may return to etcd with its files. Its peers then speak the wrong protocol until they notice.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::command::{Command, Op};
use cairn_core::feature::Feature;
use cairn_core::node::{Confirmation, EtcdMessage, Input};
use cairn_core::types::MemberId;
use cairn_core::wal::{LogEntry, Wal};

use super::{Cluster, Member};
use crate::coverage::Point;
use crate::disk::WalDir;
use crate::options::Options;
use crate::rule::Rule;
use crate::world::World;

/// How often each proposal may still arrive. etcd's connections never duplicate a message.
pub(super) type Proposals = BTreeMap<(MemberId, MemberId, Bytes), u32>;

pub(super) const STOP_REASON: &str = "the simulator has stopped this member";

/// Returns whether `cairnctl revert` would accept the log of a stopped member.
fn may_revert(member: &Member, options: &Options) -> bool {
    let copy = member.disk.duplicate();
    let generation = copy.start_process();
    copy.clear_faults();
    copy.limit_free_space(None);
    let is_finish = |entry: &LogEntry| {
        Command::decode(&entry.data).is_ok_and(|it| it.op == Op::EnableFeature(Feature::Converted))
    };
    let opened = crate::planted::without(|| Wal::open(WalDir::new(copy.clone(), generation), options.wal()));
    member.is_in_transition
        && opened.is_ok_and(|(_, log)| {
            !log.entries.iter().any(is_finish)
                && !Confirmation::of(&log.entries, log.hard_state.commit).is_open()
        })
}

impl Cluster {
    /// Kills a member of Cairn. Unless its revert is refused, it restarts as etcd until the time `until`.
    pub(crate) fn return_to_etcd(&mut self, world: &mut World, id: MemberId, until: u64) {
        self.crash(world, id);
        if !may_revert(&self.members[&id], &world.options) {
            return;
        }
        world.log(|| format!("{id:16x} returns to etcd"));
        world.coverage.hit(Point::ReturnedToEtcd);
        // The messages in flight have Cairn's protocol.
        self.network.drop_held(id);
        for peer in self.members.ids() {
            self.network.reset((id, peer));
            self.network.reset((peer, id));
        }
        if let Some(member) = self.members.get_mut(&id) {
            member.is_etcd = true;
            member.etcd_until = until;
        }
    }

    /// Returns whether the transport of `id` takes a member of etcd for Cairn. If the two are in contact, it tells its node.
    pub(super) fn is_mistaken(&mut self, world: &mut World, id: MemberId, peer: MemberId) -> bool {
        let process = self.members.process(id).filter(|process| process.peers.runs_cairn.contains(&peer));
        let Some(boot) = process.map(|process| process.boot).filter(|_| self.is_etcd(peer)) else {
            return false;
        };
        if self.members.process(peer).is_some() && self.network.is_open((peer, id)) {
            self.feed(world, id, boot, Input::PeerRunsEtcd { peer });
        }
        true
    }

    /// Makes a running member stop serving. Its state stays right, so that the checks can still compare it with the model.
    pub(crate) fn stop_serving(&mut self, world: &mut World, id: MemberId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(boot) = member.process.as_ref().map(|process| process.boot) else { return };
        member.has_stopped = true;
        world.log(|| format!("{id:16x} FAULT stops serving"));
        self.feed(world, id, boot, Input::Diverged { reason: STOP_REASON.to_owned() });
    }

    pub(crate) fn is_etcd(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| member.is_etcd)
    }

    /// Returns a message as its receiver gets it, or `None` if it has no translation.
    pub(super) fn translate(
        &mut self,
        world: &mut World,
        from: MemberId,
        to: MemberId,
        message: Bytes,
    ) -> Option<Bytes> {
        if !self.is_etcd(from) && !self.is_etcd(to) {
            return Some(message);
        }
        if self.is_mistaken(world, from, to) {
            return None;
        }
        let message = EtcdMessage::from_output(&message)?;
        let is_cairns = |data: &Bytes| !data.is_empty() && Command::etcd_entry(data).is_none();
        if let EtcdMessage::Raft(append) = &message
            && append.entries.iter().any(|entry| is_cairns(&entry.data))
        {
            world.fail(
                Rule::Compatibility.violated(format!("{from:x} sent {to:x} an entry that etcd cannot read")),
            );
        }
        let is_proposal = matches!(message, EtcdMessage::Propose(_));
        let message = message.into_input(from)?;
        if is_proposal {
            *self.proposals.entry((from, to, message.clone())).or_default() += 1;
        }
        Some(message)
    }

    /// Returns whether an arriving message is a copy of a proposal that the simulated network has made.
    pub(super) fn is_copied_proposal(&mut self, from: MemberId, to: MemberId, message: &Bytes) -> bool {
        let left = self.proposals.get_mut(&(from, to, message.clone()));
        left.is_some_and(|left| std::mem::replace(left, left.saturating_sub(1)) == 0)
    }

    /// Checks that all members run Cairn at the end of the transition. A member that has not started may be etcd.
    pub(super) fn check_converted(&self, world: &mut World, members: &[MemberId]) {
        world.coverage.hit(Point::TransitionFinished);
        if let Some(id) = members.iter().find(|id| self.members.get(id).is_none_or(|member| member.is_etcd)) {
            world.fail(
                Rule::Compatibility.violated(format!("the transition has ended, but {id:x} may run etcd")),
            );
        }
    }
}
