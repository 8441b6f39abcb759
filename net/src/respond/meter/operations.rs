//! Reduces requests and replies to their keys and sizes.

use std::fmt::Write as _;

use cairn_core::api::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse, Request, RequestOp,
    ResponseBody, ResponseOp, TxnRequest, V2Request, V2Result,
};
use cairn_core::error::Error;
use cairn_core::types::KeyValue;
use cairn_core::v2::KeyNode;
use cairn_usage::{Action, Kind, Operation, Returned, Ticket};

use crate::respond::reply::{LargeReply, Reply};

pub(super) const FAILED: Returned = Returned { keys: 0, visited: 0, bytes: 0, has_failed: true };
/// The number of operations that a summary lists.
const SUMMARIZED_MAX: usize = 4;
/// The index of a branch's last operation in a ticket, which holds 256. That operation also stands for all further ones.
const INDEX_MAX: u16 = 127;

/// Adds the operations of a request to a ticket.
pub fn add_operations(ticket: &mut Ticket, request: &Request) {
    ticket.push(match request {
        Request::Range(request) => range(request),
        Request::Put(request) => put(request),
        Request::DeleteRange(request) => delete(request),
        Request::Txn(request) => return add_branches(ticket, request),
        Request::V2(request) => v2(request),
        Request::LeaseGrant { .. } => Operation { action: Action::Grant, ..label("leases") },
        Request::LeaseRevoke { .. } => Operation { action: Action::Revoke, ..label("leases") },
        Request::LeaseTimeToLive { .. } | Request::LeaseLeases => label("leases"),
        Request::LeaseKeepAlive { .. } => label("lease renewals"),
        Request::Auth(_) => label("users and roles"),
        Request::Status | Request::MemberList { .. } | Request::Alarm(_) => label("status"),
        Request::Snapshot => label("snapshots"),
        Request::Migrate(_) => Operation { bytes: request.bytes() as u64, ..label("migration") },
        Request::Prefix(_) => Operation { bytes: request.bytes() as u64, ..label("limits and reverts") },
        Request::Compact { .. }
        | Request::MemberAdd { .. }
        | Request::MemberRemove { .. }
        | Request::MemberUpdate { .. }
        | Request::MemberPromote { .. }
        | Request::Defragment
        | Request::HashKv { .. }
        | Request::Hash
        | Request::MoveLeader { .. }
        | Request::EnableFeature(_)
        | Request::Downgrade { .. } => label("maintenance"),
    });
}

/// Lists the keys of a ticket in the format of etcd's log.
pub fn summarize(ticket: &Ticket) -> String {
    let mut text = String::new();
    for Operation { kind, key, range_end, limit, .. } in ticket.operations().take(SUMMARIZED_MAX) {
        let _ = match kind {
            Kind::Label => write!(text, "({}) ", key.escape_ascii()),
            _ => write!(text, "key:\"{}\" ", key.escape_ascii()),
        };
        if !range_end.is_empty() {
            let _ = write!(text, "range_end:\"{}\" ", range_end.escape_ascii());
        }
        if limit != 0 {
            let _ = write!(text, "limit:{limit} ");
        }
    }
    text
}

/// Returns an operation without keys.
pub(crate) fn label(name: &'static str) -> Operation<'static> {
    Operation { kind: Kind::Label, key: name.as_bytes(), ..Operation::default() }
}

/// Returns the result for returned keys.
pub(crate) fn rows(kvs: &[KeyValue]) -> Returned {
    let bytes = kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum();
    Returned { keys: kvs.len() as u64, bytes, ..Returned::default() }
}

/// Returns whether an operation counts if its request fails. A failed transaction counts with its branch `success`.
pub(super) fn is_attempted(operation: &Operation<'_>) -> bool {
    operation.position.is_none_or(|(is_success, _)| is_success)
}

/// Returns the result of an operation, or `None` if the operation did not run.
pub(super) fn returned(operation: &Operation<'_>, result: &Result<Reply, Error>) -> Option<Returned> {
    let Ok(reply) = result else { return is_attempted(operation).then_some(FAILED) };
    let frames = if let Some(LargeReply::Frames(frames)) = &reply.large { Some(frames) } else { None };
    let sized = |bytes: usize| Returned { bytes: bytes as u64, ..Returned::default() };
    Some(match &reply.response.body {
        ResponseBody::Range(_) if let Some(frames) = frames => {
            let keys = frames.rows() as u64;
            Returned { keys, visited: keys, ..sized(frames.message_len()) }
        }
        ResponseBody::Range(response) => found(response),
        ResponseBody::Put(response) => rows(response.prev_kv.as_slice()),
        ResponseBody::DeleteRange(response) => deleted(response),
        ResponseBody::Txn(response) => {
            let (_, index) =
                operation.position.filter(|(is_success, _)| *is_success == response.succeeded)?;
            let count = if index == INDEX_MAX { usize::MAX } else { 1 };
            match frames {
                Some(frames) => sum(frames.operations.iter().copied().skip(index.into()).take(count)),
                None => returned_by_all(response.responses.iter().skip(index.into()).take(count)),
            }
        }
        ResponseBody::LeaseTimeToLive { keys, .. } => sized(keys.iter().map(|key| key.len()).sum()),
        ResponseBody::LeaseLeases { leases } => sized(size_of_val(leases.as_slice())),
        ResponseBody::V2(response) => match &response.result {
            V2Result::Event(event) => Returned { keys: 1, ..sized(node_bytes(&event.node)) },
            V2Result::Nothing if operation.action == Action::Notify => return None,
            _ => Returned::default(),
        },
        _ => Returned::default(),
    })
}

fn add_branches(ticket: &mut Ticket, txn: &TxnRequest) {
    for (is_success, branch) in [(true, &txn.success), (false, &txn.failure)] {
        if !is_success && txn.compare.is_empty() {
            // Without a comparison, a transaction always succeeds.
            return;
        }
        if branch.is_empty() {
            ticket.push(Operation { position: Some((is_success, 0)), ..first_comparison(txn) });
        }
        for (index, op) in (0..INDEX_MAX).zip(branch) {
            ticket.push(Operation { position: Some((is_success, index)), ..operation(op) });
        }
        let rest = branch.iter().skip(INDEX_MAX.into()).map(operation).reduce(|sum, next| Operation {
            action: if next.action == Action::Write { Action::Write } else { sum.action },
            bytes: sum.bytes + next.bytes,
            ..label("large transactions")
        });
        if let Some(rest) = rest {
            ticket.push(Operation { position: Some((is_success, INDEX_MAX)), ..rest });
        }
    }
}

/// A nested transaction counts as its largest operation.
fn operation(op: &RequestOp) -> Operation<'_> {
    match op {
        RequestOp::Range(request) => range(request),
        RequestOp::Put(request) => put(request),
        RequestOp::DeleteRange(request) => delete(request),
        RequestOp::Txn(txn) => {
            let inner = txn.success.iter().chain(&txn.failure).map(operation);
            let largest = inner.max_by_key(|inner| (inner.action == Action::Write, inner.bytes));
            largest.unwrap_or_else(|| first_comparison(txn))
        }
    }
}

fn first_comparison(txn: &TxnRequest) -> Operation<'_> {
    let first = txn.compare.first();
    first.map_or(label("empty transactions"), |compare| keys(Action::Read, &compare.key, &compare.range_end))
}

fn keys<'a>(action: Action, key: &'a [u8], range_end: &'a [u8]) -> Operation<'a> {
    let bytes = (key.len() + range_end.len()) as u64;
    Operation { action, kind: Kind::Key, key, range_end, bytes, ..Operation::default() }
}

fn range(request: &RangeRequest) -> Operation<'_> {
    Operation { limit: request.limit, ..keys(Action::Read, &request.key, &request.range_end) }
}

fn put(request: &PutRequest) -> Operation<'_> {
    let bytes = (request.key.len() + request.value.len()) as u64;
    Operation { bytes, ..keys(Action::Write, &request.key, &[]) }
}

fn delete(request: &DeleteRangeRequest) -> Operation<'_> {
    keys(Action::Write, &request.key, &request.range_end)
}

fn v2(request: &V2Request) -> Operation<'_> {
    let (action, path, is_recursive, bytes) = match request {
        V2Request::Change(op) => (Action::Write, op.command.path(), false, op.command.bytes()),
        V2Request::Get { path, recursive, .. } => (Action::Read, path, *recursive, 0),
        V2Request::Find(watch) => (Action::Read, &watch.path, watch.recursive, 0),
        V2Request::Wait(watch) => (Action::Notify, &watch.path, watch.recursive, 0),
        V2Request::Stats => return label("status"),
    };
    let key = if path.is_root() { b"/" } else { path.as_bytes() };
    let kind = if is_recursive { Kind::V2Prefix } else { Kind::V2Key };
    Operation { action, kind, key, bytes: bytes.max(key.len()) as u64, ..Operation::default() }
}

fn returned_by(op: &ResponseOp) -> Returned {
    match op {
        ResponseOp::Range(response) => found(response),
        ResponseOp::Put(response) => rows(response.prev_kv.as_slice()),
        ResponseOp::DeleteRange(response) => deleted(response),
        ResponseOp::Txn(response) => returned_by_all(response.responses.iter()),
    }
}

fn returned_by_all<'a>(ops: impl Iterator<Item = &'a ResponseOp>) -> Returned {
    sum(ops.map(returned_by))
}

fn sum(parts: impl Iterator<Item = Returned>) -> Returned {
    parts.fold(Returned::default(), |sum, inner| Returned {
        keys: sum.keys + inner.keys,
        visited: sum.visited + inner.visited,
        bytes: sum.bytes + inner.bytes,
        has_failed: false,
    })
}

fn found(response: &RangeResponse) -> Returned {
    Returned { visited: response.count.unsigned_abs(), ..rows(&response.kvs) }
}

fn deleted(response: &DeleteRangeResponse) -> Returned {
    Returned { visited: response.deleted.unsigned_abs(), ..rows(&response.prev_kvs) }
}

fn node_bytes(node: &KeyNode) -> usize {
    let own = node.key.as_bytes().len() + node.value.as_ref().map_or(0, |value| value.len());
    own + node.nodes.iter().map(node_bytes).sum::<usize>()
}
