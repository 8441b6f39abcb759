//! Finds a cause for each revision that neither a response nor a new value ties to an operation.
//!
//! Such a revision only deletes keys or writes their values again. Its cause is the end of a lease, or a request with an
//! unknown outcome. That request must produce exactly those changes, must have been sent before any client saw the
//! revision, and can cause only one revision.

use std::collections::BTreeSet;

use crate::history::{Action, Change, Operation, Outcome};
use crate::replay::Replay;

/// Returns a change without a cause. `effects` has the revisions that are tied to operations.
pub(crate) fn find_uncaused<'a>(
    ops: &[Operation],
    effects: &[Option<i64>],
    replay: &'a Replay,
) -> Option<&'a Change> {
    let claimed: BTreeSet<i64> = effects.iter().flatten().copied().collect();
    let without_effect = ops.iter().zip(effects).filter(|(_, effect)| effect.is_none()).map(|(op, _)| op);
    let unknown: Vec<&Operation> =
        without_effect.filter(|op| matches!(op.outcome, Outcome::Unknown { .. })).collect();
    let sightings = Sightings::new(ops);
    let mut matching = Matching { candidates: Vec::new(), matches: vec![None; unknown.len()] };
    for changes in replay.changes().chunk_by(|one, next| one.revision == next.revision) {
        let first = &changes[0];
        // etcd has no empty key. A recorder uses that key to show that other users have taken revisions.
        if claimed.contains(&first.revision) || first.key.is_empty() {
            continue;
        }
        let produces = |action: &Action| replay.evaluate(action, first.revision - 1).1 == changes;
        let lease = replay.at(&first.key, first.revision - 1).map_or(0, |kv| kv.lease);
        if lease != 0 && produces(&Action::Revoke { id: lease }) {
            continue;
        }
        let seen_at = sightings.first(first.revision);
        let is_candidate = |op: &Operation| {
            let may_change = op.action.may_delete(&first.key) || op.action.keeps_value_of(&first.key);
            op.call <= seen_at && may_change && produces(&op.action)
        };
        if !matching.add((0..unknown.len()).filter(|at| is_candidate(unknown[*at])).collect()) {
            return Some(first);
        }
    }
    None
}

/// Revisions in ascending order, each with the first time at which a client saw that revision or a later one.
struct Sightings(Vec<(i64, u64)>);

impl Sightings {
    fn new(ops: &[Operation]) -> Self {
        let mut seen: Vec<(i64, u64)> = ops.iter().filter_map(|op| Some((op.position()?, op.ret))).collect();
        seen.sort_unstable();
        for at in (1..seen.len()).rev() {
            seen[at - 1].1 = seen[at - 1].1.min(seen[at].1);
        }
        Self(seen)
    }

    fn first(&self, revision: i64) -> u64 {
        let at = self.0.partition_point(|(seen, _)| *seen < revision);
        self.0.get(at).map_or(u64::MAX, |(_, time)| *time)
    }
}

/// Gives each revision its own request, by Kuhn's algorithm for bipartite matchings. Both are numbered from 0.
struct Matching {
    /// The requests that can cause each revision.
    candidates: Vec<Vec<usize>>,
    /// The revision of each request.
    matches: Vec<Option<usize>>,
}

impl Matching {
    /// Adds a revision, and returns whether all revisions still have a request.
    fn add(&mut self, candidates: Vec<usize>) -> bool {
        self.candidates.push(candidates);
        self.assign(self.candidates.len() - 1, &mut BTreeSet::new())
    }

    /// Takes a free request, or one whose revision can move to another request.
    fn assign(&mut self, revision: usize, visited: &mut BTreeSet<usize>) -> bool {
        let mut candidates = self.candidates[revision].clone();
        // Trying the free requests first keeps the recursion shallow.
        candidates.sort_by_key(|request| self.matches[*request].is_some());
        for request in candidates {
            if visited.insert(request)
                && self.matches[request].is_none_or(|other| self.assign(other, visited))
            {
                self.matches[request] = Some(revision);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Body, Keys, NEVER};

    /// Returns the first revision without a cause, if `a` is deleted at revision 3 and `b` at 5. A client has seen both
    /// deletions at time 10. Each request is a delete with its time.
    fn uncaused(lease: i64, requests: &[(Keys, u64)]) -> Option<i64> {
        let change = |revision, key: &str, value: Option<&str>| Change {
            revision,
            key: key.to_owned(),
            value: value.map(str::to_owned),
            lease: value.map_or(0, |_| lease),
        };
        let changes = [
            change(2, "a", Some("1")),
            change(3, "a", None),
            change(4, "b", Some("2")),
            change(5, "b", None),
        ];
        let op = |call, ret, action, outcome| Operation {
            number: 0,
            client: 0,
            member: 0,
            boot: 0,
            call,
            ret,
            action,
            outcome,
        };
        let mut ops = Vec::new();
        for (key, revision) in [("a", 2), ("b", 4)] {
            let put = Action::Put { key: key.to_owned(), value: String::new(), lease, prev_kv: false };
            ops.push(op(0, 20, put, Outcome::Ok { revision, body: Body::Put { prev: None } }));
        }
        ops.push(op(9, 10, Action::Revoke { id: 9 }, Outcome::Ok { revision: 5, body: Body::Other }));
        for (keys, call) in requests {
            let delete = Action::Delete { keys: keys.clone(), prev_kv: false };
            ops.push(op(*call, NEVER, delete, Outcome::Unknown { why: String::new() }));
        }
        let mut effects = vec![Some(2), Some(4)];
        effects.resize(ops.len(), None);
        find_uncaused(&ops, &effects, &Replay::new(&changes).unwrap()).map(|change| change.revision)
    }

    #[test]
    fn each_deletion_needs_a_lease_or_its_own_earlier_request() {
        let all = Keys::From("a".to_owned());
        let only_a = Keys::One("a".to_owned());
        assert_eq!(uncaused(7, &[]), None);
        assert_eq!(uncaused(0, &[]), Some(3));
        assert_eq!(uncaused(0, &[(all.clone(), 0)]), Some(5));
        assert_eq!(uncaused(0, &[(all.clone(), 0), (only_a.clone(), 10)]), None);
        assert_eq!(uncaused(0, &[(all, 0), (only_a, 11)]), Some(5));
    }
}
