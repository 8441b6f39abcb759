//! The model of transactions. All comparisons see the state before the transaction, also the nested ones, and a
//! transaction that fails changes nothing.

use cairn_core::api::{
    Compare, CompareResult, CompareTarget, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use cairn_core::error::Error;
use cairn_core::types::{KeyRange, KeyValue};

use super::Model;

impl Model {
    /// Applies a transaction.
    pub(super) fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Error> {
        let ops = self.chosen_ops(txn);
        self.check_ops(&ops)?;
        let mut response = self.execute(txn);
        set_revision(&mut response, self.revision + i64::from(self.sub > 0));
        Ok(response)
    }

    /// Returns the response to a read-only transaction at a revision, whatever has been compacted.
    ///
    /// # Errors
    /// A range of the chosen branch is at a later revision.
    pub fn read_txn(&self, txn: &TxnRequest, at: i64) -> Result<TxnResponse, Error> {
        let (succeeded, ops) = self.choose(txn, at);
        let mut responses = Vec::new();
        for op in ops {
            let RequestOp::Range(range) = op else { unreachable!("{op:?} is not a read") };
            if range.revision > at {
                return Err(Error::FutureRevision);
            }
            let revision = if range.revision > 0 { range.revision } else { at };
            responses.push(ResponseOp::Range(self.range(range, revision)));
        }
        Ok(TxnResponse { revision: at, succeeded, responses })
    }

    /// Returns whether the comparisons hold at a revision, and the branch that runs.
    pub fn choose<'a>(&self, txn: &'a TxnRequest, at: i64) -> (bool, &'a [RequestOp]) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare, at));
        (succeeded, if succeeded { &txn.success } else { &txn.failure })
    }

    /// A range without keys counts as one key whose numbers are 0, and whose value fails every comparison.
    fn holds(&self, compare: &Compare, at: i64) -> bool {
        let kvs = self.live(&KeyRange::new(compare.key.clone(), compare.range_end.clone()), at);
        if kvs.is_empty() {
            return !matches!(compare.target, CompareTarget::Value(_))
                && meets(&KeyValue::default(), compare);
        }
        kvs.iter().all(|kv| meets(kv, compare))
    }

    /// Returns the operations that run, in order, with those of nested transactions in their place.
    pub(super) fn chosen_ops<'a>(&self, txn: &'a TxnRequest) -> Vec<&'a RequestOp> {
        let (_, ops) = self.choose(txn, self.revision);
        let expand = |op: &'a RequestOp| match op {
            RequestOp::Txn(nested) => self.chosen_ops(nested),
            _ => vec![op],
        };
        ops.iter().flat_map(expand).collect()
    }

    /// As in etcd, the error of a put takes precedence over that of a range.
    fn check_ops(&self, ops: &[&RequestOp]) -> Result<(), Error> {
        for (at, op) in ops.iter().enumerate() {
            let RequestOp::Put(put) = op else { continue };
            let deletes_key = |op: &&RequestOp| matches!(op, RequestOp::DeleteRange(delete) if delete.range().contains(&put.key));
            let exists = self.latest(&put.key).is_some() && !ops[..at].iter().any(deletes_key);
            if (put.ignore_value || put.ignore_lease) && !exists {
                return Err(Error::KeyNotFound);
            }
            self.check_put(put)?;
        }
        for op in ops {
            match op {
                RequestOp::Range(range) if range.revision > self.revision => {
                    return Err(Error::FutureRevision);
                }
                RequestOp::Range(range) if (1..self.compact).contains(&range.revision) => {
                    return Err(Error::Compacted);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The writes are at the next revision, so the current one still has the state before the transaction.
    fn execute(&mut self, txn: &TxnRequest) -> TxnResponse {
        let (succeeded, ops) = self.choose(txn, self.revision);
        let mut responses = Vec::new();
        for op in ops {
            responses.push(match op {
                RequestOp::Put(put) => ResponseOp::Put(self.put(put)),
                RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete(delete)),
                RequestOp::Range(range) => {
                    let at = if range.revision > 0 { range.revision } else { self.revision + 1 };
                    ResponseOp::Range(self.range(range, at))
                }
                RequestOp::Txn(nested) => ResponseOp::Txn(self.execute(nested)),
            });
        }
        TxnResponse { revision: 0, succeeded, responses }
    }
}

fn meets(kv: &KeyValue, compare: &Compare) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.create_revision.cmp(revision),
        CompareTarget::Mod(revision) => kv.mod_revision.cmp(revision),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}

fn set_revision(response: &mut TxnResponse, revision: i64) {
    response.revision = revision;
    for response in &mut response.responses {
        if let ResponseOp::Txn(nested) = response {
            set_revision(nested, revision);
        }
    }
}
