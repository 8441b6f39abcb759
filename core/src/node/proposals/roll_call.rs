//! The confirmations that the end of a transition needs.
//!
//! A member that has announced Cairn may have returned to etcd since, unnoticed behind a partition. So the leader appends
//! a *call* for each request to finish, and waits until every member has acknowledged it. An acknowledgement by etcd
//! withdraws the announcement before it arrives. Once no roll call can succeed any more, the leader appends a *dismissal*.
//! Both entries only read the alarms, so they change nothing in any program.
//!
//! Invariant: a confirmation counts only for the request that it follows, and only for a few election timeouts.
//!
//! Invariant: a member's log keeps a call until a dismissal or an entry of a later term is committed. A finish precedes
//! those entries or fails, so a revert can tell from the log whether the member is still bound.

use std::collections::BTreeMap;

use crate::api::{AlarmAction, AlarmKind};
use crate::command::{Command, CommandId, Op};
use crate::error::Error;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::{Index, MemberId};
use crate::wal::{LogEntry, LogStart};

pub(crate) const CALL: Op = read_of_alarms(0xca11_0000_0000_0001);
pub(crate) const DISMISSAL: Op = read_of_alarms(0xca11_0000_0000_0002);

const fn read_of_alarms(mark: u64) -> Op {
    Op::Alarm { action: AlarmAction::Get, member_id: MemberId(mark), alarm: AlarmKind::NoSpace }
}

/// A roll call lasts for this many election timeouts.
const ROLL_CALL_TIMEOUTS: u32 = 3;

/// The last call in a member's log, while the finish that it has confirmed may still succeed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Confirmation(Option<LogStart>);

impl Confirmation {
    /// The entries of a roll call. They must survive the translation to etcd's format and back.
    pub const MARKS: [Op; 2] = [CALL, DISMISSAL];

    /// Reads a log whose entries are committed up to `commit`.
    pub fn of(entries: &[LogEntry], commit: Index) -> Self {
        let mut confirmation = Self::default();
        for entry in entries {
            let op = Command::decode(&entry.data).ok().map(|command| command.op);
            if entry.index <= commit || op == Some(CALL) {
                confirmation.record(LogStart { index: entry.index, term: entry.term }, op.as_ref());
            }
        }
        confirmation
    }

    /// Returns whether the member must not return to etcd.
    pub fn is_open(self) -> bool {
        self.0.is_some()
    }

    /// Records a committed entry.
    pub(crate) fn record(&mut self, at: LogStart, op: Option<&Op>) {
        if op == Some(&CALL) {
            self.0 = Some(at);
        } else {
            self.0.take_if(|call| at.index > call.index && (at.term > call.term || op == Some(&DISMISSAL)));
        }
    }

    /// Limits the index up to which the log on disk may drop entries.
    pub(crate) fn limit(self, index: Index) -> Index {
        self.0.map_or(index, |call| index.min(call.index - 1))
    }
}

/// A leader's roll calls.
#[derive(Debug, Default)]
pub(crate) struct RollCalls {
    /// The call and the deadline of each request to finish.
    calls: BTreeMap<CommandId, (Index, Time)>,
    /// Whether a snapshot has been sent since the last call. Its receiver would acknowledge the calls without having them.
    are_outdated: bool,
    /// Whether this leader has appended a call since its last dismissal.
    has_called: bool,
}

/// The state of one request's roll call.
#[derive(Debug)]
pub(crate) enum RollCall {
    /// The leader must append the call.
    Due,
    /// Confirmations may still arrive.
    Open,
    Confirmed,
    Failed(Error),
}

impl RollCalls {
    /// Records that the last entry of the log is the call for a request. It also replaces all outdated calls, because an entry
    /// for each could push members out of the log again. A replacement keeps the deadline.
    pub(crate) fn start(&mut self, replica: &Replica, id: CommandId) {
        // A request that has timed out is not polled again.
        self.calls.retain(|_, (_, deadline)| replica.now <= *deadline);
        let deadline = replica.now + replica.config.election_timeout() * ROLL_CALL_TIMEOUTS;
        let last = replica.consensus.last();
        if std::mem::take(&mut self.are_outdated) {
            self.calls.values_mut().for_each(|(index, _)| *index = last);
        }
        self.calls.entry(id).or_insert((last, deadline));
        self.has_called = true;
    }

    /// Returns the state of a request's roll call, and forgets one that has ended.
    pub(crate) fn poll(&mut self, replica: &Replica, id: CommandId) -> RollCall {
        let Some(&(index, deadline)) = self.calls.get(&id) else { return RollCall::Due };
        let is_late = replica.now > deadline;
        if self.are_outdated && !is_late {
            return RollCall::Due;
        }
        let members = replica.state.cluster().members();
        let silent: Vec<String> = members
            .filter(|member| member.id != replica.id() && replica.consensus.matched(member.id) < index)
            .map(|member| format!("{:x} ({})", member.id, member.name))
            .collect();
        if !is_late && !silent.is_empty() {
            return RollCall::Open;
        }
        self.calls.remove(&id);
        if !is_late {
            return RollCall::Confirmed;
        }
        let late = if silent.is_empty() { "some of them".to_owned() } else { silent.join(", ") };
        RollCall::Failed(Error::NotSupported(format!(
            "the conversion is finished only if all members confirm that they run Cairn, and no confirmation has come in \
             time from {late}: start, repair or remove these members, and try again"
        )))
    }

    /// Returns whether the leader must append a dismissal.
    pub(crate) fn is_dismissal_due(&self, replica: &Replica) -> bool {
        self.has_called && self.calls.values().all(|(_, deadline)| replica.now > *deadline)
    }

    pub(crate) fn record_dismissal(&mut self) {
        self.has_called = false;
    }

    /// Demands another call, because a member gets a snapshot.
    pub(crate) fn repeat(&mut self) {
        self.are_outdated = true;
    }

    /// Ends all roll calls, because another leader may replace their entries.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
