//! The requests that are generated but not sent, because they would break etcd itself or the scenario's cluster.

use cairn_client::proto::etcdserverpb as pb;
use pb::request_op::Request as Op;
use prost::Message as _;

use super::generate::Facts;
use super::message::{Message, Value};
use super::request::{CAIRN, ETCD, Request};

/// The longest key of etcd's database. The name of a user or a role is such a key.
const BOLT_KEY_BYTES_MAX: usize = 32_768;

/// The minor and patch numbers of an etcd release.
pub(super) type Release = (u32, u32);

/// What the exclusions depend on.
pub(super) struct Context<'a> {
    pub(super) release: Release,
    pub(super) facts: &'a Facts,
    pub(super) no_auth: bool,
    /// Whether the request's target runs etcd.
    pub(super) is_for_etcd: bool,
}

/// Returns the reason why a request must not be sent.
pub(super) fn reason(request: &Request, context: &Context<'_>) -> Option<&'static str> {
    let (message, release, facts) = (&request.message, context.release, context.facts);
    let (id, urls) = (message.int("ID"), message.strings("peerURLs"));
    let is_voter = facts.voters.iter().any(|(voter, _)| *voter == id);
    // etcd logs a change with the URL of another member, and then refuses it.
    let has_taken_url = urls.contains(&facts.voters[ETCD].1.as_bytes());
    let (cairn, cairn_url) = &facts.voters[CAIRN];
    let keeps_url =
        id == *cairn && matches!(urls[..], [url] if url.eq_ignore_ascii_case(cairn_url.as_bytes()));
    Some(match request.method {
        "Txn" => return txn_reason(request, context),
        "Alarm" => return alarm_reason(message, release),
        "UserAdd" | "RoleAdd" if message.bytes("name").len() > BOLT_KEY_BYTES_MAX => {
            "crashes etcd: a new user or role with a name above 32 KiB"
        }
        "RoleGrantPermission" if release < (4, 25) && message.messages("perm").is_empty() => {
            "crashes etcd before 3.4.25: a grant without a permission"
        }
        "AuthEnable" if context.no_auth => "enables authentication despite --no-auth",
        "Downgrade" if message.variant("action") == 1 => "starts a downgrade",
        "MemberAdd" if message.int("isLearner") == 0 && !urls.is_empty() && !has_taken_url => "adds a voter",
        "MemberRemove" if is_voter => "removes a voter",
        "MemberUpdate" if id == facts.learner && context.is_for_etcd && !are_valid(&urls) => {
            "crashes etcd: the update of a member with invalid URLs or without URLs"
        }
        "Compact" if facts.recreations.contains(&message.int("revision")) => {
            "corrupts etcd: a compaction at the revision in which a transaction has deleted and put a key"
        }
        "MemberUpdate" if is_voter && !has_taken_url && !keeps_url => "makes a voter unreachable",
        "MemberUpdate"
            if id == facts.learner && !has_taken_url && matches!(release, (4, _) | (5, ..31) | (6, ..12)) =>
        {
            "corrupts etcd before 3.5.31 and 3.6.12: the update of a learner"
        }
        _ => return None,
    })
}

/// Returns whether etcd accepts a list of the generator's URLs.
fn are_valid(urls: &[&[u8]]) -> bool {
    let is_valid =
        |url: &&[u8]| url.trim_ascii().to_ascii_lowercase().starts_with(b"http") && !url.ends_with(b"/path");
    !urls.is_empty() && urls.iter().all(is_valid)
}

/// Returns whether a request may delete a key and then put it. etcd's index takes that key for deleted when it computes a
/// hash or compacts at this revision.
pub(super) fn may_recreate_key(request: &Request) -> bool {
    request.method == "Txn" && puts_deleted_key(&decode_txn(request), &mut Vec::new(), &|_| true)
}

fn alarm_reason(message: &Message, (minor, _): Release) -> Option<&'static str> {
    match (message.variant("action"), message.variant("alarm")) {
        (..=-1 | 3.., _) => Some("crashes etcd: an unknown alarm action"),
        (1, 0) if minor == 4 && message.int("memberID") == 0 => {
            Some("crashes etcd 3.4: the activation of the alarm NONE for member 0")
        }
        (1, ..=-1 | 3..) if minor == 5 => Some("crashes etcd 3.5: the activation of an unknown alarm"),
        _ => None,
    }
}

fn decode_txn(request: &Request) -> pb::TxnRequest {
    let txn = pb::TxnRequest::decode(&without_fixed_fields(request.message.clone()).encode()[..]);
    txn.expect("the remaining fields have their declared wire types")
}

fn txn_reason(request: &Request, context: &Context<'_>) -> Option<&'static str> {
    let txn = decode_txn(request);
    if puts_deleted_key(&txn, &mut Vec::new(), &|put| put.ignore_value || put.ignore_lease) {
        Some("crashes etcd: a put with ignore_value or ignore_lease after a deletion from a key onwards")
    } else if context.release < (6, 0) && context.is_for_etcd && sorts_by_unknown_target(&txn) {
        Some("crashes etcd before 3.6: an unknown sort target")
    } else {
        None
    }
}

/// etcd 3.7 takes a field with a wrong wire type for an unknown field.
fn without_fixed_fields(message: Message) -> Message {
    let fields = message.fields.into_iter().filter_map(|(number, value)| match value {
        Value::Fixed32 => None,
        Value::Message(inner) => Some((number, without_fixed_fields(inner).into())),
        value => Some((number, value)),
    });
    Message { descriptor: message.descriptor, fields: fields.collect() }
}

/// etcd's check for duplicate keys misses a deletion without an end. `deleted` has the starts of those so far.
fn puts_deleted_key<'a>(
    txn: &'a pb::TxnRequest,
    deleted: &mut Vec<&'a [u8]>,
    counts: &impl Fn(&pb::PutRequest) -> bool,
) -> bool {
    let before = deleted.clone();
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        let mut starts = before.clone();
        let found = branch.iter().any(|op| match &op.request {
            Some(Op::RequestDeleteRange(delete)) if delete.range_end[..] == [0] => {
                starts.push(&delete.key);
                false
            }
            Some(Op::RequestPut(put)) => counts(put) && starts.iter().any(|start| **start <= put.key[..]),
            Some(Op::RequestTxn(inner)) => puts_deleted_key(inner, &mut starts, counts),
            _ => false,
        });
        deleted.extend(&starts[before.len()..]);
        found
    })
}

/// With an unknown order, etcd does not sort.
fn sorts_by_unknown_target(txn: &pb::TxnRequest) -> bool {
    operations(txn).any(|op| match op {
        Op::RequestRange(range) => {
            !(0..=4).contains(&range.sort_target) && (0..=2).contains(&range.sort_order)
        }
        Op::RequestTxn(inner) => sorts_by_unknown_target(inner),
        _ => false,
    })
}

fn operations(txn: &pb::TxnRequest) -> impl Iterator<Item = &Op> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}
