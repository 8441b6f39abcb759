//! Checks that full disks raise NOSPACE only when no quorum both responds and has space.

use std::collections::{BTreeMap, BTreeSet};

use cairn_checkers::Violation;
use cairn_core::node::{Node, Role};
use cairn_core::types::MemberId;

use crate::coverage::Coverage;
use crate::judge::Excuse;
use crate::rule::Rule;

/// The Raft messages that one process has received.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// When the process became the leader, if it is the leader.
    leads_since: Option<u64>,
    /// When the last message of each peer arrived, before the current iteration.
    heard_at: BTreeMap<MemberId, u64>,
    /// The senders in the current iteration.
    senders: Vec<MemberId>,
}

impl Contacts {
    pub(super) fn note_message(&mut self, from: MemberId) {
        self.senders.push(from);
    }
}

/// The facts that justify the alarm.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The members whose disk has been full.
    full: BTreeSet<MemberId>,
    /// The members that have led without a quorum that responded and had space.
    may_raise_alarm: BTreeSet<MemberId>,
    /// The faults have ended, so `full` has only disks that an audit has filled.
    is_audited: bool,
}

impl Space {
    /// Forgets the full disks of the fault phase. No report of them may still be on its way.
    pub(crate) fn begin_audits(&mut self) {
        *self = Self { is_audited: true, ..Self::default() };
    }

    pub(crate) fn note_full_disk(&mut self, id: MemberId) {
        self.full.insert(id);
    }

    /// Observes an iteration of an event loop. A voter is silent after `silence` without a message.
    pub(super) fn observe(&mut self, now: u64, silence: u64, node: &Node, contacts: &mut Contacts) {
        let leads = node.progress().role == Role::Leader;
        let leads_since = contacts.leads_since.or(leads.then_some(now));
        if let Some(since) = leads_since.filter(|_| !self.full.is_empty()) {
            let status = node.status();
            let responds = |id: &MemberId| {
                let heard_at = contacts.heard_at.get(id).map_or(since, |at| since.max(*at));
                *id == status.member_id || now < heard_at + silence
            };
            let voters = status.members.iter().filter(|member| !member.is_learner).map(|member| member.id);
            let able = voters.clone().filter(|id| responds(id) && !self.full.contains(id));
            if 2 * able.count() <= voters.count() {
                self.may_raise_alarm.insert(status.member_id);
            }
        }
        // The senders come last, because the node may have raised the alarm before it handled their messages.
        contacts.heard_at.extend(contacts.senders.drain(..).map(|from| (from, now)));
        contacts.leads_since = leads_since.filter(|_| leads);
    }

    /// Checks an alarm of full disks that `leader` has raised.
    pub(super) fn check_alarm(&self, leader: MemberId, coverage: &mut Coverage) -> Result<(), Violation> {
        if self.may_raise_alarm.contains(&leader) {
            if !self.is_audited {
                coverage.excuse(Excuse::FormerlyFull);
            }
            return Ok(());
        }
        Rule::FullDisk.fail(format!("the full disks of {:x?} made the whole cluster read-only", self.full))
    }
}
