//! Reads, writes, swaps and deletes of a few keys that all clients share.

use cairn_checkers::history::Target;
use cairn_checkers::{Action, Body, Keys};

use super::session::{Session, body, committed};
use super::watch::WATCHED;
use crate::wire::{below, equals, get, put, range};

pub(super) const WRITES: &str = "acknowledged writes";
const KEYS: u64 = 3;

/// Performs one operation, or a read and a swap.
pub(super) async fn step(session: &mut Session) {
    let (directory, index) = (format!("{WATCHED}/register/{}", session.epoch()), session.rng.below(KEYS));
    let key = format!("{directory}/{index}");
    let action = match session.rng.below(12) {
        0..=2 => get(&key),
        3 => range(below(&directory), false),
        4 => range(below(&directory), true),
        5 => Action::Delete { keys: Keys::One(key), prev_kv: true },
        6..=8 => Action::Put { key, value: session.value(), lease: 0, prev_kv: true },
        _ => {
            let read = session.perform(get(&key)).await;
            let Some(Body::Range { kvs, .. }) = body(&read) else { return };
            let compare = vec![equals(&key, Target::Mod(kvs.first().map_or(0, |kv| kv.mod_revision)))];
            // The second key makes a revision with two events, which a watcher must receive together.
            let second = format!("{directory}/{}", (index + 1) % KEYS);
            let success = vec![put(&key, session.value(), 0), put(&second, session.value(), 0)];
            Action::Txn { compare, success, failure: vec![get(&key)] }
        }
    };
    let op = session.perform(action).await;
    if matches!(body(&op), Some(Body::Put { .. })) || committed(&op).is_some() {
        session.count(WRITES, 1);
    }
}
