//! Converts between the checkers' types and etcd's messages.

use cairn_checkers::history::{Relation, Target};
use cairn_checkers::{Action, Body, Compare, Keys, Kv, Outcome, watch};
use cairn_client::proto::{etcdserverpb as pb, mvccpb};
use cairn_harness::client::{self, Client, revision, text};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;

/// Returns a put.
pub fn put(key: &str, value: String, lease: i64) -> Action {
    Action::Put { key: key.to_owned(), value, lease, prev_kv: false }
}

/// Returns a read of the current revision.
pub fn range(keys: Keys, serializable: bool) -> Action {
    Action::Range {
        keys,
        revision: 0,
        limit: 0,
        serializable,
        count_only: false,
        keys_only: false,
        arrangement: Default::default(),
    }
}

/// Returns a linearizable read of one key.
pub fn get(key: &str) -> Action {
    range(Keys::One(key.to_owned()), false)
}

/// Returns the keys below `directory`, which has no trailing slash.
pub fn below(directory: &str) -> Keys {
    Keys::Span(format!("{directory}/"), format!("{directory}0"))
}

/// Returns the condition that a key's field equals `target`.
pub fn equals(key: &str, target: Target) -> Compare {
    Compare { key: key.to_owned(), range: None, relation: Relation::Equal, target }
}

/// Sends an operation on keys or on a lease. Any other action is refused.
pub(crate) async fn send(client: &Client, action: &Action) -> Outcome {
    match (action, request(action)) {
        (Action::Grant { id: 0, ttl }, _) => outcome(client.grant(*ttl).await, |granted| {
            (revision(&granted.header), Body::Lease { id: granted.id, ttl: granted.ttl })
        }),
        (Action::KeepAlive { id }, _) => {
            outcome(client.renew(*id).await, |ttl| (0, Body::Lease { id: *id, ttl }))
        }
        (Action::Revoke { id }, _) => {
            outcome(client.revoke(*id).await, |done| (revision(&done.header), Body::Other))
        }
        (_, Some(Request::RequestPut(put))) => outcome(client.put_with(put).await, |done| {
            (revision(&done.header), body(Response::ResponsePut(done)))
        }),
        (_, Some(Request::RequestRange(range))) => outcome(client.range(range).await, |done| {
            (revision(&done.header), body(Response::ResponseRange(done)))
        }),
        (_, Some(Request::RequestDeleteRange(delete))) => outcome(client.delete(delete).await, |done| {
            (revision(&done.header), body(Response::ResponseDeleteRange(done)))
        }),
        (_, Some(Request::RequestTxn(txn))) => {
            outcome(client.txn(txn).await, |done| (revision(&done.header), body(Response::ResponseTxn(done))))
        }
        (_, None) => Outcome::Refused { error: "the client cannot send this request".to_owned() },
    }
}

fn outcome<T>(outcome: client::Outcome<T>, convert: impl FnOnce(T) -> (i64, Body)) -> Outcome {
    match outcome {
        client::Outcome::Ok(response) => {
            let (revision, body) = convert(response);
            Outcome::Ok { revision, body }
        }
        client::Outcome::Refused(error) => Outcome::Refused { error },
        client::Outcome::Unknown(why) => Outcome::Unknown { why },
    }
}

fn request(action: &Action) -> Option<Request> {
    Some(match action.clone() {
        Action::Put { key, value, lease, prev_kv } => Request::RequestPut(pb::PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            prev_kv,
            ..Default::default()
        }),
        Action::Delete { keys, prev_kv } => {
            let (key, end) = bounds(keys);
            Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.into(),
                range_end: end.into(),
                prev_kv,
            })
        }
        Action::Range { keys, revision, limit, serializable, count_only, keys_only, arrangement }
            if arrangement.is_plain() =>
        {
            let (key, end) = bounds(keys);
            let (key, range_end) = (key.into(), end.into());
            Request::RequestRange(pb::RangeRequest {
                key,
                range_end,
                revision,
                limit,
                serializable,
                count_only,
                keys_only,
                ..Default::default()
            })
        }
        Action::Txn { compare, success, failure } => {
            let branch = |actions: &[Action]| {
                actions.iter().map(|action| pb::RequestOp { request: request(action) }).collect()
            };
            let compare = compare.into_iter().map(condition).collect();
            Request::RequestTxn(pb::TxnRequest {
                compare,
                success: branch(&success),
                failure: branch(&failure),
            })
        }
        _ => return None,
    })
}

fn bounds(keys: Keys) -> (String, String) {
    match keys {
        Keys::One(key) => (key, String::new()),
        Keys::Span(start, end) => (start, end),
        Keys::From(start) => (start, "\0".to_owned()),
    }
}

fn condition(compare: Compare) -> pb::Compare {
    let result = match compare.relation {
        Relation::Equal => CompareResult::Equal,
        Relation::Greater => CompareResult::Greater,
        Relation::Less => CompareResult::Less,
        Relation::NotEqual => CompareResult::NotEqual,
    };
    let (target, value) = match compare.target {
        Target::Version(version) => (CompareTarget::Version, TargetUnion::Version(version)),
        Target::Create(revision) => (CompareTarget::Create, TargetUnion::CreateRevision(revision)),
        Target::Mod(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
        Target::Value(value) => (CompareTarget::Value, TargetUnion::Value(value.into())),
        Target::Lease(lease) => (CompareTarget::Lease, TargetUnion::Lease(lease)),
    };
    let (key, end) = bounds(compare.range.unwrap_or(Keys::One(compare.key)));
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: end.into(),
        target_union: Some(value),
    }
}

fn body(response: Response) -> Body {
    match response {
        Response::ResponsePut(put) => Body::Put { prev: put.prev_kv.as_ref().map(kv) },
        Response::ResponseDeleteRange(delete) => {
            Body::Delete { deleted: delete.deleted, prev: delete.prev_kvs.iter().map(kv).collect() }
        }
        Response::ResponseRange(range) => {
            Body::Range { kvs: range.kvs.iter().map(kv).collect(), count: range.count, more: range.more }
        }
        Response::ResponseTxn(txn) => {
            let bodies = txn.responses.into_iter().map(|op| op.response.map_or(Body::Other, body)).collect();
            Body::Txn { succeeded: txn.succeeded, bodies }
        }
    }
}

/// Converts a request for a watcher.
pub(crate) fn watch_request(request: &watch::Request) -> pb::WatchCreateRequest {
    use pb::watch_create_request::FilterType;
    let (key, end) = bounds(request.keys.clone());
    let filters = [(request.no_put, FilterType::Noput), (request.no_delete, FilterType::Nodelete)];
    pb::WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        start_revision: request.start,
        prev_kv: request.prev_kv,
        filters: filters.into_iter().filter(|(wanted, _)| *wanted).map(|(_, filter)| filter.into()).collect(),
        ..Default::default()
    }
}

/// Converts a watch response.
pub(crate) fn watch_response(response: &pb::WatchResponse) -> watch::Response {
    let revision = revision(&response.header);
    if response.canceled {
        watch::Response::Canceled { revision, compact_revision: response.compact_revision }
    } else if response.created {
        watch::Response::Created { revision }
    } else if response.events.is_empty() {
        watch::Response::Progress { revision }
    } else {
        watch::Response::Events { revision, events: response.events.iter().map(event).collect() }
    }
}

/// Converts a watch event.
pub(crate) fn event(event: &mvccpb::Event) -> watch::Event {
    watch::Event {
        delete: event.r#type() == mvccpb::event::EventType::Delete,
        kv: event.kv.as_ref().map(kv).unwrap_or_default(),
        prev: event.prev_kv.as_ref().map(kv),
    }
}

/// Converts a key from a response.
pub(crate) fn kv(kv: &mvccpb::KeyValue) -> Kv {
    Kv {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}
