//! The table of pending requests, and the dispatch of new requests.
//!
//! Invariant: every accepted request gets exactly one reply: its result, or a timeout at its deadline. A
//! timeout does not mean that a write did not happen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peer_message::ProposalKind;
use super::{Node, NodeEvent};
use crate::api::{
    AlarmAction, AlarmRequest, AuthRequest, Header, MigrationRequest, Request, Response, ResponseBody,
    V2Request,
};
use crate::caller::Caller;
use crate::command::{Command, Op};
use crate::error::Error;
use crate::feature::Feature;
use crate::mvcc;
use crate::planted::{self, Bug};
use crate::state::downgrade_command;
use crate::time::Time;
use crate::types::MemberId;

/// The maximum number of committed but unapplied entries. Above it, this member rejects writes, as etcd does
/// (`maxGapBetweenApplyAndCommitIndex`).
const BEHIND_MAX: u64 = 5000;
/// How far a migration command may exceed the request size limit. gRPC messages have the same allowance.
const MIGRATION_BYTES: usize = 512 << 10;

/// The event that a request waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// This member applies the request's command.
    Apply,
    /// A read index is confirmed and applied.
    Read,
    /// A read index is confirmed and applied, which shows whether NOSPACE still refuses the write.
    Refusal,
    /// The leader responds to the forwarded request.
    Forwarded,
    /// Physical compaction reaches this revision.
    Compaction(i64),
    /// No physical compaction is pending, so that a hash can be computed.
    CompactionIdle,
    /// The defragmentation finishes.
    Defragment,
    /// This member ID becomes the leader.
    Transfer(MemberId),
    /// The v2 store has a matching event.
    V2Event,
    /// Every member announces support for a feature that is not in use yet, so that the command can be
    /// proposed.
    Feature { feature: Feature, deadline: Time },
}

/// A pending request.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) caller: Caller,
    pub(super) request: Request,
    pub(super) wait: Wait,
    pub(super) deadline: Time,
    /// The leader when the request was routed. It determines which timeout error the client gets.
    pub(super) leader: MemberId,
}

/// All pending requests, by ID and by deadline.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Boxed, because the map shifts its entries whenever the oldest one is removed.
    pending: BTreeMap<u64, Box<Pending>>,
    deadlines: BTreeSet<(Time, u64)>,
    /// The number of requests in [`Wait::CompactionIdle`], which is checked after every apply.
    waiting_hashes: usize,
    /// The total size of the requests' keys and values.
    bytes: usize,
}

impl Requests {
    pub(super) fn insert(&mut self, id: u64, pending: Pending) {
        self.deadlines.insert((pending.deadline, id));
        self.waiting_hashes += usize::from(pending.wait == Wait::CompactionIdle);
        self.bytes += pending.request.bytes();
        let before = self.pending.insert(id, Box::new(pending));
        assert!(before.is_none(), "request id {id} was used twice");
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.deadlines.remove(&(pending.deadline, id));
        self.waiting_hashes -= usize::from(pending.wait == Wait::CompactionIdle);
        self.bytes -= pending.request.bytes();
        Some(*pending)
    }

    pub(super) fn get(&self, id: u64) -> Option<&Pending> {
        self.pending.get(&id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Pending> {
        self.pending.get_mut(&id).map(Box::as_mut)
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether a hash request waits for physical compaction.
    pub(super) fn has_waiting_hashes(&self) -> bool {
        self.waiting_hashes > 0
    }

    /// Changes a request's deadline.
    pub(super) fn postpone(&mut self, id: u64, deadline: Time) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        self.deadlines.remove(&(pending.deadline, id));
        pending.deadline = deadline;
        self.deadlines.insert((deadline, id));
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(time, _)| *time)
    }

    pub(super) fn expired(&mut self, now: Time) -> Option<u64> {
        self.deadlines.first().filter(|(time, _)| *time <= now).map(|(_, id)| *id)
    }

    /// Returns the IDs of the requests whose [`Wait`] satisfies `matches`.
    pub(super) fn waiting(&self, matches: impl Fn(&Wait) -> bool) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| matches(&pending.wait)).map(|(id, _)| *id).collect()
    }

    /// Returns the writes that wait to be applied, except for membership changes and the end of a transition.
    pub(super) fn writes(&self) -> impl Iterator<Item = (u64, Caller, Op)> {
        let finish = Request::EnableFeature(Feature::Converted);
        let waiting =
            self.pending.iter().filter(move |(_, it)| it.wait == Wait::Apply && it.request != finish);
        waiting.filter_map(|(id, pending)| Some((*id, pending.caller.clone(), op_of(&pending.request)?)))
    }

    /// Returns the IDs of the pending requests that equal `request`.
    pub(super) fn matching(&self, request: &Request) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| pending.request == *request).map(|(id, _)| *id).collect()
    }
}

impl Node {
    pub(super) fn handle_request(
        &mut self,
        id: u64,
        caller: Caller,
        request: Request,
        timeout: Option<Duration>,
    ) {
        match self.damage_response(&request) {
            Some(Ok(body)) => return self.respond(id, body),
            Some(Err(error)) => return self.reply(id, Err(error)),
            None => {}
        }
        if self.is_shadow() && caller != Caller::Internal && request != Request::Status {
            return self.reply(id, Err(Error::NotSupportedForLearner));
        }
        let bytes = self.requests.bytes;
        if self.requests.len() >= self.config.requests_max
            || bytes > 0 && bytes + request.bytes() > self.config.requests_bytes_max
        {
            return self.reply(id, Err(Error::TooManyRequests));
        }
        if let Err(error) = self.check_request(&request) {
            return self.reply(id, Err(error));
        }
        if let Some(refusal) = self.state.refuses_request(&caller, &request) {
            return self.reply(id, Err(refusal));
        }
        // A command enables its feature even if it is rejected when applied, so authorize it first.
        let may_enable =
            matches!(request, Request::EnableFeature(_) | Request::Migrate(MigrationRequest::Change(_)));
        // A leader of etcd relies on its followers to authorize these requests.
        let is_for_etcd = matches!(request, Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. })
            && self.state.is_in_transition();
        if is_authorized_on_arrival(&request) || is_for_etcd || may_enable && !self.state.is_migrating() {
            match self.state.permits_request(&caller, &request) {
                Ok(Ok(())) => {}
                Ok(Err(refusal)) => return self.reply(id, Err(refusal)),
                Err(fatal) => return self.fail_read(id, fatal),
            }
        }
        let limit = self.config.request_timeout();
        let deadline = self.now + timeout.map_or(limit, |timeout| timeout.min(limit));
        let leader = self.leader;
        let pending =
            |wait| Pending { caller: caller.clone(), request: request.clone(), wait, deadline, leader };
        match &request {
            Request::Range(range) if range.serializable => self.run_read(id, &caller, request),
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
                if self.is_leader() { self.read(id, pending) } else { self.forward(id, pending) }
            }
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::Compact { .. }
            | Request::LeaseGrant { .. }
            | Request::LeaseRevoke { .. }
            | Request::Alarm(AlarmRequest { alarm: Some(_), .. }) => {
                self.write(id, Pending { caller, request, wait: Wait::Apply, deadline, leader });
            }
            // Raising or clearing an alarm without a type does nothing.
            Request::Alarm(_) => self.respond(id, ResponseBody::Alarm { alarms: Vec::new() }),
            Request::MemberAdd { .. }
            | Request::MemberRemove { .. }
            | Request::MemberUpdate { .. }
            | Request::MemberPromote { .. } => {
                let pending = pending(Wait::Apply);
                self.change_membership(id, pending);
            }
            Request::MemberList { linearizable: false } => {
                let members = self.state.members();
                self.respond(id, ResponseBody::Members { members });
            }
            Request::LeaseLeases => {
                let leases = self.state.lessor().leases();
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
                let view = self.pin_view();
                self.respond(id, ResponseBody::Snapshot { view });
            }
            Request::Defragment => {
                let first = self.requests.waiting(|wait| *wait == Wait::Defragment).is_empty();
                // The duration depends on the file's size, so only the client's timeout applies.
                let deadline = timeout.map_or(Time(u64::MAX), |timeout| self.now + timeout);
                self.requests.insert(id, Pending { deadline, ..pending(Wait::Defragment) });
                if first {
                    self.flush.request_defragment();
                }
            }
            Request::MoveLeader { target } => self.move_leader(id, *target, pending(Wait::Transfer(*target))),
            Request::Auth(auth) => self.handle_auth(id, pending(Wait::Apply), auth),
            Request::EnableFeature(Feature::Converted) if !self.state.is_in_transition() => {
                self.respond(id, ResponseBody::Done);
            }
            Request::EnableFeature(_) => self.write(id, pending(Wait::Apply)),
            Request::Downgrade { action, version } => {
                self.handle_downgrade(id, pending(Wait::Apply), *action, version);
            }
            Request::V2(v2) => self.handle_v2(id, pending(Wait::Apply), v2),
            Request::Migrate(MigrationRequest::Status) => self.read(id, pending(Wait::Read)),
            Request::Migrate(MigrationRequest::Change(op)) => match self.state.refuses_migration(op) {
                Ok(None) => self.write(id, pending(Wait::Apply)),
                Ok(Some(refusal)) => self.reply(id, Err(refusal)),
                Err(fatal) => self.fail(fatal),
            },
        }
    }

    /// Runs the stateless validation of a request.
    fn check_request(&self, request: &Request) -> Result<(), Error> {
        let ops_max = self.config.txn_ops_max;
        match request {
            Request::Range(range) => mvcc::check_range(range),
            Request::Put(put) => mvcc::check_put(put),
            Request::DeleteRange(delete) => mvcc::check_delete_range(delete),
            Request::Txn(txn) => mvcc::check_txn(txn, ops_max),
            Request::LeaseGrant { ttl, .. } if *ttl > crate::lease::TTL_MAX => Err(Error::LeaseTtlTooLarge),
            _ => Ok(()),
        }
    }

    /// Proposes a write, unless there is no space or this member is too far behind.
    pub(super) fn write(&mut self, id: u64, mut pending: Pending) {
        let committed = self.consensus.committed();
        if self.is_stopped_by_disk() {
            let error =
                if space_needed(&pending.request).is_some() { Error::NoSpace } else { Error::VolumeFull };
            return self.reply(id, Err(error));
        }
        if committed > self.state.applied().index + BEHIND_MAX || self.is_backlogged() {
            return self.reply(id, Err(Error::TooManyRequests));
        }
        if let Some(cost) = space_needed(&pending.request)
            && !self.has_space(cost)
        {
            // The alarm stops all writes, so only a caller who may write raises it.
            match op_of(&pending.request).map(|op| self.state.permits_op(&pending.caller, &op)) {
                Some(Err(fatal)) => return self.fail(fatal),
                Some(Ok(Err(_))) => {}
                _ => self.raise_no_space(self.config.member_id),
            }
            return self.reply(id, Err(Error::NoSpace));
        }
        if let Request::LeaseGrant { id: lease, ttl } = &mut pending.request {
            if *lease == 0 {
                *lease = self.next_lease_id();
            }
            // The proposer fixes the TTL, because members may have different minimum TTLs.
            *ttl = self.state.lessor().granted_ttl(*ttl);
        }
        let Some(op) = op_of(&pending.request) else {
            return self.reply(id, Err(Error::Other("not a write".to_owned())));
        };
        if planted::on(Bug::AuthAtProposal)
            && let Ok(Err(refusal)) = self.state.permits_op(&pending.caller, &op)
        {
            return self.reply(id, Err(refusal));
        }
        if let Some(feature) = op.feature()
            && let Err(missing) = self.check_feature(feature)
        {
            return self.await_feature(id, pending, feature, missing);
        }
        match self.permits_in_transition(&pending.caller, &op) {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => return self.reply(id, Err(refusal)),
            Err(fatal) => return self.fail(fatal),
        }
        // The end of a transition depends on the members, so it queues with their changes.
        let is_finish = matches!(op, Op::EnableFeature(Feature::Converted));
        let kind = if is_finish { ProposalKind::Member } else { ProposalKind::Normal };
        let command = self.command(id, pending.caller.clone(), op);
        let data = match self.encode(&command) {
            Ok(data) => data,
            Err(error) => return self.reply(id, Err(error)),
        };
        // A change that was within the source's request limit is slightly larger as a migration command.
        let more = if matches!(pending.request, Request::Migrate(_)) { MIGRATION_BYTES } else { 0 };
        if Command::etcd_entry(&data).unwrap_or(&data).len() > self.config.request_bytes_max + more {
            return self.reply(id, Err(Error::RequestTooLarge));
        }
        // In a transition, etcd's rules decide which writes the alarm refuses.
        if self.is_no_space_active() && command.op.stores_data() && !self.state.is_in_transition() {
            return self.read(id, Pending { wait: Wait::Refusal, ..pending });
        }
        self.requests.insert(id, pending);
        self.propose_encoded(command.id, kind, data);
    }

    /// Refuses a write under NOSPACE with the error that its command would get, but without a log entry. The write has
    /// waited like a read, because the alarm may have been disarmed through another member.
    pub(super) fn confirm_refusal(&mut self, id: u64, pending: Pending) {
        match op_of(&pending.request).map(|op| self.state.refusal(&pending.caller, &op)) {
            Some(Err(fatal)) => self.fail(fatal),
            Some(Ok(Some(refusal))) => self.reply(id, Err(refusal)),
            _ => {
                self.write(id, Pending { wait: Wait::Apply, leader: self.leader, ..pending });
                // Confirmed reads run at the end of a drain; the entry must not wait for the next tick.
                self.unfinished = true;
            }
        }
    }

    /// Returns an unused lease ID. As in etcd, a member's IDs increase across restarts, so that lock keys,
    /// which end in the lease ID, sort in session order.
    fn next_lease_id(&mut self) -> i64 {
        self.lease_ids += 1;
        let start = (self.config.boot / 1_000_000) & 0xff_ffff_ffff;
        let first = (self.config.member_id.0 << 48) | ((start << 8) + self.lease_ids);
        self.state.lessor().choose_id(first << 1)
    }

    pub(super) fn header(&self) -> Header {
        Header {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id,
            revision: self.state.store().revision(),
            raft_term: self.term,
        }
    }

    /// Replies to a request that is not, or no longer, in the table.
    pub(super) fn reply(&mut self, id: u64, result: Result<Response, Error>) {
        self.emit_reply(id, result);
    }

    /// Replies with `body` and the current header. As in etcd, membership responses carry no revision.
    pub(super) fn respond(&mut self, id: u64, body: ResponseBody) {
        let mut header = self.header();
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

    /// Fails the requests whose deadline has passed.
    pub(super) fn expire_requests(&mut self) {
        if planted::on(Bug::RequestsWaitForever) {
            return;
        }
        while let Some(id) = self.requests.expired(self.now) {
            let pending = self.requests.remove(id).expect("the request was just looked up");
            if pending.wait == Wait::V2Event {
                self.end_v2_wait(id);
                continue;
            }
            self.routing.forget(self.command_id(id));
            self.extend_timed_out_renewal(&pending);
            let error = match pending.wait {
                Wait::Transfer(_) => Error::TimeoutLeaderTransfer,
                Wait::Feature { feature, .. } => self.check_feature(feature).err().unwrap_or(Error::Timeout),
                Wait::Apply if pending.leader != self.leader => Error::TimeoutLeaderFail,
                Wait::Apply if !self.connected_to(self.leader) => Error::TimeoutConnectionLost,
                _ => Error::Timeout,
            };
            match pending.wait {
                Wait::Apply => self.event(NodeEvent::ProposalFailed),
                Wait::Read => self.event(NodeEvent::ReadIndexFailed),
                _ => {}
            }
            let error = if planted::on(Bug::TimeoutAsRefusal) { Error::TooManyRequests } else { error };
            self.reply(id, Err(error));
        }
    }
}

/// Returns the bytes that a request may add, if the quota applies to it (etcd's `server/storage/quota.go`).
fn space_needed(request: &Request) -> Option<u64> {
    match request {
        Request::Put(put) => Some(mvcc::put_cost(put) as u64),
        Request::Txn(txn) => match mvcc::txn_cost(txn) {
            0 => None,
            cost => Some(cost as u64),
        },
        Request::LeaseGrant { .. } => Some(64),
        Request::V2(V2Request::Change(op)) => Some(op.command.space_needed()).filter(|cost| *cost > 0),
        Request::Migrate(MigrationRequest::Change(op)) => Some(op.space_needed()).filter(|cost| *cost > 0),
        _ => None,
    }
}

/// Returns whether a request is authorized against the local state when it arrives, because it is served from
/// that state or has effects before it is applied. Other reads are authorized when they run, and all writes
/// when they are applied.
fn is_authorized_on_arrival(request: &Request) -> bool {
    // No wildcard: a new request that is served locally would otherwise skip its permission check.
    match request {
        Request::MemberList { linearizable } => !linearizable,
        Request::Alarm(alarm) => alarm.alarm.is_none(),
        Request::LeaseLeases
        | Request::Status
        | Request::Snapshot
        | Request::Defragment
        | Request::MoveLeader { .. }
        | Request::Downgrade { .. }
        | Request::MemberAdd { .. }
        | Request::MemberRemove { .. }
        | Request::MemberUpdate { .. }
        | Request::MemberPromote { .. } => true,
        Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compact { .. }
        | Request::LeaseGrant { .. }
        | Request::LeaseRevoke { .. }
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::HashKv { .. }
        | Request::Hash
        | Request::EnableFeature(_)
        | Request::Auth(_)
        | Request::V2(_)
        | Request::Migrate(_) => false,
    }
}

fn op_of(request: &Request) -> Option<Op> {
    Some(match request.clone() {
        Request::Put(put) => Op::Put(put),
        Request::DeleteRange(delete) => Op::DeleteRange(delete),
        Request::Txn(txn) => Op::Txn(txn),
        Request::Compact { revision, .. } => Op::Compact { revision },
        Request::LeaseGrant { id, ttl } => Op::LeaseGrant { id, ttl },
        Request::LeaseRevoke { id } => Op::LeaseRevoke { id },
        Request::EnableFeature(feature) => Op::EnableFeature(feature),
        Request::Auth(AuthRequest::Change(op)) => Op::Auth(op),
        Request::Downgrade { action, version } => Op::ClusterVersion(downgrade_command(action, &version)?),
        Request::V2(V2Request::Change(op)) => Op::V2(op),
        Request::Migrate(MigrationRequest::Change(op)) => Op::Migrate(op),
        Request::Alarm(alarm) => {
            Op::Alarm { action: alarm.action, member_id: alarm.member_id, alarm: alarm.alarm? }
        }
        _ => return None,
    })
}
