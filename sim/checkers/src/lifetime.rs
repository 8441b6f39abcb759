//! Applies the rules of [`crate::lease`] to a history, in which the moment of an expiry is not visible.
//!
//! A lease has certainly ended once a renewal has failed, a revocation has succeeded, or any client has seen
//! the revision that deleted the lease's keys. That time is an upper bound, so a violation is always real.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Action, Body, Operation, Outcome, Violation};
use crate::lease::Leases;
use crate::recording::Clocks;
use crate::replay::Replay;

/// The operations on one lease ID.
#[derive(Default)]
struct Requests<'a> {
    grants: Vec<&'a Operation>,
    renewals: Vec<&'a Operation>,
    revocations: Vec<&'a Operation>,
}

/// Checks every lease whose ID was granted once, and returns their number. `effects` is the result of
/// [`crate::durability::effects`].
///
/// # Errors
/// A lease expired before its TTL had passed, or was renewed after its end.
pub fn check(
    ops: &[Operation],
    effects: &[Option<i64>],
    replay: &Replay,
    clocks: Clocks,
) -> Result<usize, Violation> {
    let mut leases = Leases::new(clocks.drift);
    leases.stepped = clocks.stepped;
    let deletions = deletions(ops, effects, replay);
    for (id, requests) in requests(ops) {
        let [grant] = requests.grants[..] else { continue };
        if ttl(grant).is_none() {
            continue;
        }
        leases.granted(grant.call, id);
        let failed = requests.renewals.iter().filter(|op| ttl(op) == Some(0) && op.call > grant.ret);
        let revoked = requests.revocations.iter().filter(|op| op.revision().is_some());
        let end = failed.chain(revoked).chain(deletions.get(&id)).min_by_key(|op| op.ret);
        if let Some(end) = end {
            let expired = requests.revocations.iter().all(|op| op.call > end.ret);
            let decision = (id.cast_unsigned(), 0);
            leases.decided(end.ret, decision);
            leases.revoked(end.ret, id, expired.then_some(decision))?;
        }
        for op in [grant].iter().chain(&requests.renewals) {
            let Some(ttl) = ttl(op).filter(|ttl| *ttl > 0) else { continue };
            let operations = [op].into_iter().chain(end).map(|op| op.number).collect();
            leases.acknowledged(op.call, id, ttl).map_err(|found| Violation { operations, ..found })?;
        }
    }
    Ok(leases.count())
}

/// Groups the operations that were not refused by their lease.
fn requests(ops: &[Operation]) -> BTreeMap<i64, Requests<'_>> {
    let mut leases: BTreeMap<i64, Requests<'_>> = BTreeMap::new();
    for op in ops {
        match (&op.action, &op.outcome) {
            (_, Outcome::Refused { .. }) => {}
            (Action::Grant { .. }, Outcome::Ok { body: Body::Lease { id, .. }, .. })
            | (Action::Grant { id, .. }, _) => leases.entry(*id).or_default().grants.push(op),
            (Action::KeepAlive { id }, _) => leases.entry(*id).or_default().renewals.push(op),
            (Action::Revoke { id }, _) => leases.entry(*id).or_default().revocations.push(op),
            _ => {}
        }
    }
    leases
}

/// Returns the TTL in the response to a grant or a renewal.
fn ttl(op: &Operation) -> Option<u64> {
    match op.outcome {
        Outcome::Ok { body: Body::Lease { ttl, .. }, .. } => Some(ttl.max(0).unsigned_abs()),
        _ => None,
    }
}

/// Returns for each lease the first operation to end with a revision at which the lease's keys were deleted.
fn deletions<'a>(
    ops: &'a [Operation],
    effects: &[Option<i64>],
    replay: &Replay,
) -> BTreeMap<i64, &'a Operation> {
    // Maps a revision to the first operation that ended with that revision, if no earlier one had a newer revision.
    let mut witnesses: BTreeMap<i64, &Operation> = BTreeMap::new();
    let mut by_return: Vec<(i64, &Operation)> =
        ops.iter().filter_map(|op| Some((op.revision()?, op))).collect();
    by_return.sort_by_key(|(_, op)| op.ret);
    for (revision, op) in by_return {
        if witnesses.last_key_value().is_none_or(|(newest, _)| *newest < revision) {
            witnesses.insert(revision, op);
        }
    }
    let requested: BTreeSet<i64> = effects.iter().flatten().copied().collect();
    let unknown: Vec<&Operation> =
        ops.iter().filter(|op| matches!(op.outcome, Outcome::Unknown { .. })).collect();
    let mut found = BTreeMap::new();
    for change in replay.changes().iter().filter(|change| change.value.is_none()) {
        let lease = replay.at(&change.key, change.revision - 1).map_or(0, |kv| kv.lease);
        if lease != 0
            && !requested.contains(&change.revision)
            && !unknown.iter().any(|op| op.action.may_delete(&change.key))
            && let Some((_, witness)) = witnesses.range(change.revision..).next()
        {
            found.entry(lease).or_insert(*witness);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Change, Keys};

    /// Returns a successful operation that starts at `second` and takes a millisecond.
    fn op(second: u64, action: Action, revision: i64, body: Body) -> Operation {
        let (call, outcome) = (second * 1_000_000_000, Outcome::Ok { revision, body });
        Operation {
            number: second,
            client: 0,
            member: 0,
            boot: 0,
            call,
            ret: call + 1_000_000,
            action,
            outcome,
        }
    }

    fn renew(second: u64, ttl: i64) -> Operation {
        op(second, Action::KeepAlive { id: 7 }, 0, Body::Lease { id: 7, ttl })
    }

    /// Checks operations after a grant for 10 s. The lease's key is deleted at revision 3.
    fn verdict(more: &[Operation], effects: &[Option<i64>]) -> Result<usize, Violation> {
        let grant = op(0, Action::Grant { id: 0, ttl: 10 }, 1, Body::Lease { id: 7, ttl: 10 });
        let put = Change { revision: 2, key: "a".to_owned(), value: Some("1".to_owned()), lease: 7 };
        let replay =
            Replay::new(&[put.clone(), Change { revision: 3, value: None, lease: 0, ..put }]).unwrap();
        check(&[&[grant], more].concat(), effects, &replay, Clocks::default())
    }

    #[test]
    fn a_renewal_may_fail_only_after_the_ttl() {
        assert_eq!(verdict(&[renew(5, 10), renew(15, 0)], &[]), Ok(1));
        assert_eq!(verdict(&[renew(5, 10), renew(14, 0)], &[]).unwrap_err().operations, [5, 14]);
    }

    #[test]
    fn keys_may_vanish_early_only_on_request() {
        let seen = |second| op(second, Action::HashKv, 4, Body::Other);
        assert_eq!(verdict(&[seen(10)], &[]), Ok(1));
        assert!(verdict(&[seen(9)], &[]).unwrap_err().what.contains("renewed until"));
        assert_eq!(verdict(&[seen(9)], &[Some(3)]), Ok(1));
        let unknown =
            |action| Operation { action, outcome: Outcome::Unknown { why: String::new() }, ..seen(8) };
        let delete = Action::Delete { keys: Keys::One("a".to_owned()), prev_kv: false };
        assert_eq!(verdict(&[unknown(delete), seen(9)], &[]), Ok(1));
        assert_eq!(verdict(&[unknown(Action::Revoke { id: 7 }), seen(9)], &[]), Ok(1));
    }

    #[test]
    fn a_revoked_lease_must_not_be_renewed() {
        let revoke = op(2, Action::Revoke { id: 7 }, 3, Body::Other);
        assert_eq!(verdict(&[revoke.clone(), renew(3, 0)], &[]), Ok(1));
        assert!(verdict(&[revoke, renew(3, 10)], &[]).unwrap_err().what.contains("after it was revoked"));
    }
}
