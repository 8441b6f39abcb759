//! Moves the keys of requests into a namespace, and converts responses to the core's types without it.

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{self as pb, response_op};
use cairn_client::proto::mvccpb;
use cairn_core::api::{
    DeleteRangeResponse, Header, PutResponse, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use cairn_core::types::{Event, EventKind, KeyValue, MemberId, Term};
use cairn_guest::Answer;

/// A prefix of keys.
#[derive(Clone, Copy)]
pub(crate) struct Namespace<'a>(pub(crate) &'a [u8]);

pub(crate) fn header(header: Option<pb::ResponseHeader>) -> Header {
    let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } = header.unwrap_or_default();
    Header { cluster_id, member_id: MemberId(member_id), revision, raft_term: Term(raft_term) }
}

impl Namespace<'_> {
    pub(crate) fn enter(self, key: &mut Bytes) {
        *key = [self.0, key].concat().into();
    }

    pub(crate) fn enter_range(self, key: &mut Bytes, end: &mut Bytes) {
        self.enter(key);
        match &end[..] {
            [] => {}
            // The workloads' keys are text.
            [0] => *end = [self.0, &[u8::MAX]].concat().into(),
            _ => self.enter(end),
        }
    }

    pub(crate) fn enter_txn(self, txn: &mut TxnRequest) {
        txn.compare.iter_mut().for_each(|compare| self.enter_range(&mut compare.key, &mut compare.range_end));
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match op {
                RequestOp::Range(range) => self.enter_range(&mut range.key, &mut range.range_end),
                RequestOp::DeleteRange(delete) => self.enter_range(&mut delete.key, &mut delete.range_end),
                RequestOp::Put(put) => self.enter(&mut put.key),
                RequestOp::Txn(txn) => self.enter_txn(txn),
            }
        }
    }

    fn key_value(self, kv: mvccpb::KeyValue) -> KeyValue {
        let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
        let key = key.slice_ref(key.strip_prefix(self.0).unwrap_or(&key));
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    }

    pub(crate) fn range(
        self,
        pb::RangeResponse { kvs, more, count, .. }: pb::RangeResponse,
    ) -> RangeResponse {
        RangeResponse { kvs: kvs.into_iter().map(|kv| self.key_value(kv)).collect(), more, count }
    }

    pub(crate) fn put(self, response: pb::PutResponse) -> PutResponse {
        PutResponse { prev_kv: response.prev_kv.map(|kv| self.key_value(kv)) }
    }

    pub(crate) fn delete(self, response: pb::DeleteRangeResponse) -> DeleteRangeResponse {
        let prev_kvs = response.prev_kvs.into_iter().map(|kv| self.key_value(kv)).collect();
        DeleteRangeResponse { deleted: response.deleted, prev_kvs }
    }

    pub(crate) fn txn(self, response: pb::TxnResponse) -> TxnResponse {
        let responses = response.responses.into_iter().filter_map(|op| op.response).map(|op| match op {
            response_op::Response::ResponseRange(range) => ResponseOp::Range(self.range(range)),
            response_op::Response::ResponsePut(put) => ResponseOp::Put(self.put(put)),
            response_op::Response::ResponseDeleteRange(delete) => {
                ResponseOp::DeleteRange(self.delete(delete))
            }
            response_op::Response::ResponseTxn(txn) => ResponseOp::Txn(self.txn(txn)),
        });
        TxnResponse {
            revision: header(response.header).revision,
            succeeded: response.succeeded,
            responses: responses.collect(),
        }
    }

    pub(crate) fn watch(self, response: pb::WatchResponse) -> Answer {
        let pb::WatchResponse { created, canceled, compact_revision, .. } = response;
        let events = response.events.into_iter().map(|event| Event {
            kind: if event.r#type() == mvccpb::event::EventType::Put {
                EventKind::Put
            } else {
                EventKind::Delete
            },
            kv: self.key_value(event.kv.unwrap_or_default()),
            prev_kv: event.prev_kv.map(|kv| self.key_value(kv)),
        });
        Answer::Watch {
            revision: header(response.header).revision,
            created,
            canceled,
            compact_revision,
            events: events.collect(),
        }
    }
}
