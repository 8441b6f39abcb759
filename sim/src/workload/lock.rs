//! etcd's client-side lock. Each client creates a key with a lease below a prefix, and the oldest key holds
//! the lock. The key's create revision is the fencing token that each protected write must present.

use bytes::Bytes;
use cairn_checkers::lock::{LockEvent, Step};
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, ResponseBody,
    TxnRequest,
};

use super::Generator;
use super::script::{Claims, Completion, Script, ScriptHistory};

/// A client's next step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Requests a lease.
    #[default]
    Lease,
    /// Creates the key.
    Create,
    /// Waits until all older keys are deleted.
    Wait,
    /// Holds the lock, with this many writes left.
    Hold(u64),
    /// Releases the lock.
    Release,
}

/// The protocol that locks and elections share: a client competes for the oldest key below a prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct Claim {
    stage: Stage,
    lease: i64,
    /// When the key's creation was requested, and the key's create revision.
    called: u64,
    token: i64,
}

impl Claim {
    /// Returns the next request.
    pub(super) fn next(&mut self, prefix: &str, generator: &mut Generator<'_>) -> Request {
        let key: Bytes = format!("{prefix}/{:x}", self.lease).into();
        let created = |revision| Compare {
            result: CompareResult::Equal,
            target: CompareTarget::Create(revision),
            key: key.clone(),
            range_end: Bytes::new(),
        };
        let get = RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() });
        match self.stage {
            Stage::Lease => Request::LeaseGrant { id: 0, ttl: 2 + generator.rng.below(4) as i64 },
            Stage::Create => {
                let (value, lease) = (generator.value(), self.lease);
                let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
                Request::Txn(TxnRequest {
                    compare: vec![created(0)],
                    success: vec![RequestOp::Put(put)],
                    failure: vec![get],
                })
            }
            Stage::Wait => {
                let (start, end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
                Request::Range(RangeRequest { key: start, range_end: end, ..RangeRequest::default() })
            }
            Stage::Hold(_) => {
                let put = PutRequest {
                    key: format!("{prefix}-resource").into(),
                    value: generator.value(),
                    ..PutRequest::default()
                };
                Request::Txn(TxnRequest {
                    compare: vec![created(self.token)],
                    success: vec![RequestOp::Put(put)],
                    failure: vec![get],
                })
            }
            Stage::Release => Request::LeaseRevoke { id: self.lease },
        }
    }

    /// Handles the outcome of the last request, and records it in `claims`. A holder performs `writes`
    /// writes.
    pub(super) fn complete(&mut self, completion: Completion<'_>, writes: u64, claims: &mut Claims) {
        let Some(Ok(response)) = completion.reply else {
            // The request may or may not have taken effect. The client starts over, and its old lease
            // expires.
            self.stage = Stage::Lease;
            return;
        };
        let event = |token, step| LockEvent { at: completion.at, client: completion.client, token, step };
        self.stage = match (self.stage, &response.body) {
            (Stage::Lease, ResponseBody::LeaseGrant { id, .. }) => {
                self.lease = *id;
                Stage::Create
            }
            (Stage::Create, ResponseBody::Txn(txn)) if txn.succeeded => {
                (self.called, self.token) = (completion.call, response.header.revision);
                Stage::Wait
            }
            (Stage::Wait, ResponseBody::Range(range)) => {
                let revisions = || range.kvs.iter().map(|kv| kv.create_revision);
                if !revisions().any(|revision| revision == self.token) {
                    // The lease expired while another client held the lock.
                    Stage::Lease
                } else if revisions().min() == Some(self.token) {
                    claims.push(event(self.token, Step::Granted { call: self.called }));
                    Stage::Hold(writes)
                } else {
                    Stage::Wait
                }
            }
            (Stage::Hold(left), ResponseBody::Txn(txn)) if txn.succeeded => {
                claims.accept(response.header.revision, event(self.token, Step::Accepted));
                if left > 1 { Stage::Hold(left - 1) } else { Stage::Release }
            }
            (Stage::Release, _) => {
                claims.push(event(self.token, Step::Released));
                Stage::Lease
            }
            _ => Stage::Lease,
        };
    }
}

/// A client of the lock.
#[derive(Clone, Debug, Default)]
pub struct Lock(Claim);

/// The number of writes while a client holds the lock.
const WRITES_PER_HOLD: u64 = 2;

impl Script for Lock {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        self.0.next("lock", generator)
    }

    fn complete(&mut self, completion: Completion<'_>, history: &mut ScriptHistory) {
        self.0.complete(completion, WRITES_PER_HOLD, &mut history.lock);
    }
}
