//! The path of a request from its arrival to its reply: admission, dispatch, forwarding and timeouts.

use std::time::Duration;

use crate::api::{
    AlarmAction, AlarmKind, AlarmRequest, AuthOp, AuthRequest, DowngradeAction, MigrationRequest, PrefixOp,
    PrefixRequest, Request, Response, ResponseBody, V2Result,
};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::mvcc;
use crate::node::condition::Limit;
use crate::node::peer_message::PeerMessage;
use crate::node::requests::{Pending, Wait, forward, rules};
use crate::node::{Node, NodeEvent, Output, v2};
use crate::time::Time;
use crate::types::MemberId;

impl Node {
    /// Returns whether the arrival of a request only queues it for a quorum, and so reads nothing from the database.
    pub fn only_queues(&self, request: &Request) -> bool {
        let awaits_quorum = match request {
            Request::Range(range) => !range.serializable,
            Request::Txn(txn) => !(mvcc::is_read_only(txn) && mvcc::is_serializable(txn)),
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::LeaseGrant { .. }
            | Request::LeaseKeepAlive { .. } => true,
            _ => false,
        };
        // In a transition, at a limit and beyond the quota, permissions are checked on arrival, and they may depend on stored keys.
        awaits_quorum
            && !self.replica.consensus.has_one_voter()
            && !self.replica.state.is_in_transition()
            && !self.is_restricted(request)
            && rules::space_needed(request).is_none_or(|cost| self.upkeep.space.fits(&self.replica, cost))
    }

    pub(super) fn handle_request(
        &mut self,
        id: u64,
        caller: Caller,
        request: Request,
        timeout: Option<Duration>,
    ) {
        if let Some(error) = self.duties().serve.refusal(&caller, &request, self.modes.stop_reason()) {
            return match (request, self.unreplicated_alarm()) {
                (Request::Alarm(AlarmRequest { action: AlarmAction::Get, .. }), Some(alarm)) => {
                    self.respond(id, ResponseBody::Alarm { alarms: vec![alarm] });
                }
                _ => self.reply(id, Err(error)),
            };
        }
        if !self.requests.has_room(&self.replica.config, &request) {
            return self.reply(id, Err(Error::TooManyRequests));
        }
        let caller = self.replica.state.renew_caller(&caller).unwrap_or(caller);
        match rules::check_arrival(&self.replica, &caller, &request) {
            Ok(Ok(())) => self.dispatch(id, caller, request, timeout),
            Ok(Err(refusal)) => self.reply(id, Err(refusal)),
            Err(fatal) => self.fail_read(id, fatal),
        }
    }

    fn dispatch(&mut self, id: u64, caller: Caller, request: Request, timeout: Option<Duration>) {
        let limit = self.replica.config.request_timeout();
        let deadline = self.replica.now + timeout.map_or(limit, |timeout| timeout.min(limit));
        let leader = self.replica.leader;
        let pending =
            |wait| Pending { caller: caller.clone(), request: request.clone(), wait, deadline, leader };
        match &request {
            Request::Range(range) if range.serializable => self.run_read(id, &caller, request),
            Request::Prefix(PrefixRequest::List) => self.read(id, pending(Wait::Read)),
            // A cluster that has never used prefixes has nothing to remove, and an entry would prevent downgrades.
            Request::Prefix(PrefixRequest::Change(PrefixOp::Unlimit { .. } | PrefixOp::Release { .. }))
                if !self.replica.state.uses(Feature::Prefixes) =>
            {
                self.read(id, pending(Wait::Read));
            }
            Request::Prefix(PrefixRequest::Change(_)) => self.write(id, pending(Wait::Apply)),
            Request::Txn(txn) if mvcc::is_read_only(txn) && mvcc::is_serializable(txn) => {
                self.run_read(id, &caller, request);
            }
            Request::Txn(txn) if mvcc::is_read_only(txn) => self.read(id, pending(Wait::Read)),
            Request::Range(_)
            | Request::MemberList { linearizable: true }
            | Request::Alarm(AlarmRequest { action: AlarmAction::Get, .. }) => {
                self.read(id, Pending { caller, request, wait: Wait::Read, deadline, leader });
            }
            Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } => {
                let pending = pending(Wait::Read);
                if self.replica.is_leader() { self.read(id, pending) } else { self.forward(id, pending) }
            }
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::Compact { .. }
            | Request::LeaseGrant { .. }
            | Request::LeaseRevoke { .. }
            | Request::Alarm(AlarmRequest { alarm: Some(AlarmKind::NoSpace | AlarmKind::Corrupt), .. }) => {
                self.write(id, Pending { caller, request, wait: Wait::Apply, deadline, leader });
            }
            // Only etcd raises an alarm of another type, or of none.
            &Request::Alarm(AlarmRequest { action, member_id, alarm }) => {
                let alarm = alarm.unwrap_or(AlarmKind::Unnamed(0));
                let is_active =
                    self.replica.state.alarms().any(|it| (it.member_id, it.alarm) == (member_id, alarm));
                if action == AlarmAction::Deactivate && is_active {
                    let request = Request::Alarm(AlarmRequest { action, member_id, alarm: Some(alarm) });
                    self.write(id, Pending { caller, request, wait: Wait::Apply, deadline, leader });
                } else {
                    self.respond(id, ResponseBody::Alarm { alarms: Vec::new() });
                }
            }
            Request::MemberAdd { .. }
            | Request::MemberRemove { .. }
            | Request::MemberUpdate { .. }
            | Request::MemberPromote { .. } => {
                let pending = pending(Wait::Apply);
                self.change_membership(id, pending);
            }
            Request::MemberList { linearizable: false } => {
                let members = self.replica.state.members();
                self.respond(id, ResponseBody::Members { members });
            }
            Request::LeaseLeases => {
                let leases = self.replica.state.lessor().leases();
                self.respond(id, ResponseBody::LeaseLeases { leases });
            }
            Request::Status => {
                let body = ResponseBody::Status(self.status_response());
                self.respond(id, body);
            }
            Request::HashKv { .. } => {
                self.requests.insert(id, pending(Wait::CompactionIdle));
                self.run_waiting_hashes();
            }
            Request::Hash => self.run_read(id, &caller, request),
            Request::Snapshot => {
                let view = self.outbox.pin(self.replica.state.pin());
                self.respond(id, ResponseBody::Snapshot { view });
            }
            Request::Defragment => {
                let first = self.requests.waiting(|wait| *wait == Wait::Defragment).is_empty();
                // The duration depends on the file's size, so only the client's timeout applies.
                let deadline = timeout.map_or(Time(u64::MAX), |timeout| self.replica.now + timeout);
                self.requests.insert(id, Pending { deadline, ..pending(Wait::Defragment) });
                if first {
                    self.upkeep.flusher.request_defragment();
                }
            }
            Request::MoveLeader { target } => self.move_leader(id, *target, pending(Wait::Transfer(*target))),
            // Disabling auth that was never used needs no log entry. An entry would prevent downgrades.
            Request::Auth(AuthRequest::Change(AuthOp::Disable))
                if !self.replica.state.uses(Feature::Auth) =>
            {
                self.read(id, pending(Wait::Read))
            }
            Request::Auth(AuthRequest::Change(_)) => self.write(id, pending(Wait::Apply)),
            Request::Auth(_) => self.read(id, pending(Wait::Read)),
            Request::EnableFeature(Feature::Converted) if !self.replica.state.is_in_transition() => {
                self.respond(id, ResponseBody::Done);
            }
            Request::EnableFeature(_) => self.write(id, pending(Wait::Apply)),
            Request::Downgrade { action, version } => {
                match rules::check_downgrade(&self.replica, *action, version) {
                    Err(error) => self.reply(id, Err(error)),
                    Ok(()) if *action == DowngradeAction::Validate => self.read(id, pending(Wait::Read)),
                    Ok(()) => self.write(id, pending(Wait::Apply)),
                }
            }
            Request::V2(v2) => self.handle_v2(id, pending(Wait::Apply), v2),
            Request::Migrate(MigrationRequest::Status) => self.read(id, pending(Wait::Read)),
            Request::Migrate(MigrationRequest::Change(op)) => {
                match self.replica.state.refuses_migration(op) {
                    Ok(None) => self.write(id, pending(Wait::Apply)),
                    Ok(Some(refusal)) => self.reply(id, Err(refusal)),
                    Err(fatal) => self.fail(fatal),
                }
            }
        }
    }

    /// Replies to a request that is not, or no longer, in the table. The reply to a forwarded request goes back to
    /// the follower.
    pub(super) fn reply(&mut self, id: u64, result: Result<Response, Error>) {
        if id < CommandId::INTERNAL {
            self.emit(Output::Reply { id, result });
        } else if let Some(origin) = self.requests.forwards.take_origin(id) {
            let result = result.map(|response| response.body);
            self.send(origin.origin, &PeerMessage::ForwardReply { id: origin, result });
        }
    }

    /// Replies with `body` and the current header. As in etcd, membership responses carry no revision.
    pub(super) fn respond(&mut self, id: u64, body: ResponseBody) {
        let mut header = self.replica.header();
        if matches!(body, ResponseBody::MemberAdd { .. } | ResponseBody::Members { .. }) {
            header.revision = 0;
        }
        self.reply(id, Ok(Response { header, body }));
    }

    /// Removes a request from the table and replies, unless it has already finished.
    pub(super) fn finish(&mut self, id: u64, result: Result<ResponseBody, Error>) {
        if self.requests.remove(id).is_some() {
            match result {
                Ok(body) => self.respond(id, body),
                Err(error) => self.reply(id, Err(error)),
            }
        }
    }

    /// Drops a write that no log can have. Any other write keeps waiting for its result, which the audit log records.
    pub(super) fn handle_abandoned(&mut self, id: u64) {
        let result = match self.requests.get(id).map(|pending| &pending.wait) {
            Some(
                Wait::Refusal
                | Wait::Rate
                | Wait::Hold
                | Wait::Throttle
                | Wait::Members
                | Wait::Feature { .. },
            ) => Error::Abandoned,
            Some(Wait::Apply) if self.proposals.abandon(&self.replica, id) => Error::Abandoned,
            // The leader may have the request already.
            Some(Wait::Forwarded) => Error::Timeout,
            _ => return,
        };
        self.event(NodeEvent::ProposalFailed);
        self.finish(id, Err(result));
    }

    /// Fails the requests whose deadline has passed.
    pub(super) fn expire_requests(&mut self) {
        while let Some(id) = self.requests.expired(self.replica.now) {
            let pending = self.requests.remove(id).expect("the request was just looked up");
            if pending.wait == Wait::V2Event {
                self.v2.forget(id);
                self.respond(id, v2::response(&self.replica, V2Result::Nothing));
                continue;
            }
            self.proposals.forget(id);
            self.extend_timed_out_renewal(&pending);
            let error = match pending.wait {
                Wait::Transfer(_) => Error::TimeoutLeaderTransfer,
                Wait::Hold => Error::PrefixHeld,
                Wait::Forwarded if self.replica.leader.is_none() => Error::NoLeader,
                Wait::Feature { feature, .. } => {
                    self.peers.check_feature(&self.replica, feature).err().unwrap_or(Error::Timeout)
                }
                Wait::Apply if pending.leader != self.replica.leader => Error::TimeoutLeaderFail,
                Wait::Apply if !self.peers.is_connected(&self.replica, self.replica.leader) => {
                    Error::TimeoutConnectionLost
                }
                _ => Error::Timeout,
            };
            match pending.wait {
                Wait::Apply => self.event(NodeEvent::ProposalFailed),
                Wait::Read => self.event(NodeEvent::ReadIndexFailed),
                _ => {}
            }
            self.reply(id, Err(error));
        }
    }

    /// Handles a failure of a request that has changed nothing and is not in the table of pending requests.
    pub(super) fn fail_read(&mut self, id: u64, fatal: Fatal) {
        if self.duties().serve.has(Limit::ReadOnly) {
            self.reply(id, Err(Error::Corrupt))
        } else {
            self.fail(fatal)
        }
    }

    /// Sends a request to the leader, or holds it until there is a leader.
    pub(super) fn forward(&mut self, id: u64, pending: Pending) {
        self.requests.insert(id, Pending { wait: Wait::Forwarded, leader: self.replica.leader, ..pending });
        self.requests.forwards.schedule_retry(id, self.replica.now);
        self.send_forward(id);
    }

    /// Resends the forwarded requests whose response is overdue. Runs once per tick.
    pub(super) fn retry_forwarded(&mut self) {
        while let Some(id) = self.requests.forwards.take_retry(self.replica.now) {
            if self.is_forwarded(id) {
                self.requests.forwards.schedule_retry(id, self.replica.now);
                self.send_forward(id);
            }
        }
    }

    /// After a leader change, sends the forwarded requests to the new leader, or serves them here if this
    /// member leads.
    pub(super) fn forward_again(&mut self) {
        if self.replica.leader.is_none() {
            return;
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Forwarded) {
            if self.replica.is_leader() {
                if let Some(pending) = self.requests.remove(id) {
                    self.take_over(id, pending);
                }
            } else if let Some(pending) = self.requests.get_mut(id) {
                pending.leader = self.replica.leader;
                self.send_forward(id);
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

    fn send_forward(&mut self, id: u64) {
        let pending = self.requests.get(id).expect("a forwarded request is pending");
        self.send(self.replica.leader, &forward::message(&self.replica, id, pending));
    }

    fn is_forwarded(&self, id: u64) -> bool {
        self.requests.get(id).is_some_and(|pending| pending.wait == Wait::Forwarded)
    }

    /// Handles a follower's request on the leader, as a local request whose reply is sent back.
    pub(super) fn handle_forward(
        &mut self,
        from: MemberId,
        origin: CommandId,
        caller: Caller,
        request: Request,
    ) {
        // The follower resends the request until a leader serves again.
        if !forward::is_allowed(&request)
            || !self.replica.is_leader()
            || self.duties().serve.has(Limit::Repair)
            || self.duties().serve.has(Limit::Stopped)
            || origin.origin != from
        {
            return;
        }
        let id = self.proposals.next_internal();
        self.requests.forwards.serve(id, origin);
        self.handle_request(id, caller, request, None);
    }

    pub(super) fn handle_forward_reply(&mut self, id: CommandId, result: Result<ResponseBody, Error>) {
        // If the leader lost its leadership meanwhile, the request is resent to the next leader.
        let is_final = !matches!(result, Err(Error::LeaderChanged | Error::NotLeader));
        if is_final && self.replica.is_own(id) && self.is_forwarded(id.seq) {
            self.finish(id.seq, result);
        }
    }
}
