//! Random writes to keys, leases, users and the v2 store.

use bytes::Bytes;
use cairn_core::api::{
    AuthOp, AuthRequest, Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, Request,
    RequestOp, TxnRequest, V2Op, V2Request,
};
use cairn_core::record::UnixMicros;
use cairn_core::rng::Rng;
use cairn_core::v2::Command;

use super::truth::v2_path;
use crate::random::choose;

pub(super) fn request(rng: &mut Rng, revision: i64, now: UnixMicros) -> Request {
    let (name, lease) = (format!("k{}", rng.below(6)), 1 + rng.below(3) as i64);
    let (key, value) = (Bytes::from(name.clone()), Bytes::from(rng.below(1 << 20).to_string()));
    let put = PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() };
    let delete =
        DeleteRangeRequest { key: key.clone(), range_end: "l".into(), ..DeleteRangeRequest::default() };
    match choose(rng, &[10, 4, 1, 2, 2, 1, 1, 1, 1, 1]) {
        0 => Request::Put(put),
        1 => Request::Put(PutRequest { lease, ..put }),
        2 => Request::DeleteRange(delete),
        3 => Request::Txn(TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Less,
                target: CompareTarget::Version(3),
                key,
                range_end: Bytes::new(),
            }],
            success: vec![RequestOp::Put(put)],
            failure: vec![RequestOp::DeleteRange(delete)],
        }),
        4 => Request::LeaseGrant { id: lease, ttl: 1 + rng.below(8) as i64 },
        5 => Request::LeaseKeepAlive { id: lease },
        6 => Request::Compact { revision: (revision - rng.below(5) as i64).max(1), physical: false },
        7 => Request::Auth(AuthRequest::Change(AuthOp::UserAdd { name, password: None })),
        8 => Request::Auth(AuthRequest::Change(AuthOp::UserDelete { name })),
        _ => {
            let ttl = rng.chance(1, 3).then_some(2);
            let command = Command::Set { path: v2_path(&name), dir: false, value, ttl, refresh: false };
            Request::V2(V2Request::Change(V2Op { command, now: now * 1000 }))
        }
    }
}
