//! Each follower reports on its storage to the leader, once per election timeout.
//!
//! The leader uses the reports to choose a successor, to schedule defragmentations and to clear the NOSPACE alarm.
//! Nothing is stored.

use std::collections::BTreeMap;

use crate::node::peer_message::{Report, ReportId};
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::MemberId;

/// A report is ignored after this many election timeouts.
const REPORT_AGE_MAX: u32 = 3;

/// The reports that this member has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    sent: u64,
    next_report: Time,
    /// Each peer's latest report, with its arrival time.
    received: BTreeMap<MemberId, (Time, Report)>,
}

impl Reports {
    /// Runs once per tick. Returns whether this member must send a new report to its leader.
    pub(crate) fn tick(&mut self, replica: &Replica, peers: &Peers) -> bool {
        if replica.is_leader() {
            return false;
        }
        self.received.clear();
        let is_due = replica.now >= self.next_report && peers.is_native(replica, replica.leader);
        if is_due {
            self.next_report = replica.now + replica.config.election_timeout();
            self.sent += 1;
        }
        is_due
    }

    /// Returns the ID of this member's latest report, unless the term has changed since.
    pub(crate) fn latest_id(&self, replica: &Replica) -> ReportId {
        ReportId { term: replica.consensus.term(), boot: replica.config.boot, number: self.sent }
    }

    /// Records a peer's report, and returns whether it is news to this leader.
    pub(crate) fn record(&mut self, replica: &Replica, from: MemberId, report: Report) -> bool {
        // A report of another boot may be a delayed one. If the member has restarted, its known report soon expires.
        let is_newer = |known: Report| known.id.boot == report.id.boot && known.id.number < report.id.number;
        let is_news = replica.is_leader()
            && report.id.term == replica.term
            && self.of_peer(replica, from).is_none_or(is_newer);
        if is_news {
            self.received.insert(from, (replica.now, report));
        }
        is_news
    }

    /// Returns a peer's report if it is recent and from this term.
    pub(crate) fn of_peer(&self, replica: &Replica, peer: MemberId) -> Option<Report> {
        let (at, report) = self.received.get(&peer)?;
        let is_recent = replica.now.since(*at) < REPORT_AGE_MAX * replica.config.election_timeout();
        (is_recent && report.id.term == replica.term).then_some(*report)
    }

    /// Returns a member's report. `own` is that of this member.
    pub(super) fn of(&self, replica: &Replica, own: Report, member: MemberId) -> Option<Report> {
        if member == replica.id() { Some(own) } else { self.of_peer(replica, member) }
    }

    /// Returns whether this leader has a report of every member, and all of them satisfy `predicate`.
    pub(super) fn all(&self, replica: &Replica, own: Report, predicate: impl Fn(Report) -> bool) -> bool {
        let mut members = replica.state.cluster().members();
        // Before that, the leader may not know all members.
        replica.is_leader()
            && replica.consensus.has_applied_in_term()
            && members.all(|member| self.of(replica, own, member.id).is_some_and(&predicate))
    }
}
