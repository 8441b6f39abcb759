//! The paths of reads, lease renewals, v2 requests and watchers.

use crate::api::{
    AuthRequest, PrefixRequest, Request, ResponseBody, V2Request, V2Result, WatchCreateRequest,
};
use crate::caller::Caller;
use crate::command::Op;
use crate::error::Error;
use crate::feature::Feature;
use crate::mvcc::CompactedHash;
use crate::node::job::Work;
use crate::node::peer_message::{PeerMessage, ProposalKind, ReadContext};
use crate::node::reads::{Attempt, try_read};
use crate::node::requests::{Pending, Wait};
use crate::node::v2::{self, Poll};
use crate::node::{Node, NodeEvent, Output, ReadTask};
use crate::types::{Index, KeyRange, LeaseId};

impl Node {
    /// Queues a request that needs a read index, or runs it if that index is already known and applied.
    pub(super) fn read(&mut self, id: u64, pending: Pending) {
        if matches!(pending.request, Request::LeaseKeepAlive { .. }) {
            self.leases.hold_expiry(id, self.replica.now);
        }
        // Renewals run as reads, so the lessor must be primary before the first read runs.
        if self.replica.consensus.own_read_index() == Some(self.replica.applied())
            && self.replica.state.lessor().is_primary()
        {
            return self.run_confirmed(id, pending);
        }
        self.requests.insert(id, pending);
        self.reads.queue(id, &self.requests);
    }

    /// Asks for a read index if reads are waiting and no round is in progress.
    pub(super) fn start_read_round(&mut self) {
        for (to, reply) in self.reads.confirm_witnessed(&self.replica) {
            self.send(to, &reply);
        }
        let Some(context) = self.reads.start_round(&self.replica) else { return };
        if self.replica.is_leader() {
            self.replica.consensus.read_index(context);
        } else {
            self.send(self.replica.leader, &PeerMessage::ReadIndex { context });
        }
    }

    pub(super) fn confirm_round(&mut self, context: ReadContext, index: Index) {
        for (to, reply) in self.reads.confirm(context, index) {
            self.send(to, &reply);
        }
    }

    pub(super) fn retry_reads(&mut self) {
        if self.reads.next_deadline().is_some_and(|deadline| deadline <= self.replica.now) {
            self.event(NodeEvent::ReadIndexSlow);
            self.reads.retry(&self.replica);
        }
    }

    /// Runs the reads whose index is applied.
    pub(super) fn run_confirmed_reads(&mut self) {
        while let Some(ids) = self.reads.take_applied(self.replica.applied()) {
            for id in ids {
                if let Some(pending) = self.requests.remove(id) {
                    self.run_confirmed(id, pending);
                }
            }
        }
    }

    fn run_confirmed(&mut self, id: u64, pending: Pending) {
        match pending.wait {
            Wait::Refusal => self.confirm_refusal(id, pending),
            Wait::Members => {
                self.change_membership(id, pending);
                self.drain.has_leftover = true;
            }
            _ => self.run_read(id, &pending.caller, pending.request),
        }
    }

    /// Runs a read now: inline if it is small and in memory, and otherwise on another thread.
    pub(super) fn run_read(&mut self, id: u64, caller: &Caller, request: Request) {
        if matches!(request, Request::Auth(AuthRequest::Change(_))) && self.replica.state.uses(Feature::Auth)
        {
            // `dispatch` treated this change as a read because auth had never been used, which is no
            // longer true.
            return self.handle_request(id, caller.clone(), request, None);
        }
        if matches!(request, Request::Prefix(PrefixRequest::Change(_)))
            && self.replica.state.uses(Feature::Prefixes)
        {
            return self.handle_request(id, caller.clone(), request, None);
        }
        match self.replica.state.permits_request(caller, &request) {
            Ok(Ok(())) => {}
            Ok(Err(refusal)) => return self.reply(id, Err(refusal)),
            Err(fatal) => return self.fail_read(id, fatal),
        }
        match request {
            Request::LeaseKeepAlive { id: lease } => return self.renew_lease(id, lease),
            Request::Prefix(request) => return self.read_prefixes(id, caller, &request),
            _ if self.is_read_held(caller, &request) => {
                let (deadline, leader) =
                    (self.replica.now + self.replica.config.request_timeout(), self.replica.leader);
                return self.await_release(
                    id,
                    Pending { caller: caller.clone(), request, wait: Wait::Hold, deadline, leader },
                );
            }
            _ => {}
        }
        match try_read(&self.replica, &request) {
            Ok(Attempt::Done(Ok(body))) => self.respond(id, body),
            Ok(Attempt::Done(Err(error))) => self.reply(id, Err(error)),
            Ok(Attempt::Cold) => {
                self.outbox.start_read(id, ReadTask::cold(&self.replica, request));
            }
            Ok(Attempt::Large) => {
                let compacted = self.upkeep.hashing.cached_for(caller, &request);
                self.outbox.start_read(id, ReadTask::new(&self.replica, request, compacted));
            }
            Err(fatal) => self.fail_read(id, fatal),
        }
    }

    pub(super) fn handle_compacted_hash(&mut self, hash: CompactedHash) {
        self.upkeep.hashing.record(hash);
        self.start_hashing();
        self.run_waiting_hashes();
    }

    pub(super) fn start_hashing(&mut self) {
        if let Some(work) = self.upkeep.hashing.take_job() {
            self.outbox.start_job(work);
        }
    }

    /// Runs the waiting hash requests once the last compaction is hashed and physically complete. The stored
    /// rows are then exactly those that the compact revision keeps.
    pub(super) fn run_waiting_hashes(&mut self) {
        if !self.requests.has_waiting_hashes()
            || self.replica.state.store().compaction_pending()
            || self.upkeep.hashing.is_pending()
        {
            return;
        }
        for id in self.requests.waiting(|wait| *wait == Wait::CompactionIdle) {
            if let Some(pending) = self.requests.remove(id) {
                self.run_read(id, &pending.caller, pending.request);
            }
        }
    }

    /// Renews a lease after leadership was confirmed. If a checkpoint is on record, the response waits until
    /// the checkpoint is reset, because the next leader would count from it.
    fn renew_lease(&mut self, id: u64, lease: i64) {
        // A read of an earlier term can run before the lessor has taken over in this one.
        if !self.replica.is_leader() || !self.replica.state.lessor().is_primary() {
            return self.reply(id, Err(Error::LeaderChanged));
        }
        let Some(renewal) = self.replica.state.renew_lease(
            lease,
            self.leases.expiry_time(self.replica.now),
            self.replica.now,
        ) else {
            return self.respond(id, ResponseBody::LeaseKeepAlive { id: lease, ttl: 0 });
        };
        if !renewal.reset_checkpoint {
            return self.respond(id, ResponseBody::LeaseKeepAlive { id: lease, ttl: renewal.ttl });
        }
        let request = Request::LeaseKeepAlive { id: lease };
        let deadline = self.replica.now + self.replica.config.request_timeout();
        let (caller, leader) = (Caller::Internal, self.replica.leader);
        let command = self.replica.command(id, caller.clone(), Op::LeaseCheckpoint(vec![(lease, 0)]));
        self.requests.insert(id, Pending { caller, request, wait: Wait::Apply, deadline, leader });
        self.propose(&command, ProposalKind::Normal);
        // Confirmed reads run at the end of a drain; the entry must not wait for the next tick.
        self.drain.has_leftover = true;
    }

    /// Builds the response to a renewal whose checkpoint reset is applied. Clients count the TTL from the
    /// response, so the TTL restarts here.
    pub(super) fn complete_renewal(&mut self, id: LeaseId) -> ResponseBody {
        let lease =
            self.replica.state.extend_lease(id, self.leases.expiry_time(self.replica.now), self.replica.now);
        ResponseBody::LeaseKeepAlive { id, ttl: lease.map_or(0, |lease| lease.ttl) }
    }

    /// A permitted renewal that times out still restarts the TTL, so that its client can retry.
    pub(super) fn extend_timed_out_renewal(&mut self, pending: &Pending) {
        let Request::LeaseKeepAlive { id } = pending.request else { return };
        match self.replica.state.permits_request(&pending.caller, &pending.request) {
            Ok(Ok(())) => {
                self.replica.state.extend_lease(
                    id,
                    self.leases.expiry_time(self.replica.now),
                    self.replica.now,
                );
            }
            Ok(Err(_)) => {}
            Err(fatal) => self.fail(fatal),
        }
    }

    /// Fails the waiting renewals at the end of a leadership, so that their clients retry at once. The next leadership
    /// may count from a checkpoint that they have not reset.
    pub(super) fn fail_renewals(&mut self) {
        for id in self.requests.waiting(|wait| matches!(wait, Wait::Apply | Wait::Read)) {
            let request = self.requests.get(id).map(|pending| &pending.request);
            if matches!(request, Some(Request::LeaseKeepAlive { .. })) {
                self.proposals.forget(id);
                self.finish(id, Err(Error::LeaderChanged));
            }
        }
    }

    /// Handles a v2 request. `pending` is initialized to wait for a command.
    pub(super) fn handle_v2(&mut self, id: u64, pending: Pending, request: &V2Request) {
        match request {
            V2Request::Change(_) => self.write(id, pending),
            V2Request::Get { quorum, .. } => {
                if *quorum {
                    self.read(id, Pending { wait: Wait::Read, ..pending });
                } else {
                    self.run_read(id, &pending.caller, pending.request);
                }
            }
            V2Request::Find(watch) => match v2::find(&self.replica, watch) {
                Ok(result) => self.respond(id, v2::response(&self.replica, result)),
                Err(fatal) => self.fail_read(id, fatal),
            },
            V2Request::Wait(watch) => match self.v2.poll(&self.replica, id, watch) {
                Ok(Poll::Done(result)) => self.respond(id, v2::response(&self.replica, result)),
                Ok(Poll::WaitsUntil(deadline)) => {
                    self.requests.insert(id, Pending { wait: Wait::V2Event, deadline, ..pending })
                }
                Ok(Poll::TooMany) => self.reply(id, Err(Error::TooManyRequests)),
                Err(fatal) => self.fail_read(id, fatal),
            },
            V2Request::Stats => self.respond(id, v2::response(&self.replica, self.v2.stats(&self.replica))),
        }
    }

    /// Responds to the long polls that are complete.
    pub(super) fn finish_v2(&mut self, done: Vec<(u64, V2Result)>) {
        for (id, result) in done {
            self.finish(id, Ok(v2::response(&self.replica, result)));
        }
    }

    /// Checks that the caller may create this watcher.
    ///
    /// # Errors
    /// The error that [`Input::WatchCreate`](crate::node::Input::WatchCreate) would send.
    pub fn permits_watcher(&self, caller: &Caller, request: &WatchCreateRequest) -> Result<(), Error> {
        let reads_history = (1..=self.replica.state.store().revision()).contains(&request.start_revision);
        if let Some(error) = self.duties().serve.watcher_refusal(reads_history) {
            return Err(error);
        }
        // An empty key means the first key, in the permission check as well.
        self.replica
            .state
            .permits_watch(caller, &KeyRange::new(request.key.clone(), request.range_end.clone()))
    }

    pub(super) fn create_watcher(&mut self, stream: u64, caller: Caller, request: &WatchCreateRequest) {
        let made = match self.permits_watcher(&caller, request) {
            Ok(()) => {
                self.watch.set_owner(stream, caller.without_expiry());
                let view = self.replica.state.store().view();
                self.watch.create(stream, request, self.replica.now, &view)
            }
            Err(refusal) => self.watch.refuse(stream, refusal.as_status()),
        };
        if made.is_err() {
            self.close_unread_stream(stream);
        }
    }

    /// Closes the stream of a client that keeps sending requests without reading the responses.
    pub(super) fn close_unread_stream(&mut self, stream: u64) {
        self.watch.close(stream);
        self.emit(Output::CloseWatch { stream });
    }

    pub(super) fn drive_watch(&mut self) {
        if self.outbox.has_failed() {
            return;
        }
        let view = self.replica.state.store().view();
        match self.watch.work(self.replica.now, &view) {
            Ok(more) => self.drain.has_leftover |= more,
            Err(fatal) => return self.fail(fatal),
        }
        while let Some(task) = self.watch.take_task() {
            self.outbox.start_job(Work::History { task: Box::new(task), view: view.clone() });
        }
        if let Some(windows) = self.watch.take_retired() {
            self.outbox.start_job(Work::FreeHistory { windows });
        }
        while let Some(stream) = self.watch.take_closed() {
            self.emit(Output::CloseWatch { stream });
        }
        while let Some((stream, batch)) = self.watch.poll() {
            self.emit(Output::Watch { stream, batch });
        }
    }
}
