//! The requests that meet a limited or a held prefix, and the count of a prefix that has got its first limit.

use crate::api::{Count, PrefixOp, PrefixRequest, PutRequest, Request, ResponseBody, Tenant};
use crate::caller::Caller;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::mvcc;
use crate::node::Node;
use crate::node::job::Work;
use crate::node::rates::{Turn, charges_of_puts};
use crate::node::requests::rules::op_of;
use crate::node::requests::{Pending, Wait};

/// Returns the puts of a client's request, in both branches.
fn puts_of(request: &Request) -> Vec<&PutRequest> {
    match request {
        Request::Put(put) => vec![put],
        Request::Txn(txn) => mvcc::puts_of(txn),
        _ => Vec::new(),
    }
}

/// What happens to a new write.
enum Verdict {
    Pass,
    Wait(Wait),
    Refuse(Error),
}

impl Node {
    /// Returns the limited prefix in which a request begins.
    pub fn tenant_of(&self, request: &Request) -> Option<Tenant> {
        self.replica.state.store().tenant_of(request)
    }

    /// Returns whether a hold or a limit may keep a request from going ahead at once.
    pub(super) fn is_restricted(&self, request: &Request) -> bool {
        let state = &self.replica.state;
        state.has_prefixes() && {
            let puts = puts_of(request);
            let has_rate =
                |key| state.store().limits_of(key).is_some_and(|(_, it)| it.write_bytes_per_second > 0);
            state.holds_request(request)
                || puts.iter().any(|put| has_rate(&put.key))
                || state.store().may_exceed_limit(puts.into_iter())
        }
    }

    /// Proposes a new write, when its prefixes and the throttle allow it.
    pub(super) fn write(&mut self, id: u64, pending: Pending) {
        match self.judge_write(id, &pending) {
            Ok(Verdict::Pass) => self.throttle_write(id, pending),
            Ok(Verdict::Wait(Wait::Refusal)) => self.read(id, Pending { wait: Wait::Refusal, ..pending }),
            Ok(Verdict::Wait(Wait::Hold)) => self.await_release(id, pending),
            Ok(Verdict::Wait(wait)) => self.requests.insert(id, Pending { wait, ..pending }),
            Ok(Verdict::Refuse(error)) => self.reply(id, Err(error)),
            Err(fatal) => self.fail(fatal),
        }
    }

    fn judge_write(&mut self, id: u64, Pending { caller, request, .. }: &Pending) -> Result<Verdict, Fatal> {
        let Some(op) = self.is_restricted(request).then(|| op_of(request)).flatten() else {
            return Ok(Verdict::Pass);
        };
        let state = &self.replica.state;
        // A stranger must not use up a prefix's rate.
        if state.permits_op(caller, &op)?.is_err() {
            return Ok(Verdict::Pass);
        }
        if state.holds_request(request) {
            return Ok(Verdict::Wait(Wait::Hold));
        }
        let puts = puts_of(request);
        // A write that will be refused would still load every member's log.
        if state.store().may_exceed_limit(puts.iter().copied()) && state.limit_refuses(&op)? {
            return Ok(Verdict::Wait(Wait::Refusal));
        }
        let charges = charges_of_puts(&self.replica, &puts)?;
        if charges.is_empty() {
            return Ok(Verdict::Pass);
        }
        let may_wait = self.requests.has_room_to_wait(&self.replica.config, request);
        Ok(match self.rates.admit(&self.replica, id, charges, may_wait) {
            Turn::Now => Verdict::Pass,
            Turn::Later => Verdict::Wait(Wait::Rate),
            Turn::Never => Verdict::Refuse(Error::TooManyRequests),
        })
    }

    /// Passes on the writes whose turn in their prefix's rate has come.
    pub(super) fn release_paced_writes(&mut self) {
        while let Some(id) = self.rates.release(self.replica.now) {
            if let Some(pending) = self.resume_write(id) {
                self.throttle_write(id, pending);
            }
        }
    }

    /// Keeps a permitted request until a hold ends.
    pub(super) fn await_release(&mut self, id: u64, pending: Pending) {
        if self.requests.has_room_to_wait(&self.replica.config, &pending.request) {
            self.requests.insert(id, Pending { wait: Wait::Hold, ..pending });
        } else {
            self.reply(id, Err(Error::PrefixHeld));
        }
    }

    /// Makes the watchers and the waiting requests follow the holds of the applied state.
    pub(super) fn follow_holds(&mut self) {
        self.watch.set_held(self.replica.state.held_prefixes());
        self.drain.are_holds_changed = true;
        self.drain.has_leftover = true;
    }

    /// Starts again the requests whose hold has ended.
    pub(super) fn resume_held_requests(&mut self) {
        if !std::mem::take(&mut self.drain.are_holds_changed) {
            return;
        }
        for id in self.requests.waiting(|wait| *wait == Wait::Hold) {
            if self.requests.get(id).is_some_and(|it| !self.replica.state.holds_request(&it.request))
                && let Some(Pending { caller, request, deadline, .. }) = self.requests.remove(id)
            {
                self.handle_request(id, caller, request, Some(deadline.since(self.replica.now)));
            }
        }
    }

    /// Returns whether a read waits for a hold. The health check, which reads one key, goes ahead.
    pub(super) fn is_read_held(&self, caller: &Caller, request: &Request) -> bool {
        let is_check = *caller == Caller::Internal
            && matches!(request, Request::Range(range) if range.range_end.is_empty());
        !is_check && self.replica.state.holds_request(request)
    }

    /// Serves a list, or a removal in a cluster that has never used prefixes.
    pub(super) fn read_prefixes(&mut self, id: u64, caller: &Caller, request: &PrefixRequest) {
        match request {
            PrefixRequest::List => {
                self.respond(id, ResponseBody::Prefixes(self.replica.state.prefixes(caller)))
            }
            PrefixRequest::Change(PrefixOp::Unlimit { .. }) => self.reply(id, Err(Error::PrefixNotLimited)),
            PrefixRequest::Change(_) => self.reply(id, Err(Error::PrefixNotHeld)),
        }
    }

    /// Runs once per tick.
    pub(super) fn drive_prefixes(&mut self) {
        self.rates.tick(&self.replica);
        if self.replica.state.store().has_limits()
            && self.duties().propose
            && self.upkeep.counting.start(&self.replica)
        {
            self.outbox.start_job(Work::Count { view: self.replica.state.store().view().uncounted() });
        }
    }

    pub(super) fn handle_counted(&mut self, counts: Vec<Count>) {
        self.upkeep.counting.finish(&self.replica);
        for count in counts {
            self.propose_internal(Op::Prefix(PrefixOp::Count(count)));
        }
    }
}
