//! The confirmations that the end of a transition needs.
//!
//! A member that has announced Cairn may have returned to etcd since, unnoticed behind a partition. So the leader appends
//! an empty entry for each request to finish, and waits until every member has acknowledged it. All releases do that, and
//! an acknowledgement by etcd withdraws the announcement before it arrives.
//!
//! Invariant: a confirmation counts only for the request that it follows, and only for a few election timeouts.

use std::collections::BTreeMap;

use crate::command::CommandId;
use crate::error::Error;
use crate::node::replica::Replica;
use crate::time::Time;
use crate::types::Index;

/// A roll call lasts for this many election timeouts.
const ROLL_CALL_TIMEOUTS: u32 = 3;

/// On a leader: the empty entry and the deadline of each request to finish.
#[derive(Debug, Default)]
pub(crate) struct RollCalls(BTreeMap<CommandId, (Index, Time)>);

/// The state of one request's roll call.
#[derive(Debug)]
pub(crate) enum RollCall {
    /// The leader must append the empty entry.
    Due,
    /// Confirmations may still arrive.
    Open,
    Confirmed,
    Failed(Error),
}

impl RollCalls {
    /// Records that the last entry of the log is the empty one for a request.
    pub(crate) fn start(&mut self, replica: &Replica, id: CommandId) {
        // A request that has timed out is not polled again.
        self.0.retain(|_, (_, deadline)| replica.now <= *deadline);
        let deadline = replica.now + replica.config.election_timeout() * ROLL_CALL_TIMEOUTS;
        self.0.insert(id, (replica.consensus.last(), deadline));
    }

    /// Returns the state of a request's roll call, and forgets one that has ended.
    pub(crate) fn poll(&mut self, replica: &Replica, id: CommandId) -> RollCall {
        let Some(&(index, deadline)) = self.0.get(&id) else { return RollCall::Due };
        let members = replica.state.cluster().members();
        let silent: Vec<String> = members
            .filter(|member| member.id != replica.id() && replica.consensus.matched(member.id) < index)
            .map(|member| format!("{:x} ({})", member.id, member.name))
            .collect();
        let is_late = replica.now > deadline;
        if !is_late && !silent.is_empty() {
            return RollCall::Open;
        }
        self.0.remove(&id);
        if !is_late {
            return RollCall::Confirmed;
        }
        let late = if silent.is_empty() { "some of them".to_owned() } else { silent.join(", ") };
        RollCall::Failed(Error::NotSupported(format!(
            "the conversion is finished only if all members confirm that they run Cairn, and no confirmation has come in \
             time from {late}: start these members, or remove them, and try again"
        )))
    }

    /// Ends all roll calls, because another leader may replace their entries.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
