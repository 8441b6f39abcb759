//! Transactions that read lists, and then append unique numbers to them if they have not changed.

use cairn_checkers::append::{Known, Step, Txn};
use cairn_checkers::history::Target;
use cairn_checkers::{Action, Body, Operation, Outcome};

use super::session::{Session, body, committed};
use crate::wire::{equals, get, put};

pub(super) const APPENDS: &str = "committed appends";
const LISTS: u64 = 3;

/// A list as it was read.
struct List {
    key: u64,
    numbers: Vec<u64>,
    revision: i64,
}

/// Reads one or two lists and tries to extend them.
pub(super) async fn step(session: &mut Session) {
    let (first, index) = (session.epoch() * LISTS, session.rng.below(LISTS));
    let keys: Vec<u64> = (0..=session.rng.below(2)).map(|offset| first + (index + offset) % LISTS).collect();
    let gets: Vec<Action> = keys.iter().map(|key| get(&name(*key))).collect();
    let read = session
        .perform(Action::Txn { compare: Vec::new(), success: gets.clone(), failure: Vec::new() })
        .await;
    let before = lists(&keys, &read);
    if before.is_empty() {
        return;
    }
    record(session, &read, reads(&before));

    let (mut compare, mut success, mut appends) = (Vec::new(), Vec::new(), Vec::new());
    for list in &before {
        let value = session.unique();
        let numbers: Vec<String> = list.numbers.iter().chain([&value]).map(u64::to_string).collect();
        compare.push(equals(&name(list.key), Target::Mod(list.revision)));
        success.push(put(&name(list.key), numbers.join(","), 0));
        appends.push(Step::Append { key: list.key, value });
    }
    let write = session.perform(Action::Txn { compare, success, failure: gets }).await;
    let steps = if committed(&write).is_some() {
        session.count(APPENDS, 1);
        // The comparisons show that the transaction saw the same lists.
        [reads(&before), appends].concat()
    } else if body(&write).is_some() {
        reads(&lists(&keys, &write))
    } else {
        appends
    };
    record(session, &write, steps);
}

fn name(key: u64) -> String {
    format!("jepsen/list/{key}")
}

/// Returns the lists in the response to a transaction that read `keys`.
fn lists(keys: &[u64], op: &Operation) -> Vec<List> {
    let Some(Body::Txn { bodies, .. }) = body(op) else { return Vec::new() };
    let list = |(key, body): (&u64, &Body)| {
        let Body::Range { kvs, .. } = body else { return None };
        let numbers = kvs.iter().flat_map(|kv| kv.value.split(',')).filter_map(|number| number.parse().ok());
        Some(List {
            key: *key,
            numbers: numbers.collect(),
            revision: kvs.first().map_or(0, |kv| kv.mod_revision),
        })
    };
    keys.iter().zip(bodies).filter_map(list).collect()
}

fn reads(lists: &[List]) -> Vec<Step> {
    lists.iter().map(|list| Step::Read { key: list.key, list: list.numbers.clone() }).collect()
}

fn record(session: &Session, op: &Operation, steps: Vec<Step>) {
    let known = match op.outcome {
        Outcome::Ok { .. } => Known::Committed,
        Outcome::Refused { .. } => Known::Refused,
        Outcome::Unknown { .. } => Known::Unknown,
    };
    let txn = Txn { number: op.number, call: op.call, ret: op.ret, known, steps };
    session.shared.report.history(|history| history.appends.push(txn));
}
