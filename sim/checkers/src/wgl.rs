//! The exhaustive search for a linearization (Wing and Gong 1993), with Lowe's memoization (*Testing for
//! Linearizability*, 2017) of the set of linearized operations and the resulting state.
//!
//! The search assumes only a sequential specification. It is much slower than the check by revision order,
//! and serves to verify that check. An operation without a return may take effect at any time after its call,
//! or never.
//!
//! **Invariant:** the search is bounded by a number of steps, so a history has the same result on every
//! machine. An exhausted budget gives `Unknown`.

use std::collections::BTreeSet;

use crate::history::NEVER;

/// The sequential specification of an object.
pub trait Spec {
    /// The object's state.
    type State: Clone + Ord;
    /// An operation together with its response.
    type Op;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Returns the possible states after an operation, or no state if its response is wrong.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Vec<Self::State>;
}

/// An operation with its call and return times. `ret` is [`NEVER`] if it did not return.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Call<O> {
    pub call: u64,
    pub ret: u64,
    pub op: O,
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The indexes of the operations, in an order that explains all responses.
    Linearizable(Vec<usize>),
    /// No order exists. Contains the longest valid prefix, and the operations that could not follow it.
    Illegal(Vec<usize>, Vec<usize>),
    /// The budget is exhausted.
    Unknown,
}

/// The calls and returns in time order, as a doubly linked list. A linearized operation is lifted out of the
/// list.
struct Entries {
    /// Each entry's operation, and whether the entry is its return.
    of: Vec<(usize, bool)>,
    next: Vec<usize>,
    prev: Vec<usize>,
    /// The entry of each operation's return, if it has one.
    ret: Vec<Option<usize>>,
    call: Vec<usize>,
}

/// The list's head.
const HEAD: usize = 0;

impl Entries {
    fn new<O>(calls: &[Call<O>]) -> Self {
        // At equal times calls sort first, so that touching operations count as concurrent.
        let mut events: Vec<(u64, bool, usize)> = Vec::new();
        for (at, call) in calls.iter().enumerate() {
            events.push((call.call, false, at));
            if call.ret != NEVER {
                events.push((call.ret, true, at));
            }
        }
        events.sort_unstable();
        let count = events.len() + 1;
        let mut entries = Self {
            of: vec![(usize::MAX, true); 1],
            next: (1..=count).map(|next| next % count).collect(),
            prev: (0..count).map(|at| (at + count - 1) % count).collect(),
            ret: vec![None; calls.len()],
            call: vec![0; calls.len()],
        };
        for (_, is_return, op) in events {
            let at = entries.of.len();
            if is_return {
                entries.ret[op] = Some(at);
            } else {
                entries.call[op] = at;
            }
            entries.of.push((op, is_return));
        }
        entries
    }

    fn unlink(&mut self, at: usize) {
        let (prev, next) = (self.prev[at], self.next[at]);
        self.next[prev] = next;
        self.prev[next] = prev;
    }

    fn relink(&mut self, at: usize) {
        let (prev, next) = (self.prev[at], self.next[at]);
        self.next[prev] = at;
        self.prev[next] = at;
    }

    fn lift(&mut self, op: usize) {
        self.unlink(self.call[op]);
        if let Some(at) = self.ret[op] {
            self.unlink(at);
        }
    }

    fn unlift(&mut self, op: usize) {
        if let Some(at) = self.ret[op] {
            self.relink(at);
        }
        self.relink(self.call[op]);
    }
}

/// Searches for a linearization in at most `budget` steps.
pub fn search<S: Spec>(spec: &S, calls: &[Call<S::Op>], budget: u64) -> Verdict {
    let mut entries = Entries::new(calls);
    let mut required = calls.iter().filter(|call| call.ret != NEVER).count();
    let mut taken = vec![0_u64; calls.len().div_ceil(64)];
    let mut seen: BTreeSet<(Vec<u64>, S::State)> = BTreeSet::new();
    // The linearized operations, each with the previous state and the untried successor states.
    let mut path: Vec<(usize, S::State, Vec<S::State>)> = Vec::new();
    let mut state = spec.initial();
    let mut at = entries.next[HEAD];
    let mut longest: (Vec<usize>, Vec<usize>) = (Vec::new(), Vec::new());
    let mut blocked = Vec::new();
    let mut steps = 0;
    while required > 0 {
        steps += 1;
        if steps > budget {
            return Verdict::Unknown;
        }
        let (op, is_return) = entries.of[at];
        if !is_return {
            let mut successors = spec.step(&state, &calls[op].op);
            taken[op / 64] |= 1 << (op % 64);
            successors.retain(|next| seen.insert((taken.clone(), next.clone())));
            if let Some(next) = successors.pop() {
                path.push((op, std::mem::replace(&mut state, next), successors));
                required -= usize::from(calls[op].ret != NEVER);
                entries.lift(op);
                at = entries.next[HEAD];
                blocked.clear();
                continue;
            }
            taken[op / 64] &= !(1 << (op % 64));
            blocked.push(op);
            at = entries.next[at];
            if at != HEAD {
                continue;
            }
        }
        // The search has reached the return of an operation that is not linearized, or the end of the list,
        // so it backtracks.
        if path.len() >= longest.0.len() {
            longest = (path.iter().map(|(op, ..)| *op).collect(), blocked.clone());
        }
        blocked.clear();
        loop {
            let Some((op, before, mut successors)) = path.pop() else {
                return Verdict::Illegal(longest.0, longest.1);
            };
            if let Some(next) = successors.pop() {
                path.push((op, before, successors));
                state = next;
                at = entries.next[HEAD];
                break;
            }
            entries.unlift(op);
            taken[op / 64] &= !(1 << (op % 64));
            required += usize::from(calls[op].ret != NEVER);
            state = before;
            at = entries.next[entries.call[op]];
            if at != HEAD {
                break;
            }
        }
    }
    Verdict::Linearizable(path.into_iter().map(|(op, ..)| op).collect())
}

#[cfg(test)]
#[path = "wgl_tests.rs"]
mod tests;
