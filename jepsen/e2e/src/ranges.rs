//! Test data for large range responses.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op};
use cairn_core::rng::Rng;
use tonic::transport::Channel;

const KEYS: u64 = 3_000;

const PUTS_IN_TXN: usize = 100;

/// Returns a value between empty and larger than a response frame. Non-empty values are distinct, because
/// etcd sorts equal values in no defined order.
fn value(rng: &mut Rng, number: u64) -> Bytes {
    let len = match rng.below(100) {
        0 => rng.below(150_000),
        1..=5 => 0,
        _ => 8 + rng.below(500),
    };
    let mut value = vec![rng.below(256) as u8; len as usize];
    if let Some(head) = value.first_chunk_mut::<8>() {
        *head = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).to_be_bytes();
    }
    value.into()
}

/// Writes keys with the prefix `k` in random order, some of them repeatedly, and deletes a range.
pub async fn fill(kv: &mut KvClient<Channel>) {
    let mut rng = Rng::new(7);
    let mut number = 0;
    while number < KEYS * 4 / 3 {
        let mut keys = BTreeSet::new();
        while keys.len() < PUTS_IN_TXN {
            keys.insert(rng.below(KEYS));
        }
        let mut puts = Vec::new();
        for key in keys {
            number += 1;
            let put = PutRequest {
                key: format!("k{key:05}").into(),
                value: value(&mut rng, number),
                ..PutRequest::default()
            };
            puts.push(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        }
        // A single transaction could exceed etcd's request size limit.
        for some in puts.chunks(PUTS_IN_TXN / 4) {
            let txn = TxnRequest { success: some.to_vec(), ..TxnRequest::default() };
            kv.txn(txn).await.expect("the transaction succeeds");
        }
    }
    let (key, range_end) = ("k01000".into(), "k01050".into());
    let deletion = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    kv.delete_range(deletion).await.expect("the deletion succeeds");
}
