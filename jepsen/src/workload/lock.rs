//! etcd's client-side lock. Each client creates a key with a lease, and the oldest key holds the lock. The key's
//! create revision is the fencing token that each protected write must present.

use cairn_checkers::history::Target;
use cairn_checkers::lock::{LockEvent, Step};
use cairn_checkers::{Action, Body, Operation};

use super::session::{Session, body, committed};
use crate::wire::{below, equals, get, put, range};

pub(super) const ACCEPTED: &str = "protected writes";
pub(super) const FENCED: &str = "fenced writes";

/// Competes for the lock, writes twice and releases the lock. After an error, the lease expires instead.
pub(super) async fn step(session: &mut Session) {
    let Some((lease, ttl)) = session.grant().await else { return };
    let lock = format!("jepsen/lock/{}", session.epoch());
    let key = format!("{lock}/{lease:x}");
    let if_created = |revision, action| Action::Txn {
        compare: vec![equals(&key, Target::Create(revision))],
        success: vec![action],
        failure: vec![get(&key)],
    };
    let create = if_created(0, put(&key, session.value(), lease));
    let create = session.perform(create).await;
    let Some(token) = committed(&create) else { return };
    let record = |session: &Session, op: &Operation, order, step| {
        let event = LockEvent { at: op.ret, client: op.client, token, step };
        session.shared.state().locks.entry(lock.clone()).or_default().push((order, event));
    };
    loop {
        let read = session.perform(range(below(&lock), false)).await;
        let Some(Body::Range { kvs, .. }) = body(&read) else { return };
        if session.is_stopped() || kvs.iter().all(|kv| kv.create_revision != token) {
            return;
        }
        if kvs.iter().all(|kv| kv.create_revision >= token) {
            record(session, &read, 0, Step::Granted { call: create.call });
            break;
        }
    }
    for _ in 0..2 {
        // A holder that stalls for this long may lose the lock without knowing it.
        if session.rng.chance(1, 20) {
            tokio::time::sleep(ttl).await;
        }
        let write = if_created(token, put(&format!("{lock}-resource"), session.value(), 0));
        let write = session.perform(write).await;
        let Some(revision) = committed(&write) else {
            return session.count(FENCED, usize::from(body(&write).is_some()));
        };
        session.count(ACCEPTED, 1);
        record(session, &write, revision, Step::Accepted);
    }
    let release = session.perform(Action::Revoke { id: lease }).await;
    if body(&release).is_some() {
        record(session, &release, 0, Step::Released);
    }
}
