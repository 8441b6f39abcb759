//! Forwards requests that only the leader can serve from a follower to the leader.
//!
//! All such requests are safe to repeat. After a leader change they are sent to the new leader, and without a
//! response they are resent periodically, because the message or its response may be lost.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Pending;
use crate::api::Request;
use crate::caller::Caller;
use crate::command::CommandId;
use crate::node::peer_message::PeerMessage;
use crate::node::replica::Replica;
use crate::time::Time;

/// The approximate interval at which a forwarded request is resent.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The forwarded requests in both directions.
#[derive(Debug, Default)]
pub(crate) struct Forwards {
    /// Maps the local ID of each forwarded request that this leader serves to the follower's ID.
    served: BTreeMap<u64, CommandId>,
    /// This member's forwarded requests, with the time of their next retry.
    retries: VecDeque<(Time, u64)>,
}

impl Forwards {
    pub(crate) fn schedule_retry(&mut self, id: u64, now: Time) {
        self.retries.push_back((now + RETRY_INTERVAL, id));
    }

    /// Returns the next request whose retry is due. The request may have finished.
    pub(crate) fn take_retry(&mut self, now: Time) -> Option<u64> {
        self.retries.pop_front_if(|(due, _)| *due <= now).map(|(_, id)| id)
    }

    /// Records that the local request `id` stands for a follower's request.
    pub(crate) fn serve(&mut self, id: u64, origin: CommandId) {
        assert!(id >= CommandId::INTERNAL, "client request IDs are below the node's internal IDs");
        self.served.insert(id, origin);
    }

    /// Returns the follower's ID of a request that has finished.
    pub(crate) fn take_origin(&mut self, id: u64) -> Option<CommandId> {
        self.served.remove(&id)
    }

    pub(crate) fn is_serving(&self) -> bool {
        !self.served.is_empty()
    }
}

/// Returns the message that carries a pending request to the leader.
pub(crate) fn message(replica: &Replica, id: u64, pending: &Pending) -> PeerMessage {
    let (id, request) = (replica.command_id(id), pending.request.clone());
    match &pending.caller {
        // Authenticated callers exist only in clusters where every member understands this message.
        caller @ Caller::User(_) => PeerMessage::ForwardAs { id, caller: caller.clone(), request },
        Caller::Anonymous | Caller::Internal => PeerMessage::Forward { id, request },
    }
}

/// Returns whether a leader serves this kind of request for a follower.
pub(crate) fn is_allowed(request: &Request) -> bool {
    matches!(
        request,
        Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } | Request::MemberPromote { .. }
    )
}
