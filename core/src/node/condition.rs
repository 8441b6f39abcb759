//! Each follower reports the condition of its storage to the leader, once per election timeout.
//!
//! The leader uses the reports to choose a successor, to schedule defragmentations and to clear the NOSPACE alarm.
//! Nothing is stored, and a member of an older release simply has no report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Node;
use super::auto_defrag::DefragState;
use super::peer_message::PeerMessage;
use crate::capability::Capability;
use crate::time::Time;
use crate::types::{Index, MemberId, Term};

/// A report is ignored after this many election timeouts.
const REPORT_AGE_MAX: u32 = 3;

/// Identifies a report. Numbers increase within a boot, but boots have no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReportId {
    term: Term,
    boot: u64,
    number: u64,
}

/// The condition of a member's storage. Its fields are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Condition {
    pub(super) id: ReportId,
    pub(super) applied: Index,
    /// The member's log or apply queue has not advanced for an election timeout.
    is_lagging: bool,
    /// The member is clearly below its quota, and its disk is not full.
    pub(super) has_room: bool,
    pub(super) defrag: DefragState,
}

/// The reports that this member has sent and received.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    sent: u64,
    next_report: Time,
    /// Each peer's latest report, with its arrival time.
    received: BTreeMap<MemberId, (Time, Condition)>,
}

impl Node {
    /// Runs once per tick.
    pub(super) fn report_condition(&mut self) {
        if self.is_leader() {
            return;
        }
        self.conditions.received.clear();
        if self.now >= self.conditions.next_report && self.peer_supports(self.leader, Capability::Condition) {
            self.conditions.next_report = self.now + self.config.election_timeout();
            self.conditions.sent += 1;
            self.send(self.leader, &PeerMessage::Condition(self.own_condition()));
        }
    }

    pub(super) fn handle_condition(&mut self, from: MemberId, condition: Condition) {
        // A report of another boot may be a delayed one. If the member has restarted, its known report soon expires.
        let is_newer = self
            .condition_of(from)
            .is_none_or(|known| known.id.boot == condition.id.boot && known.id.number < condition.id.number);
        if self.is_leader() && condition.id.term == self.term && is_newer && self.peers.contains_key(&from) {
            self.conditions.received.insert(from, (self.now, condition));
            self.offer_defrag_turn(from);
        }
    }

    /// Returns the ID of this member's latest report, unless the term has changed since.
    pub(super) fn latest_report(&self) -> ReportId {
        ReportId { term: self.consensus.term(), boot: self.config.boot, number: self.conditions.sent }
    }

    /// Returns a member's condition as this leader knows it, or `None` without a recent report from this term.
    pub(super) fn condition_of(&self, member: MemberId) -> Option<Condition> {
        if member == self.config.member_id {
            return Some(self.own_condition());
        }
        let (at, condition) = self.conditions.received.get(&member)?;
        let is_recent = self.now.since(*at) < REPORT_AGE_MAX * self.config.election_timeout();
        (is_recent && condition.id.term == self.term).then_some(*condition)
    }

    /// Returns whether this leader knows the condition of every member, and all of them satisfy `predicate`.
    pub(super) fn all_conditions(&self, predicate: impl Fn(&Condition) -> bool) -> bool {
        // Before that, the leader may not know all members.
        self.is_leader()
            && self.consensus.has_applied_in_term()
            && self
                .state
                .cluster()
                .members()
                .all(|member| self.condition_of(member.id).is_some_and(|condition| predicate(&condition)))
    }

    pub(super) fn reports_lag(&self, member: MemberId) -> bool {
        self.condition_of(member).is_some_and(|condition| condition.is_lagging)
    }

    fn own_condition(&self) -> Condition {
        Condition {
            id: self.latest_report(),
            applied: self.state.applied().index,
            is_lagging: self.is_lagging(),
            has_room: self.has_room(),
            defrag: self.defrag_state(),
        }
    }
}
