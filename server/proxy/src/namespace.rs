//! `--namespace`: stores all keys of a proxy's clients under one prefix, which the clients do not see.
//!
//! The `prefix_*` methods rewrite requests, and the `strip_*` methods rewrite responses.

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::{Event, KeyValue};
use cairn_client::proto::{v3electionpb as election, v3lockpb as lock};
use cairn_core::types::prefix_end;

use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;

/// A key prefix; empty means no namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(pub(crate) Bytes);

impl Namespace {
    /// Adds the prefix to a key. An empty key stays empty, so that the member rejects it.
    pub(crate) fn prefix_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.prefix_name(key);
        }
    }

    /// Adds the prefix to the name of a lock or an election, which may be empty.
    pub(crate) fn prefix_name(&self, name: &mut Bytes) {
        if !self.0.is_empty() {
            *name = [&self.0[..], name].concat().into();
        }
    }

    /// Adds the prefix to a watch range, in which an empty key means the first key.
    pub(crate) fn prefix_watch(&self, key: &mut Bytes, end: &mut Bytes) {
        self.prefix_name(key);
        self.prefix_range_end(end);
    }

    fn prefix_range_end(&self, end: &mut Bytes) {
        if !self.0.is_empty() && &end[..] == b"\0" {
            *end = prefix_end(&self.0).into();
        } else {
            self.prefix_key(end);
        }
    }

    /// Adds the prefix to a key range.
    pub(crate) fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) {
        // Isolation does not depend on the member refusing a range that starts at the empty key.
        if key.is_empty() && !self.0.is_empty() {
            end.clear();
        }
        self.prefix_key(key);
        self.prefix_range_end(end);
    }

    /// Removes the prefix from a key.
    pub(crate) fn strip_key(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    /// Keeps only the keys in this namespace, and removes their prefix. A lease may also have keys in other
    /// namespaces.
    pub(crate) fn strip_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| key.starts_with(&self.0));
        keys.iter_mut().for_each(|key| self.strip_key(key));
    }

    fn strip_rows<'a>(&self, rows: impl IntoIterator<Item = &'a mut KeyValue>) {
        rows.into_iter().for_each(|row| self.strip_key(&mut row.key));
    }

    pub(crate) fn prefix_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            self.prefix_range(&mut compare.key, &mut compare.range_end);
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Op::RequestRange(range)) => self.prefix_range(&mut range.key, &mut range.range_end),
                Some(Op::RequestPut(put)) => self.prefix_key(&mut put.key),
                Some(Op::RequestDeleteRange(delete)) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end);
                }
                Some(Op::RequestTxn(txn)) => self.prefix_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn strip_txn(&self, txn: &mut pb::TxnResponse) {
        for op in &mut txn.responses {
            match &mut op.response {
                Some(OpResponse::ResponseRange(range)) => self.strip_rows(&mut range.kvs),
                Some(OpResponse::ResponsePut(put)) => self.strip_rows(&mut put.prev_kv),
                Some(OpResponse::ResponseDeleteRange(delete)) => self.strip_rows(&mut delete.prev_kvs),
                Some(OpResponse::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn strip_range(&self, range: &mut pb::RangeResponse) {
        self.strip_rows(&mut range.kvs);
    }

    pub(crate) fn strip_put(&self, put: &mut pb::PutResponse) {
        self.strip_rows(&mut put.prev_kv);
    }

    pub(crate) fn strip_delete(&self, delete: &mut pb::DeleteRangeResponse) {
        self.strip_rows(&mut delete.prev_kvs);
    }

    pub(crate) fn strip_events(&self, events: &mut [Event]) {
        for event in events {
            self.strip_rows(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }

    pub(crate) fn strip_lock(&self, lock: &mut lock::LockResponse) {
        self.strip_key(&mut lock.key);
    }

    pub(crate) fn prefix_leader(&self, leader: &mut Option<election::LeaderKey>) {
        if let Some(leader) = leader {
            self.prefix_name(&mut leader.name);
            self.prefix_key(&mut leader.key);
        }
    }

    pub(crate) fn strip_leader(&self, leader: &mut Option<election::LeaderKey>) {
        if let Some(leader) = leader {
            self.strip_key(&mut leader.name);
            self.strip_key(&mut leader.key);
        }
    }

    pub(crate) fn strip_leader_response(&self, leader: &mut election::LeaderResponse) {
        self.strip_rows(&mut leader.kv);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_inside_the_namespace() {
        let namespace = Namespace("ns/".into());
        let range = |key: &'static str, end: &'static str| {
            let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
            namespace.prefix_range(&mut key, &mut end);
            (String::from_utf8(key.to_vec()).unwrap(), String::from_utf8(end.to_vec()).unwrap())
        };
        let text = |key: &str, end: &str| (key.to_owned(), end.to_owned());
        assert_eq!(range("a", ""), text("ns/a", ""));
        assert_eq!(range("a", "b"), text("ns/a", "ns/b"));
        assert_eq!(range("\0", "\0"), text("ns/\0", "ns0"));
        assert_eq!(range("", ""), text("", ""));
        assert_eq!(range("", "z"), text("", ""));
        let mut key = Bytes::from("ns/ns/x");
        namespace.strip_key(&mut key);
        assert_eq!(key, "ns/x");
    }
}
