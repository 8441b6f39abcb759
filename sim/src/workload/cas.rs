//! Compare-and-swap: reads a register, and sets it if it still has the value that was read.

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, ResponseBody,
    TxnRequest,
};

use super::Generator;
use super::script::{Completion, Script, ScriptHistory};

/// The number of registers.
const KEYS: u64 = 3;

/// A compare-and-swap client.
#[derive(Clone, Debug, Default)]
pub struct Cas {
    /// The key and value of the last successful read.
    read: Option<(Bytes, Option<Bytes>)>,
    key: Bytes,
}

impl Script for Cas {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        let Some((key, value)) = self.read.take() else {
            self.key = format!("c{:02}", generator.rng.below(KEYS)).into();
            return Request::Range(RangeRequest { key: self.key.clone(), ..RangeRequest::default() });
        };
        let target = value.map_or(CompareTarget::Version(0), CompareTarget::Value);
        let compare =
            Compare { result: CompareResult::Equal, target, key: key.clone(), range_end: Bytes::new() };
        let set = PutRequest { key: key.clone(), value: generator.value(), ..PutRequest::default() };
        let get = RangeRequest { key, ..RangeRequest::default() };
        Request::Txn(TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp::Put(set)],
            failure: vec![RequestOp::Range(get)],
        })
    }

    fn complete(&mut self, completion: Completion<'_>, _history: &mut ScriptHistory) {
        if let Some(Ok(response)) = completion.reply
            && let ResponseBody::Range(range) = &response.body
        {
            self.read = Some((self.key.clone(), range.kvs.first().map(|kv| kv.value.clone())));
        }
    }
}
