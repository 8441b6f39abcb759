//! etcd's known defects, and the requests that meet them. Nothing else may differ between etcd and Cairn.
//!
//! [`harm`] lists the requests that crash or corrupt etcd. The code that allows for one of the other defects refers to
//! its name:
//!
//! - `recreated-key`: if a transaction deletes a key and then puts it, etcd's index takes that key for deleted when it
//!   computes a hash or compacts at this revision.
//! - `local-reads`: before 3.7, only the client's member evaluates the reads in a transaction. The members diverge if
//!   such a read fails or lacks a permission.
//! - `lax-permissions`: before 3.4.44, 3.5.30 and 3.6.11, etcd checks fewer permissions.
//! - `outdated-user`: after a batch of several writes, 3.5 may check a permission against an outdated user.
//! - `listing-end`: etcd stores a user or a role whose name begins with the byte 0xff, but its listings may end before
//!   that byte.
//! - `empty-range-end`: if a read has an empty `range_end` on the wire, 3.4.23 returns all keys from its key onwards.
//!   Protobuf's encoders omit an empty field, so only odd requests have one.
//! - `sort-option`: 3.4.23 ignores an invalid sort order or target. Since 3.6 it is the error `invalid sort
//!   option`.
//! - `limit-before-sort`: with a sort target but no order, etcd applies the limit before it sorts (etcd #22612).
//!   Cairn must return what etcd returns for the ascending order, so only etcd's request has that order.
//! - `compacted-tombstone`: 3.4.23 drops a tombstone at exactly the compact revision (fixed in 3.4.34).
//!   Hashes differ until the next compaction, and a watch from that revision misses the deletion.
//! - `hash-of-nothing`: if no key exists at the compact revision, the hash of 3.4.23 depends on the progress
//!   of its background compaction.
//! - `hash-at-compaction`: 3.4.23 rejects a hash at exactly the compact revision, although that revision is
//!   readable. Later releases return it, because members compare their hashes there.
//! - `hash-revision`: the field `hash_revision` exists since 3.6.
//! - `watch-negative-revision`: 3.4.23 creates a watcher with a negative start revision and then cancels it
//!   as compacted. Since 3.4.38 a single response does both and contains the error text.
//! - `progress-future`: 3.4.23 responds to a progress request while a watcher on the stream starts at a
//!   future revision. Since 3.5.22 the response waits (etcd #20221), so the test sends no request in that
//!   state.
//! - `progress-unsynced`: 3.4.23 responds to a progress request while watchers are unsynced. Since 3.4.25 the
//!   response waits until all are synced, so the test requests progress only after a barrier.

use std::path::Path;

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::{Error, Result, programs};
use pb::request_op::Request as Op;

use super::generate::Facts;
use super::message::Message;

/// The longest key of etcd's database. The name of a user or a role is such a key.
const BOLT_KEY_BYTES_MAX: usize = 32_768;

/// The minor and patch numbers of an etcd release.
pub type Release = (u32, u32);

/// Returns the release of an etcd binary.
pub fn release(etcd: &Path) -> Result<Release> {
    let text = programs::output(programs::command(etcd).arg("--version"))?;
    let mut numbers = text.lines().next().unwrap_or_default().split('.').skip(1).map(|it| it.parse().ok());
    let release = numbers.next().flatten().zip(numbers.next().flatten());
    release.ok_or_else(|| Error::new(format!("{} reports no release of etcd: {text}", etcd.display())))
}

/// Returns how a request would harm a member of etcd. `is_for_etcd` tells whether that member gets it from the client.
pub fn harm(request: &Message, release: Release, is_for_etcd: bool, facts: &Facts) -> Option<&'static str> {
    let (is_learner, urls) = (request.int("ID") == facts.learner, request.strings("peerURLs"));
    Some(match request.method() {
        "Txn"
            if puts_deleted_key(&request.typed(), &mut Vec::new(), &|it| {
                it.ignore_value || it.ignore_lease
            }) =>
        {
            "crashes etcd: a put with ignore_value or ignore_lease after a deletion from a key onwards"
        }
        "Txn" if release < (6, 0) && is_for_etcd && sorts_by_unknown_target(&request.typed()) => {
            "crashes etcd before 3.6: an unknown sort target"
        }
        "Alarm" => return alarm_harm(request, release),
        "UserAdd" | "RoleAdd" if request.bytes("name").len() > BOLT_KEY_BYTES_MAX => {
            "crashes etcd: a new user or role with a name above 32 KiB"
        }
        "RoleGrantPermission" if release < (4, 25) && request.messages("perm").is_empty() => {
            "crashes etcd before 3.4.25: a grant without a permission"
        }
        "Compact" if facts.recreations.contains(&request.int("revision")) => {
            "corrupts etcd: a compaction at the revision in which a transaction has deleted and put a key"
        }
        "MemberUpdate" if is_learner && is_for_etcd && !are_valid(&urls) => {
            "crashes etcd: the update of a member with invalid URLs or without URLs"
        }
        "MemberUpdate"
            if is_learner
                && !facts.has_etcd_url(request)
                && matches!(release, (4, _) | (5, ..31) | (6, ..12)) =>
        {
            "corrupts etcd before 3.5.31 and 3.6.12: the update of a learner"
        }
        _ => return None,
    })
}

/// Returns whether a request may meet the defect `recreated-key`.
pub fn may_recreate_key(request: &Message) -> bool {
    request.method() == "Txn" && puts_deleted_key(&request.typed(), &mut Vec::new(), &|_| true)
}

/// Returns whether a plain write may meet the defect `local-reads`.
pub fn has_fallible_read(write: &Message, is_root: bool) -> bool {
    write.contains(&|it| it.descriptor.name() == "RangeRequest" && (!is_root || it.int("revision") != 0))
}

/// Returns whether a plain write may meet the defect `lax-permissions`. Even a request of `root` may carry an outdated
/// auth revision or no user.
pub fn is_checked_laxly(write: &Message, is_root: bool) -> bool {
    match write.method() {
        "LeaseRevoke" => is_root,
        // Without a comparison, a transaction may access keys only in nested transactions.
        "Txn" if is_root => write.messages("compare").is_empty(),
        "Put" if !is_root => {
            ["lease", "prev_kv", "ignore_value", "ignore_lease"].iter().any(|field| write.int(field) != 0)
        }
        _ => !is_root,
    }
}

/// Avoids the defect `limit-before-sort` in each range of a request for etcd.
pub fn order_limited_ranges(request: &mut Message) {
    if request.int("limit") > 0 && request.int("sort_target") != 0 && request.int("sort_order") == 0 {
        request.set("sort_order", 1);
    }
    request.children().for_each(order_limited_ranges);
}

/// Returns whether etcd accepts a list of the generator's URLs.
fn are_valid(urls: &[&[u8]]) -> bool {
    let is_valid =
        |url: &&[u8]| url.trim_ascii().to_ascii_lowercase().starts_with(b"http") && !url.ends_with(b"/path");
    !urls.is_empty() && urls.iter().all(is_valid)
}

fn alarm_harm(message: &Message, (minor, _): Release) -> Option<&'static str> {
    match (message.variant("action"), message.variant("alarm")) {
        (..=-1 | 3.., _) => Some("crashes etcd: an unknown alarm action"),
        (1, 0) if minor == 4 && message.int("memberID") == 0 => {
            Some("crashes etcd 3.4: the activation of the alarm NONE for member 0")
        }
        (1, ..=-1 | 3..) if minor == 5 => Some("crashes etcd 3.5: the activation of an unknown alarm"),
        _ => None,
    }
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
