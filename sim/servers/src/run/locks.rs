//! Clients of the lock service. A client repeats a call that fails or takes long at another member, while the earlier
//! call runs on until its timeout.

use std::rc::Rc;

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, ResponseBody,
    TxnRequest,
};
use cairn_core::types::{KeyValue, LeaseId};
use cairn_guest::{Answer, Call, Operation, Route};
use cairn_machine::world::sleep;
use cairn_sim::random::log_uniform;
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, select};

use super::{Era, Run};
use crate::judge::Excuse;
use crate::plan::Release;

const RULE: &str = "lock";
const CONTENDERS: u64 = 2;
const REPETITIONS_MAX: u64 = 3;
const TTL_SECONDS: i64 = 8;
const WAIT_MAX: u64 = TTL_SECONDS.unsigned_abs() * SECOND;

impl Run {
    pub(super) fn start_contenders(self: &Rc<Self>) {
        if self.journal.excuses(self.plan.origin != Release::Current, Excuse::OtherOrigin) {
            return;
        }
        for _ in 0..CONTENDERS {
            self.repeat(SECOND, async |run, era| drop(run.contend(era).await));
        }
    }

    /// Takes a lock with a new lease, holds it for a while, and revokes the lease.
    async fn contend(&self, era: &Era) -> Result<(), String> {
        let name = &format!("lock{}", era.number);
        let granted =
            self.request(self.draw_route().0, Request::LeaseGrant { id: 0, ttl: TTL_SECONDS }).await?;
        let ResponseBody::LeaseGrant { id, .. } = granted.body else {
            unreachable!("the request is a grant")
        };
        let answer = if self.dice.one_in(2) {
            self.acquire(name, id).await
        } else {
            self.repeat_in_order(name, id).await
        };
        if let Ok(Answer::Locked { revision }) = answer
            && let Ok(Some(what)) = self.hold(name, id, revision, self.draw_route().0).await
            && !era.is_over.get()
        {
            self.journal.fail(RULE, format_args!("{name}/{id:x}, locked at revision {revision}, {what}"));
        }
        self.request(self.draw_route().0, Request::LeaseRevoke { id }).await.map(drop)
    }

    /// Makes several calls, which may reach their members in any order.
    async fn acquire(&self, name: &str, lease: LeaseId) -> Result<Answer, String> {
        for _ in 0..self.dice.below(REPETITIONS_MAX + 1) {
            if let Some(answer) = self.try_lock(self.draw_route().0, name, lease).await {
                return Ok(answer);
            }
        }
        self.lock(self.draw_route().0, name, lease, WAIT_MAX).await
    }

    /// Repeats a call whose key is in the queue. The end of that call must not make the repetition fail.
    async fn repeat_in_order(&self, name: &str, lease: LeaseId) -> Result<Answer, String> {
        let [first, second] = [(); 2].map(|()| self.route(&[self.any_member()]));
        if let Some(answer) = self.try_lock(first, name, lease).await {
            return Ok(answer);
        }
        let queue = self.read_queue(second.clone(), name, 0).await?;
        let own = queue.into_iter().find(|kv| kv.lease == lease).ok_or("the call has no key")?;
        let answer = self.lock(second.clone(), name, lease, WAIT_MAX).await;
        if answer.as_ref().is_err_and(|error| error == "mutex: session is expired") {
            self.request(second, check_key(name, own)).await?;
            self.journal
                .fail(RULE, format_args!("{name}/{lease:x} has lost its place although its lease lives"));
        }
        answer
    }

    /// Waits for a call for a while, and then leaves it running for another while.
    async fn try_lock(&self, route: Route, name: &str, lease: LeaseId) -> Option<Answer> {
        let wait = log_uniform(&mut self.dice.rng(), MS, SECOND);
        let call = self.lock(route, name, lease, wait + self.dice.below(500 * MS));
        match select(Box::pin(call), sleep(wait)).await {
            Either::Left((answer, _)) => answer.ok(),
            Either::Right(_) => None,
        }
    }

    async fn lock(&self, route: Route, name: &str, lease: LeaseId, timeout: u64) -> Result<Answer, String> {
        let operation = Operation::Lock { name: name.to_owned(), lease };
        self.call(Call { route, namespace: String::new(), timeout, operation }).await
    }

    async fn read_queue(&self, route: Route, name: &str, revision: i64) -> Result<Vec<KeyValue>, String> {
        let (key, range_end) = (format!("{name}/").into(), format!("{name}0").into());
        let read = Request::Range(RangeRequest { key, range_end, revision, ..RangeRequest::default() });
        let ResponseBody::Range(queue) = self.request(route, read).await?.body else {
            unreachable!("the request is a range")
        };
        Ok(queue.kvs)
    }

    /// Returns what is wrong with a lock that was granted at `revision`.
    async fn hold(
        &self,
        name: &str,
        lease: LeaseId,
        revision: i64,
        route: Route,
    ) -> Result<Option<&'static str>, String> {
        let queue = self.read_queue(route.clone(), name, revision).await?;
        let oldest = queue.into_iter().min_by_key(|kv| kv.create_revision);
        let Some(own) = oldest.filter(|kv| kv.lease == lease) else {
            return Ok(Some("was not the oldest key"));
        };
        sleep(self.dice.below(2 * SECOND)).await;
        let checked = self.request(route, check_key(name, own)).await?;
        let is_lost = matches!(checked.body, ResponseBody::Txn(txn) if !txn.succeeded);
        Ok(is_lost.then_some("was deleted although its lease lives"))
    }
}

/// Returns a transaction that succeeds if a key still exists, and is refused if the key's lease has ended.
fn check_key(name: &str, KeyValue { key, create_revision, lease, .. }: KeyValue) -> Request {
    let target = CompareTarget::Create(create_revision);
    let exists = Compare { result: CompareResult::Equal, target, key, range_end: Bytes::new() };
    let witness = PutRequest { key: format!("{name}-witness").into(), lease, ..PutRequest::default() };
    Request::Txn(TxnRequest {
        compare: vec![exists],
        success: Vec::new(),
        failure: vec![RequestOp::Put(witness)],
    })
}
