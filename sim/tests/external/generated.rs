//! Short random histories with much concurrency, few keys and many unknown outcomes.
//!
//! The checkers' own [`Replay`] executes the requests, so Porcupine also checks its rules. All times are small numbers,
//! so that many calls and returns coincide.

use cairn_checkers::history::{Arrangement, NEVER, Relation, SortField, Target};
use cairn_checkers::{Action, Body, Compare, History, Keys, Operation, Outcome, Replay};
use cairn_core::rng::Rng;
use cairn_sim::random::{choose, pick};

const KEYS: [&str; 3] = ["a", "b", "c"];
const LEASES: [i64; 2] = [1, 2];
/// The time between the effects of two requests.
const PACE: u64 = 2;
const NESTING_MAX: u32 = 2;

/// Returns a correct history.
pub(crate) fn history(rng: &mut Rng) -> History {
    let keys = &KEYS[..1 + rng.below(3) as usize];
    let latency_max = pick(rng, &[2, 4, 10]);
    let count = 8 + rng.below(24);
    let mut store = Store { rng, keys, replay: Replay::default(), revision: 1, values: 0 };
    let mut operations = Vec::new();
    for number in 1..=count {
        store.run_background();
        let action = store.draw_request();
        let outcome = store.serve(&action);
        let effect_at = latency_max + number * PACE;
        let call = effect_at - store.rng.below(latency_max);
        let ret = match outcome {
            // A request may take effect after its client has given up.
            Outcome::Unknown { .. } => pick(store.rng, &[call, NEVER]),
            _ => effect_at + store.rng.below(latency_max),
        };
        operations.push(Operation {
            number,
            client: number,
            member: number,
            boot: 0,
            call,
            ret,
            action,
            outcome,
        });
    }
    History { operations, changes: Some(store.replay.changes().to_vec()), ..History::default() }
}

/// Returns a linearizable read without options.
pub(crate) fn read(keys: Keys) -> Action {
    Action::Range {
        keys,
        revision: 0,
        limit: 0,
        serializable: false,
        count_only: false,
        keys_only: false,
        arrangement: Arrangement::default(),
    }
}

struct Store<'a> {
    rng: &'a mut Rng,
    keys: &'a [&'a str],
    replay: Replay,
    /// Other users' writes can take this revision beyond that of `replay`.
    revision: i64,
    /// The number of values so far.
    values: u64,
}

impl Store<'_> {
    fn run_background(&mut self) {
        match self.rng.below(12) {
            0 => self.revision += 1,
            1 => {
                let id = pick(self.rng, &LEASES);
                self.execute(&Action::Revoke { id });
            }
            _ => {}
        }
    }

    fn serve(&mut self, action: &Action) -> Outcome {
        let unknown = Outcome::Unknown { why: "timeout".to_owned() };
        let is_revoke = matches!(action, Action::Revoke { .. });
        let revision = match action.serializable() {
            true => (self.replay.revision() - self.rng.below(3) as i64).max(1),
            false => self.revision,
        };
        let body = self.replay.evaluate(action, revision).0;
        let is_invalid = body == Body::Other && !is_revoke;
        match self.rng.below(12) {
            0 => unknown,
            _ if is_invalid => Outcome::Refused { error: "invalid".to_owned() },
            1 | 2 => {
                self.execute(action);
                unknown
            }
            _ if action.serializable() => Outcome::Ok { revision, body },
            _ => {
                self.execute(action);
                Outcome::Ok { revision: self.revision, body }
            }
        }
    }

    fn execute(&mut self, action: &Action) {
        for change in self.replay.evaluate(action, self.revision).1 {
            self.revision = change.revision;
            self.replay.push(change).expect("the revision is the newest");
        }
    }

    fn draw_request(&mut self) -> Action {
        let key = pick(self.rng, self.keys);
        match choose(self.rng, &[5, 2, 5, 3, 3, 1, 1]) {
            0 => self.draw_put(key),
            1 => Action::Delete { keys: self.draw_keys(), prev_kv: self.rng.chance(1, 2) },
            2 => self.draw_read(),
            3 => self.draw_swap(key),
            4 => self.draw_transaction(self.keys.to_vec(), 0),
            5 => self.draw_serializable_transaction(key),
            _ => Action::Revoke { id: pick(self.rng, &LEASES) },
        }
    }

    fn draw_put(&mut self, key: &str) -> Action {
        self.values += 1;
        let key = key.to_owned();
        let value = format!("v{}", self.values);
        let lease = if self.rng.chance(1, 4) { pick(self.rng, &LEASES) } else { 0 };
        let prev_kv = self.rng.chance(1, 2);
        match self.rng.below(10) {
            0 => Action::Amend { key, value: None, lease: self.rng.chance(1, 2).then_some(lease), prev_kv },
            1 => Action::Amend { key, value: Some(value), lease: None, prev_kv },
            _ => Action::Put { key, value, lease, prev_kv },
        }
    }

    fn draw_keys(&mut self) -> Keys {
        let key = pick(self.rng, self.keys).to_owned();
        match self.rng.below(4) {
            0 => Keys::From(key),
            1 => Keys::Span(key, pick(self.rng, &KEYS).to_owned()),
            _ => Keys::One(key),
        }
    }

    fn draw_read(&mut self) -> Action {
        let keys = self.draw_keys();
        if self.rng.chance(1, 2) {
            return read(keys);
        }
        Action::Range {
            keys,
            revision: self.draw_bound(),
            limit: pick(self.rng, &[0, 0, 1, 2]),
            serializable: self.rng.chance(1, 2),
            count_only: self.rng.chance(1, 6),
            keys_only: self.rng.chance(1, 6),
            arrangement: if self.rng.chance(1, 2) { self.draw_arrangement() } else { Arrangement::default() },
        }
    }

    fn draw_arrangement(&mut self) -> Arrangement {
        use SortField::{Create, Key, Mod, Value, Version};
        Arrangement {
            field: pick(self.rng, &[Key, Version, Create, Mod, Value]),
            descending: self.rng.chance(1, 2),
            min_mod: self.draw_bound(),
            max_mod: self.draw_bound(),
            min_create: self.draw_bound(),
            max_create: self.draw_bound(),
        }
    }

    /// Returns 0 or a recent revision.
    fn draw_bound(&mut self) -> i64 {
        if self.rng.chance(1, 4) { self.draw_revision() } else { 0 }
    }

    fn draw_revision(&mut self) -> i64 {
        (self.revision - self.rng.below(4) as i64).max(1)
    }

    /// Returns a compare-and-swap that expects the current or a recent state of a key.
    fn draw_swap(&mut self, key: &str) -> Action {
        let compare = Compare { range: None, relation: Relation::Equal, ..self.draw_comparison(key) };
        let failure = if self.rng.chance(1, 2) { vec![read(Keys::One(key.to_owned()))] } else { Vec::new() };
        Action::Txn { compare: vec![compare], success: vec![self.draw_put(key)], failure }
    }

    /// Half of these transactions are nested in another one, which makes them linearizable.
    fn draw_serializable_transaction(&mut self, key: &str) -> Action {
        let mut read = self.draw_read();
        if let Action::Range { serializable, .. } = &mut read {
            *serializable = true;
        }
        let txn = Action::Txn {
            compare: vec![self.draw_comparison(key)],
            success: vec![read],
            failure: Vec::new(),
        };
        if self.rng.chance(1, 2) {
            return txn;
        }
        Action::Txn { compare: Vec::new(), success: vec![txn], failure: Vec::new() }
    }

    fn draw_comparison(&mut self, key: &str) -> Compare {
        let revision = self.draw_revision();
        let kv = self.replay.at(key, revision).cloned().unwrap_or_default();
        let target = match self.rng.below(5) {
            0 => Target::Version(kv.version),
            1 => Target::Create(kv.create_revision),
            2 => Target::Mod(kv.mod_revision),
            3 => Target::Lease(kv.lease),
            _ => Target::Value(kv.value),
        };
        let range = self.rng.chance(1, 5).then(|| Keys::From(key.to_owned()));
        let relation =
            pick(self.rng, &[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { key: key.to_owned(), range, relation, target }
    }

    /// `writable` has the keys that no enclosing transaction writes, because etcd refuses two writes of one key.
    fn draw_transaction(&mut self, writable: Vec<&str>, depth: u32) -> Action {
        let mut compare = Vec::new();
        for _ in 0..self.rng.below(3) {
            let key = pick(self.rng, self.keys);
            compare.push(self.draw_comparison(key));
        }
        let success = self.draw_branch(writable.clone(), depth);
        let failure = self.draw_branch(writable, depth);
        Action::Txn { compare, success, failure }
    }

    fn draw_branch(&mut self, mut writable: Vec<&str>, depth: u32) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..self.rng.below(4) {
            let kind = self.rng.below(6);
            if kind == 0 && depth < NESTING_MAX {
                actions.push(self.draw_transaction(std::mem::take(&mut writable), depth + 1));
            } else if kind < 3 || writable.is_empty() {
                actions.push(self.draw_read());
            } else {
                let key = writable.swap_remove(self.rng.below(writable.len() as u64) as usize);
                let delete =
                    Action::Delete { keys: Keys::One(key.to_owned()), prev_kv: self.rng.chance(1, 2) };
                actions.push(if kind == 3 { delete } else { self.draw_put(key) });
            }
        }
        actions
    }
}
