//! Forwards requests that only the leader can serve from a follower to the leader.
//!
//! All such requests are safe to repeat. After a leader change they are sent to the new leader, and without a
//! response they are resent periodically, because the message or its response may be lost.

use std::time::Duration;

use super::peer_message::PeerMessage;
use super::request::{Pending, Wait};
use super::{Node, Output, Shortage};
use crate::api::{AlarmAction, AlarmKind, AlarmRequest, Request, Response, ResponseBody};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::Error;
use crate::types::MemberId;

/// The approximate interval at which a forwarded request is resent.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Node {
    /// Sends a request to the leader, or holds it until there is a leader.
    pub(super) fn forward(&mut self, id: u64, pending: Pending) {
        let (caller, request) = (pending.caller.clone(), pending.request.clone());
        self.requests.insert(id, Pending { wait: Wait::Forwarded, leader: self.leader, ..pending });
        self.forward_retries.push_back((self.now + RETRY_INTERVAL, id));
        self.send_forward(id, caller, request);
    }

    /// Resends the forwarded requests whose response is overdue. Runs once per tick.
    pub(super) fn retry_forwarded(&mut self) {
        while let Some((_, id)) = self.forward_retries.pop_front_if(|(due, _)| *due <= self.now) {
            let Some(pending) = self.requests.get(id).filter(|pending| pending.wait == Wait::Forwarded)
            else {
                continue;
            };
            let (caller, request) = (pending.caller.clone(), pending.request.clone());
            self.forward_retries.push_back((self.now + RETRY_INTERVAL, id));
            self.send_forward(id, caller, request);
        }
    }

    /// Reports this member's full disk to a leader of a release before 0.3.0. No response is expected.
    pub(super) fn report_full_disk(&mut self) {
        let (member_id, alarm) = (self.config.member_id, Some(AlarmKind::NoSpace));
        let request = Request::Alarm(AlarmRequest { action: AlarmAction::Activate, member_id, alarm });
        let id = self.routing.next_internal();
        self.send_forward(id, Caller::Internal, request);
    }

    fn send_forward(&mut self, id: u64, caller: Caller, request: Request) {
        let id = self.command_id(id);
        let message = match caller {
            // Authenticated callers exist only in clusters where every member understands this message.
            Caller::User(_) => PeerMessage::ForwardAs { id, caller, request },
            Caller::Anonymous | Caller::Internal => PeerMessage::Forward { id, request },
        };
        self.send(self.leader, &message);
    }

    /// After a leader change, sends the forwarded requests to the new leader, or serves them here if this
    /// member leads.
    pub(super) fn forward_again(&mut self) {
        if self.leader.is_none() {
            return;
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Forwarded) {
            if self.is_leader() {
                if let Some(pending) = self.requests.remove(id) {
                    self.take_over(id, pending);
                }
            } else if let Some(pending) = self.requests.get_mut(id) {
                pending.leader = self.leader;
                let (caller, request) = (pending.caller.clone(), pending.request.clone());
                self.send_forward(id, caller, request);
            }
        }
    }

    fn take_over(&mut self, id: u64, pending: Pending) {
        match pending.request {
            Request::MemberPromote { .. } => {
                self.change_membership(id, Pending { wait: Wait::Apply, ..pending });
            }
            _ => self.read(id, Pending { wait: Wait::Read, ..pending }),
        }
    }

    /// Handles a follower's request on the leader, as a local request whose reply is sent back.
    pub(super) fn handle_forward(
        &mut self,
        from: MemberId,
        origin: CommandId,
        caller: Caller,
        request: Request,
    ) {
        if let Request::Alarm(AlarmRequest { action: AlarmAction::Activate, member_id, alarm }) = request {
            if member_id == from && alarm == Some(AlarmKind::NoSpace) {
                self.handle_shortage(from, Shortage::Reserve);
            }
            return;
        }
        let allowed = matches!(
            request,
            Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } | Request::MemberPromote { .. }
        );
        // The follower resends the request until a repaired leader serves again.
        if !allowed || !self.is_leader() || self.is_recovering() || origin.origin != from {
            return;
        }
        let id = self.routing.next_internal();
        self.forwarded.insert(id, origin);
        self.handle_request(id, caller, request, None);
    }

    /// Sends the reply to a forwarded request back to the follower.
    pub(super) fn reply_forwarded(&mut self, id: u64, result: Result<Response, Error>) {
        assert!(id >= CommandId::INTERNAL, "client request IDs are below the node's internal IDs");
        let Some(origin) = self.forwarded.remove(&id) else { return };
        let result = result.map(|response| response.body);
        self.send(origin.origin, &PeerMessage::ForwardReply { id: origin, result });
    }

    pub(super) fn handle_forward_reply(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        let ours = id.origin == self.config.member_id && id.boot == self.config.boot;
        if ours && self.requests.get(id.seq).is_some_and(|pending| pending.wait == Wait::Forwarded) {
            // The leader lost its leadership meanwhile. The request is resent to the next leader.
            if result == Err(Error::LeaderChanged) || result == Err(Error::NotLeader) {
                return;
            }
            self.finish(id.seq, result);
        }
    }

    pub(super) fn emit_reply(&mut self, id: u64, result: Result<Response, Error>) {
        if id >= CommandId::INTERNAL {
            self.reply_forwarded(id, result);
        } else {
            self.emit(Output::Reply { id, result });
        }
    }
}
