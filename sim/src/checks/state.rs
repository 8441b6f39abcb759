//! Compares a member's replicated state with the model, while the member runs and when it starts.

use std::ops::ControlFlow;

use cairn_checkers::Violation;
use cairn_core::api::RangeRequest;
use cairn_core::bolt::rows::{put_key_value, put_revision_key};
use cairn_core::error::Fatal;
use cairn_core::mvcc::{HistoryLimits, RangeOutcome, StoreView};
use cairn_core::node::Status;
use cairn_core::node::condition::Database;
use cairn_core::types::{Index, KeyValueRef, MemberId, Revision};

use crate::model::{Digest, Model};
use crate::rule::Rule;

/// Returns a request for every key.
pub(crate) fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

/// Checks that a member has the model's state at its applied index, and returns that state. `auth` is the authentication
/// flag and revision that the member last reported. A member that has just joined has no state.
pub(super) fn check_applied(
    model: &Model,
    status: &Status,
    auth: (bool, u64),
    learners_max: usize,
) -> Result<Option<Digest>, Violation> {
    let (id, index) = (status.member_id, status.applied);
    if index > model.index() {
        return Rule::AppliedState.fail(format!("{id:x} has applied {index}, which is not committed"));
    }
    let Some(state) = model.at(index) else { return Ok(None) };
    let found = (
        status.revision,
        status.compact_revision,
        status.leases,
        status.store_counts.keys,
        status.alarms.len(),
    );
    if found != (state.revision, state.compact, state.leases, state.keys, state.alarms) {
        return Rule::AppliedState.fail(format!("{id:x} has {found:?} at index {index}, expected {state:?}"));
    }
    let expected = model.auth.at(index);
    // A member that has lost data does not know the users, so it must not report that it needs none.
    let is_closed = status.condition.database == Database::CatchingUp && auth == (true, 0);
    if auth != (expected.enabled, expected.revision) && !is_closed {
        return Rule::Permission
            .fail(format!("{id:x} reports {auth:?} at index {index}, expected {expected:?}"));
    }
    let learners = status.members.iter().filter(|member| member.is_learner).count();
    if learners > learners_max {
        return Rule::AppliedState.fail(format!("{id:x} has {learners} learners at index {index}"));
    }
    Ok(Some(state))
}

/// Checks that the database of a starting member has the model's revisions, history and keys at index `applied`.
///
/// # Errors
/// The outer error means that the database cannot be read.
pub(crate) fn check_flushed(
    model: &Model,
    id: MemberId,
    flushed: &StoreView,
    applied: Index,
) -> Result<Result<(), Violation>, Fatal> {
    let Some(expected) = model.at(applied) else { return Ok(Ok(())) };
    let found = (flushed.revision(), flushed.compact_revision());
    if found != (expected.revision, expected.compact) {
        let problem = format!("{id:x} has flushed {found:?} at index {applied}, expected {expected:?}");
        return Ok(Rule::StartupState.fail(problem));
    }
    let limits = HistoryLimits { rows: usize::MAX, bytes: usize::MAX, revision_rows: usize::MAX };
    let (stored, _) = flushed.changes(Revision::new(found.1.max(1), 0), limits)?.expect("there is no limit");
    let stored = Vec::from_iter(stored.iter().map(|change| change.revision.main));
    if !model.replay.between(found.1 - 1, found.0).iter().map(|change| &change.revision).eq(&stored) {
        return Ok(Rule::StartupState.fail(format!("{id:x} has flushed changes of {stored:?} at {found:?}")));
    }
    // Members that store the same bytes would also agree on a wrong hash.
    if found.1 <= 0 && flushed.hash_kv(0)?.map(|found| found.hash) != Ok(hash_of_history(flushed)?) {
        return Ok(Rule::StartupState.fail(format!("the hash of {id:x} is not that of its plain values")));
    }
    let expected = model.live(&all_keys().range(), found.0);
    Ok(match flushed.range(&all_keys(), None)? {
        Ok(RangeOutcome::Done(rows)) if rows.kvs == expected => Ok(()),
        rows => Rule::StartupState
            .fail(format!("{id:x} has flushed {rows:?} at {found:?}, expected {expected:?}")),
    })
}

/// Returns etcd's hash of a history that no compaction has shortened.
fn hash_of_history(view: &StoreView) -> Result<u32, Fatal> {
    let mut rows = b"key".to_vec();
    view.scan_history(&mut |revision, is_deletion, kv| {
        put_revision_key(&mut rows, revision, is_deletion);
        put_key_value(
            &mut rows,
            if is_deletion { KeyValueRef { key: kv.key, ..KeyValueRef::default() } } else { kv },
        );
        ControlFlow::Continue(())
    })?;
    Ok(crc32c::crc32c(&rows))
}
