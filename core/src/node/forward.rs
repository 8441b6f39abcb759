//! Requests that only the leader can answer, passed on by a follower and answered there.
//!
//! All of them may safely be asked twice, so a change of leader simply asks the new one, and a leader that
//! has not answered for a while is asked again: the message or its answer may be lost.

use std::time::Duration;

use super::peer_message::PeerMessage;
use super::request::{Pending, Wait};
use super::{Node, Output};
use crate::api::{AlarmAction, AlarmKind, AlarmRequest, Request, Response, ResponseBody};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::Error;
use crate::types::MemberId;

/// A leader that has not answered is asked again after about this time.
const RETRY: Duration = Duration::from_millis(500);

impl Node {
    /// Sends a request to the leader, or keeps it until there is one.
    pub(super) fn forward(&mut self, id: u64, pending: Pending) {
        let (caller, request) = (pending.caller.clone(), pending.request.clone());
        self.requests.insert(id, Pending { wait: Wait::Forwarded, leader: self.leader, ..pending });
        self.forward_retries.push_back((self.now + RETRY, id));
        self.send_forward(id, caller, request);
    }

    /// With each tick, asks again what a leader has not answered in time.
    pub(super) fn retry_forwarded(&mut self) {
        while let Some((_, id)) = self.forward_retries.pop_front_if(|(due, _)| *due <= self.now) {
            let Some(pending) = self.requests.get(id).filter(|pending| pending.wait == Wait::Forwarded)
            else {
                continue;
            };
            let (caller, request) = (pending.caller.clone(), pending.request.clone());
            self.forward_retries.push_back((self.now + RETRY, id));
            self.send_forward(id, caller, request);
        }
    }

    /// Tells the leader that this member's disk is full. Nobody waits for an answer.
    pub(super) fn report_full_disk(&mut self) {
        let (member_id, alarm) = (self.config.member_id, Some(AlarmKind::NoSpace));
        let request = Request::Alarm(AlarmRequest { action: AlarmAction::Activate, member_id, alarm });
        let id = self.routing.next_internal();
        self.send_forward(id, Caller::Internal, request);
    }

    fn send_forward(&mut self, id: u64, caller: Caller, request: Request) {
        let id = self.command_id(id);
        let message = match caller {
            // There are users only where every member understands this.
            Caller::User(_) => PeerMessage::ForwardAs { id, caller, request },
            Caller::Anonymous | Caller::Internal => PeerMessage::Forward { id, request },
        };
        self.send(self.leader, &message);
    }

    /// After a change of leader: asks the new one, or answers here if that is this member.
    pub(super) fn forward_again(&mut self) {
        if self.leader == 0 {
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

    /// On the leader: a follower's request becomes one of this member's, whose reply goes back.
    pub(super) fn handle_forward(
        &mut self,
        from: MemberId,
        origin: CommandId,
        caller: Caller,
        request: Request,
    ) {
        if let Request::Alarm(AlarmRequest { action: AlarmAction::Activate, member_id, alarm }) = request {
            if self.is_leader() && member_id == from && alarm == Some(AlarmKind::NoSpace) {
                self.record_full_disk(from);
            }
            return;
        }
        let allowed = matches!(
            request,
            Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } | Request::MemberPromote { .. }
        );
        if !allowed || !self.is_leader() || origin.origin != from {
            return;
        }
        let id = self.routing.next_internal();
        self.forwarded.insert(id, origin);
        self.handle_request(id, caller, request, None);
    }

    /// The reply to a follower's request goes to the follower.
    pub(super) fn reply_forwarded(&mut self, id: u64, result: Result<Response, Error>) {
        assert!(id >= CommandId::INTERNAL, "clients' ids are below the node's own");
        let Some(origin) = self.forwarded.remove(&id) else { return };
        let result = result.map(|response| response.body);
        self.send(origin.origin, &PeerMessage::ForwardReply { id: origin, result });
    }

    pub(super) fn handle_forward_reply(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        let ours = id.origin == self.config.member_id && id.boot == self.config.boot;
        if ours && self.requests.get(id.seq).is_some_and(|pending| pending.wait == Wait::Forwarded) {
            // The leader lost its place between the request and the answer: the next one is asked.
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
