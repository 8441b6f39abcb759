//! Draws the requests of the tenants and of the operator.

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Hold, LimitsChange, PrefixOp, PrefixRequest,
    PutRequest, RangeRequest, Request, RequestOp, TxnRequest, WatchCreateRequest,
};
use cairn_core::rng::Rng;
use cairn_core::types::prefix_end;

use crate::model::Model;
use crate::random::{choose, log_uniform, pick};

/// The operator never limits or holds this prefix.
pub(super) const BYSTANDER: &str = "c/";
const TENANTS: [&str; 4] = ["a/", "a/x/", "b/", BYSTANDER];
const LEASES: u64 = 3;

/// The parameters of a run's load.
pub(super) struct Load {
    keys: u64,
    value_bytes_max: u64,
    /// The weights of the kinds of requests.
    weights: [u64; 10],
}

fn tenant(rng: &mut Rng) -> Bytes {
    pick(rng, &TENANTS).into()
}

/// Returns the range of one tenant, or rarely of all.
fn range(rng: &mut Rng) -> (Bytes, Bytes) {
    let prefix = tenant(rng);
    if rng.chance(1, 8) { ("a".into(), "d".into()) } else { (prefix.clone(), prefix_end(&prefix).into()) }
}

pub(super) fn watcher(rng: &mut Rng) -> WatchCreateRequest {
    let (key, range_end) = range(rng);
    WatchCreateRequest { key, range_end, prev_kv: rng.chance(1, 2), ..WatchCreateRequest::default() }
}

impl Load {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let (compactions, operators) = (pick(rng, &[1, 5]), pick(rng, &[2, 6]));
        let weights = [80, 30, 10, 2, 20, 4, 2, compactions, operators, 2 * operators];
        Self { keys: pick(rng, &[3, 12, 60]), value_bytes_max: pick(rng, &[10, 3000]), weights }
    }

    pub(super) fn draw(&self, rng: &mut Rng, model: &Model) -> Request {
        let (prefix, lease) = (tenant(rng), 1 + rng.below(LEASES) as i64);
        let (key, range_end) = range(rng);
        match choose(rng, &self.weights) {
            0 => Request::Put(self.put(rng, &prefix)),
            1 => Request::Txn(self.txn(rng, &prefix)),
            2 => Request::DeleteRange(self.delete(rng, &prefix)),
            3 => Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }),
            4 => Request::Range(RangeRequest {
                key,
                range_end,
                serializable: rng.chance(1, 2),
                ..RangeRequest::default()
            }),
            5 => Request::LeaseGrant { id: lease, ttl: 3 },
            6 => Request::LeaseRevoke { id: lease },
            7 => Request::Compact { revision: model.revision - pick(rng, &[0, 3, 40]), physical: false },
            8 => Request::Prefix(PrefixRequest::Change(self.limit(rng))),
            _ => Request::Prefix(PrefixRequest::Change(self.revert_step(rng, model))),
        }
    }

    fn key(&self, rng: &mut Rng, prefix: &[u8]) -> Bytes {
        [prefix, rng.below(self.keys).to_string().as_bytes()].concat().into()
    }

    fn put(&self, rng: &mut Rng, prefix: &[u8]) -> PutRequest {
        let ignore_value = rng.chance(1, 15);
        let value =
            vec![b'v'; if ignore_value { 0 } else { rng.below(self.value_bytes_max) as usize }].into();
        let lease = if rng.chance(1, 8) { 1 + rng.below(LEASES) as i64 } else { 0 };
        PutRequest { key: self.key(rng, prefix), value, lease, ignore_value, ..PutRequest::default() }
    }

    fn delete(&self, rng: &mut Rng, prefix: &[u8]) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(rng, prefix), ..DeleteRangeRequest::default() }
    }

    fn txn(&self, rng: &mut Rng, prefix: &Bytes) -> TxnRequest {
        let (key, range_end) =
            if rng.chance(1, 6) { range(rng) } else { (self.key(rng, prefix), Bytes::new()) };
        let compare =
            Compare { key, range_end, result: CompareResult::Greater, target: CompareTarget::Version(1) };
        let [success, failure] = [(); 2].map(|()| {
            let other = tenant(rng);
            let (first, second) = (self.put(rng, prefix), self.put(rng, &other));
            let nested = |op| RequestOp::Txn(TxnRequest { success: vec![op], ..TxnRequest::default() });
            let delete = DeleteRangeRequest { key: first.key.clone(), ..DeleteRangeRequest::default() };
            match rng.below(4) {
                0 => vec![RequestOp::Put(first), RequestOp::Put(second)],
                1 => vec![RequestOp::DeleteRange(self.delete(rng, prefix)), RequestOp::Put(first)],
                // One revision changes a key twice.
                2 => vec![nested(RequestOp::Put(first)), nested(RequestOp::DeleteRange(delete))],
                _ => Vec::new(),
            }
        });
        TxnRequest { compare: vec![compare], success, failure }
    }

    fn limit(&self, rng: &mut Rng) -> PrefixOp {
        let prefix = pick(rng, &TENANTS[..3]).into();
        let mut limit = |low, high| {
            rng.chance(1, 2).then(|| if rng.chance(1, 4) { 0 } else { log_uniform(rng, low, high) })
        };
        let change = LimitsChange {
            bytes: limit(2_000, 300_000),
            keys: limit(1, 2 * self.keys),
            write_bytes_per_second: limit(500, 500_000),
        };
        if rng.chance(1, 4) { PrefixOp::Unlimit { prefix } } else { PrefixOp::Limit { prefix, change } }
    }

    /// Returns the next step of a revert. Some steps come from a run that has lost its hold.
    fn revert_step(&self, rng: &mut Rng, model: &Model) -> PrefixOp {
        let Some((prefix, &(holder, _))) =
            model.prefixes.holds.first_key_value().filter(|_| rng.chance(9, 10))
        else {
            return PrefixOp::Hold(Hold {
                prefix: pick(rng, &TENANTS[..3]).into(),
                id: rng.next_u64(),
                target: 1,
            });
        };
        let (prefix, id) = (prefix.clone(), holder ^ u64::from(rng.chance(1, 10)));
        if rng.chance(1, 3) {
            return PrefixOp::Release { prefix, id: Some(id) };
        }
        let op = if rng.chance(1, 3) {
            RequestOp::DeleteRange(self.delete(rng, &prefix))
        } else {
            RequestOp::Put(self.put(rng, &prefix))
        };
        PrefixOp::Write { prefix, id, txn: TxnRequest { success: vec![op], ..TxnRequest::default() } }
    }
}
