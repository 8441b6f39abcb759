//! Linearizable reads with the ReadIndex protocol (Raft thesis 6.4), using Cairn's own contexts.
//!
//! Reads that arrive during a round share the next round. The leader creates a unique context for each
//! attempt, and a follower asks the leader with Cairn's own message instead of through the crate (etcd
//! #20418). A read runs once its round's index is applied. A read of many rows runs on another thread, on an
//! immutable view. A leader that is the only voter is its own quorum, and needs no round while it has applied
//! every committed entry.

use std::collections::BTreeMap;
use std::time::Duration;

use super::peer_message::{PeerMessage, ReadContext};
use super::request::{Pending, Wait};
use super::{Node, NodeEvent, Output, Role, job, v2};
use crate::api::{
    AlarmAction, AlarmMember, AuthRequest, Header, RangeRequest, Request, Response, ResponseBody,
};
use crate::caller::Caller;
use crate::command::CommandId;
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::mvcc::{Bounded, CompactedHash, HashKv, RangeOutcome, StoreView};
use crate::planted::{self, Bug};
use crate::time::Time;
use crate::types::{Index, MemberId};

/// An attempt without a response is repeated after this time, with a new context.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of follower requests that a leader queues.
const REMOTE_MAX: usize = 1024;

#[derive(Debug)]
struct Round {
    context: ReadContext,
    local: Vec<u64>,
    remote: Vec<(MemberId, ReadContext)>,
    started: Time,
}

/// The pending reads, by stage.
#[derive(Debug, Default)]
pub(super) struct Reads {
    attempt: u64,
    local: Vec<u64>,
    remote: Vec<(MemberId, ReadContext)>,
    round: Option<Round>,
    confirmed: BTreeMap<Index, Vec<u64>>,
    pub(super) tasks: BTreeMap<u64, ReadTask>,
}

impl Reads {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.started + RETRY_INTERVAL)
    }
}

const UNBOUNDED: &str = "a range without a bound on rows always finishes";

/// A self-contained read of an immutable view, which any thread can run.
#[derive(Clone, Debug)]
pub struct ReadTask {
    header: Header,
    /// The commit index when the read started.
    committed: Index,
    request: Request,
    view: StoreView,
    /// For a time-to-live request: the lease's granted and remaining seconds.
    ttl: (i64, i64),
    /// Set if the request is for the hash from before the last compaction.
    compacted: Option<CompactedHash>,
}

impl ReadTask {
    /// Returns the request and the view if this is a range read.
    pub fn as_range(&self) -> Option<(&RangeRequest, &StoreView)> {
        match &self.request {
            Request::Range(range) => Some((range, &self.view)),
            _ => None,
        }
    }

    /// Returns the response header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Runs the read if the response's keys and values fit in `bytes_max`. Otherwise it returns only their
    /// size. Only ranges and transactions can exceed the limit.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run_within(&self, bytes_max: usize) -> Result<Result<Bounded<Response>, Error>, Fatal> {
        let result = match &self.request {
            Request::Range(range) => {
                self.view.range_within(range, bytes_max)?.map(|it| it.map(ResponseBody::Range))
            }
            Request::Txn(txn) => self.view.txn_within(txn, bytes_max)?.map(|it| it.map(ResponseBody::Txn)),
            _ => return Ok(self.run()?.map(Bounded::Complete)),
        };
        Ok(result.map(|result| result.map(|body| Response { header: self.header, body })))
    }

    /// Runs the read.
    ///
    /// # Errors
    /// The backend could not be read; the process must stop.
    pub fn run(&self) -> Result<Result<Response, Error>, Fatal> {
        let body = match &self.request {
            Request::Range(range) => self.view.range(range, None)?.map(|ranged| match ranged {
                RangeOutcome::Done(response) => ResponseBody::Range(response),
                RangeOutcome::TooLarge => unreachable!("{UNBOUNDED}"),
            }),
            Request::Txn(txn) => self.view.txn(txn)?.map(ResponseBody::Txn),
            Request::HashKv { revision } => {
                let hash = match &self.compacted {
                    Some(compacted) => Ok(self.view.hash_before(compacted)?),
                    None => self.view.hash_kv(*revision)?,
                };
                hash.map(|HashKv { hash, compact_revision, hash_revision }| ResponseBody::HashKv {
                    hash,
                    compact_revision,
                    hash_revision,
                })
            }
            Request::Hash => Ok(ResponseBody::Hash { hash: self.view.hash()? }),
            Request::LeaseTimeToLive { id, .. } => {
                let (granted_ttl, ttl) = self.ttl;
                let keys = self.view.lease_keys(*id, None)?.unwrap_or_default();
                Ok(ResponseBody::LeaseTimeToLive { id: *id, ttl, granted_ttl, keys })
            }
            Request::V2(get) => Ok(v2::run_get(self.view.tables(), get, self.committed)?),
            other => unreachable!("{other:?} is not a read that runs over a view"),
        };
        Ok(body.map(|body| Response { header: self.header, body }))
    }
}

impl Node {
    /// Queues a request that needs a read index, or runs it if that index is already known and applied.
    pub(super) fn read(&mut self, id: u64, pending: Pending) {
        if matches!(pending.request, Request::LeaseKeepAlive { .. }) {
            self.hold_expiry(id);
        }
        // Renewals run as reads, so the lessor must be primary before the first read runs.
        if self.consensus.own_read_index() == Some(self.state.applied().index)
            && self.state.lessor().is_primary()
        {
            return self.run_confirmed(id, pending);
        }
        self.requests.insert(id, pending);
        if self.reads.local.len() > 2 * self.requests.len() + 1024 {
            // Without a leader the queue keeps growing, and most of its reads have timed out.
            self.reads.local.retain(|id| self.requests.get(*id).is_some());
        }
        self.reads.local.push(id);
    }

    /// Starts a round if reads are waiting and no round is in progress.
    pub(super) fn start_read_round(&mut self) {
        let reads = &mut self.reads;
        if reads.round.is_some() || (reads.local.is_empty() && reads.remote.is_empty()) {
            return;
        }
        let leads = self.role == Role::Leader;
        if !leads {
            // The followers asked a member that does not lead, and will retry.
            reads.remote.clear();
        }
        if reads.local.is_empty() && reads.remote.is_empty() || self.leader.is_none() {
            return;
        }
        let early = planted::on(Bug::ReadBeforeOwnTerm) && !self.consensus.has_committed_in_term();
        if leads && !self.consensus.has_committed_in_term() && !early {
            return;
        }
        if !planted::on(Bug::ReadContextReused) || reads.attempt == 0 {
            reads.attempt += 1;
        }
        let context =
            ReadContext { member: self.config.member_id, boot: self.config.boot, attempt: reads.attempt };
        reads.round = Some(Round {
            context,
            local: std::mem::take(&mut reads.local),
            remote: std::mem::take(&mut reads.remote),
            started: self.now,
        });
        if leads && (planted::on(Bug::ReadWithoutQuorum) || early) || planted::on(Bug::FollowerReadsLocally) {
            self.confirm_round(context, self.consensus.committed());
        } else if leads {
            self.consensus.read_index(context);
        } else {
            self.send(self.leader, &PeerMessage::ReadIndex { context });
        }
    }

    /// Completes a round. `index` covers every write that was acknowledged before the round started.
    pub(super) fn confirm_round(&mut self, context: ReadContext, index: Index) {
        let Some(round) = self.reads.round.take_if(|round| round.context == context) else { return };
        for (from, context) in round.remote {
            let late = index.saturating_sub(2);
            let index = if planted::on(Bug::ReadIndexTooLow) { late } else { index };
            self.send(from, &PeerMessage::ReadIndexReply { context, index });
        }
        self.reads.confirmed.entry(index).or_default().extend(round.local);
    }

    pub(super) fn handle_read_index(&mut self, from: MemberId, context: ReadContext) {
        if self.is_leader() && self.reads.remote.len() < REMOTE_MAX {
            self.reads.remote.push((from, context));
        }
    }

    pub(super) fn handle_read_index_reply(&mut self, context: ReadContext, index: Index) {
        let boot = self.config.boot;
        if context.member == self.config.member_id
            && (context.boot == boot || planted::on(Bug::ReadReplyOfEarlierBoot))
        {
            self.confirm_round(ReadContext { boot, ..context }, index);
        }
    }

    /// Abandons the current round and moves its reads to the next round.
    pub(super) fn restart_reads(&mut self) {
        if let Some(round) = self.reads.round.take() {
            self.reads.local.splice(0..0, round.local);
        }
        self.reads.remote.clear();
    }

    pub(super) fn retry_reads(&mut self) {
        if self.reads.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.event(NodeEvent::ReadIndexSlow);
            self.restart_reads();
        }
    }

    /// Runs the reads whose index is applied.
    pub(super) fn run_confirmed_reads(&mut self) {
        while let Some(entry) = self.reads.confirmed.first_entry() {
            if *entry.key() > self.state.applied().index && !planted::on(Bug::ReadBeforeApplied) {
                break;
            }
            for id in entry.remove() {
                if let Some(pending) = self.requests.remove(id) {
                    self.run_confirmed(id, pending);
                }
            }
        }
    }

    fn run_confirmed(&mut self, id: u64, pending: Pending) {
        match pending.wait {
            Wait::Refusal => self.confirm_refusal(id, pending),
            _ => self.run_read(id, &pending.caller, pending.request),
        }
    }

    /// Runs a read now: inline if it is small, and otherwise on another thread.
    pub(super) fn run_read(&mut self, id: u64, caller: &Caller, request: Request) {
        if matches!(request, Request::Auth(AuthRequest::Change(_))) && self.feature_enabled(Feature::Auth) {
            // `handle_auth` treated this change as a read because auth had never been used, which is no
            // longer true.
            return self.handle_request(id, caller.clone(), request, None);
        }
        match self.state.permits_request(caller, &request) {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => return self.reply(id, Err(refusal)),
            Err(fatal) => return self.fail_read(id, fatal),
        }
        if let Request::LeaseKeepAlive { id: lease } = request {
            return self.renew_lease(id, lease);
        }
        match self.try_read(&request) {
            Ok(Some(Ok(body))) => self.respond(id, body),
            Ok(Some(Err(error))) => self.reply(id, Err(error)),
            Ok(None) => {
                let ttl = match &request {
                    Request::LeaseTimeToLive { id, .. } => self.state.lessor().time_to_live(*id, self.now),
                    _ => None,
                };
                let ttl = ttl.unwrap_or_default();
                let committed = self.consensus.committed();
                let task = ReadTask {
                    header: self.header(),
                    committed,
                    compacted: self.hashing.cached_for(caller, &request),
                    request,
                    view: self.state.store().view(),
                    ttl,
                };
                self.start_task(id, task);
            }
            Err(fatal) => self.fail_read(id, fatal),
        }
    }

    fn start_task(&mut self, id: u64, task: ReadTask) {
        if id >= CommandId::INTERNAL {
            // The response goes to another member, so the driver has no client to reply to.
            return self.start_job(job::Work::Read { id, task: Box::new(task) });
        }
        self.reads.tasks.insert(id, task);
        self.emit(Output::StartRead { id });
    }

    /// Runs a read inline. Returns `None` if it needs another thread.
    fn try_read(&mut self, request: &Request) -> Result<Option<Result<ResponseBody, Error>>, Fatal> {
        let rows_max = Some(self.config.inline_rows_max);
        Ok(Some(match request {
            Request::Range(range) => match self.state.store().view().range(range, rows_max)? {
                Ok(RangeOutcome::TooLarge) => return Ok(None),
                Ok(RangeOutcome::Done(response)) => Ok(ResponseBody::Range(response)),
                Err(error) => Err(error),
            },
            Request::Txn(_) | Request::Hash | Request::HashKv { .. } => return Ok(None),
            Request::V2(get) => return Ok(self.try_get_v2(get)?.map(Ok)),
            Request::MemberList { .. } => Ok(ResponseBody::Members { members: self.state.members() }),
            Request::Alarm(alarm) => {
                assert_eq!(alarm.action, AlarmAction::Get, "other actions are proposed");
                let wanted = |found: &AlarmMember| {
                    (alarm.member_id.is_none() || alarm.member_id == found.member_id)
                        && alarm.alarm.is_none_or(|kind| kind == found.alarm)
                };
                Ok(ResponseBody::Alarm { alarms: self.state.alarms().filter(wanted).collect() })
            }
            Request::Downgrade { version, .. } => self.state.check_downgrade(version),
            Request::Auth(auth) => self.read_auth(auth),
            Request::Migrate(_) => Ok(ResponseBody::Migration(self.state.migration_status()?)),
            Request::LeaseTimeToLive { id: lease, keys } => {
                let Some(result) = self.lease_time_to_live(*lease, *keys)? else { return Ok(None) };
                result
            }
            other => unreachable!("{other:?} does not wait for a read index"),
        }))
    }

    /// Serves a time-to-live request inline. Returns `None` if it needs another thread.
    fn lease_time_to_live(
        &self,
        lease: i64,
        keys: bool,
    ) -> Result<Option<Result<ResponseBody, Error>>, Fatal> {
        if !self.is_leader() {
            return Ok(Some(Err(Error::LeaderChanged)));
        }
        let Some((granted_ttl, ttl)) = self.state.lessor().time_to_live(lease, self.now) else {
            let keys = Vec::new();
            return Ok(Some(Ok(ResponseBody::LeaseTimeToLive { id: lease, ttl: -1, granted_ttl: 0, keys })));
        };
        let keys_max = Some(self.config.inline_rows_max);
        let keys =
            if keys { self.state.store().view().lease_keys(lease, keys_max)? } else { Some(Vec::new()) };
        Ok(keys.map(|keys| Ok(ResponseBody::LeaseTimeToLive { id: lease, ttl, granted_ttl, keys })))
    }
}
