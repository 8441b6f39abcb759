//! The server's lock service. A client repeats a call that fails or takes long at another member, and abandons the
//! earlier call only while it holds the lock.
//!
//! The members write the lock's keys themselves, so those keys are outside the recorded history.

use std::time::Duration;

use cairn_checkers::history::Target;
use cairn_checkers::lock::{LockEvent, Step};
use cairn_checkers::{Action, Body, Outcome};
use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_client::proto::v3lockpb::LockResponse;
use cairn_harness::client::{member_id, prefix_range, revision, text};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::session::{Session, TICK};
use crate::wire::{self, equals, put};

pub(super) const ACCEPTED: &str = "writes under the lock";
pub(super) const REPEATED: &str = "repeated calls";

const NAME: &str = "jepsen-service/lock";
const RESOURCE: &str = "jepsen-service/resource";
const WITNESS: &str = "jepsen-service/witness";
const REPETITIONS_MAX: usize = 3;

/// Takes the lock, writes under it, and revokes the lease. With `repeats`, the members allow repeated calls.
pub(super) async fn step(session: &mut Session, repeats: bool) {
    let Some((lease, _)) = session.grant().await else { return };
    let call = session.shared.report.now();
    if let Some(held) = acquire(session, lease, if repeats { REPETITIONS_MAX } else { 0 }).await {
        hold(session, lease, call, &held).await;
    }
    session.perform(Action::Revoke { id: lease }).await;
}

/// Returns the first grant, and cancels the other calls.
async fn acquire(session: &mut Session, lease: i64, repetitions: usize) -> Option<LockResponse> {
    let mut calls = JoinSet::new();
    for attempt in 0..=repetitions {
        let client = session.any_endpoint().client;
        calls.spawn(async move { client.lock(NAME, lease).await.ok() });
        session.count(REPEATED, usize::from(attempt > 0));
        let wait = Duration::from_millis(1 << session.rng.below(10));
        if let Ok(Some(Ok(Some(held)))) = timeout(wait, calls.join_next()).await {
            return Some(held);
        }
    }
    loop {
        if let Ok(Some(held)) = calls.join_next().await? {
            return Some(held);
        }
    }
}

/// Checks that the key was the oldest at the revision of the grant, and that it lasts as long as its lease.
async fn hold(session: &mut Session, lease: i64, call: u64, held: &LockResponse) {
    let (client, key, granted) = (session.any_endpoint().client, text(&held.key), revision(&held.header));
    let member = member_id(&held.header);
    let describe = |what| format!("{key}, which member {member:x} locked at {granted}, {what}");
    let fail = |what| session.shared.state().violations.push(describe(what));
    let queue = RangeRequest { revision: granted, ..prefix_range(NAME) };
    let Some(queue) = client.range(queue).await.ok() else { return };
    if queue.kvs.iter().all(|kv| kv.key != held.key) {
        return session.shared.state().expired_grants.push((member, describe("had expired by then")));
    }
    let oldest = queue.kvs.iter().min_by_key(|kv| kv.create_revision);
    let Some(token) = oldest.filter(|kv| kv.key == held.key).map(|kv| kv.create_revision) else {
        return fail("was not the oldest key");
    };
    let record = |order, step| {
        let event = LockEvent { at: session.shared.report.now(), client: session.number, token, step };
        session.shared.state().locks.entry(NAME.to_owned()).or_default().push((order, event));
    };
    record(0, Step::Granted { call });
    sleep(TICK).await;
    // The second branch is refused if the lease has ended.
    let write = Action::Txn {
        compare: vec![equals(&key, Target::Create(token))],
        success: vec![put(RESOURCE, key.clone(), 0)],
        failure: vec![put(WITNESS, key.clone(), lease)],
    };
    match wire::send(&client, &write).await {
        Outcome::Ok { revision, body: Body::Txn { succeeded: true, .. } } => {
            session.count(ACCEPTED, 1);
            record(revision, Step::Accepted);
        }
        Outcome::Ok { .. } => fail("was deleted although its lease lives"),
        Outcome::Refused { .. } | Outcome::Unknown { .. } => {}
    }
}
