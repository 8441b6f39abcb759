//! Records what happens to the store: the copies' requests from their connections, the writes from a watch on each
//! member, and the expiries by asking for each lease.
//!
//! A write appears some milliseconds late, when the watch reports it. The expiry of a lease without keys may appear a
//! second late.
//!
//! **Invariant:** an expiry is recorded only if the cluster no longer has the lease, and no copy has asked to revoke it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use cairn_machine::{Traffic, Transfer, world};
use cairn_sim::time::{MS, SECOND};
use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::future::select;
use serde_json::Value;

use super::journal::Journal;
use super::operator::{Operator, Term, bytes, number};
use crate::fault::Host;
use crate::record::Subject;
use crate::step::Side;
use crate::tally::Incident;
use crate::wire::{Connection, Exchange, Fact, quoted};
use crate::{lab, seconds};

const RECONNECT_PAUSE: u64 = 100 * MS;
/// The lab asks for a lease at least this often. The limit also keeps the arithmetic from overflowing.
const QUESTION_INTERVAL_MAX: u64 = 3600 * SECOND;

#[derive(Clone)]
pub(super) struct Observer {
    journal: Journal,
    operator: Operator,
    state: Rc<RefCell<State>>,
}

struct State {
    /// The first revision that no member's watch has delivered.
    next_revision: i64,
    /// Ended leases stay, because a slow watch may still name them.
    leases: BTreeMap<i64, Lease>,
}

#[derive(Default)]
struct Lease {
    owner: Option<Host>,
    ttl: Option<u64>,
    /// When the store deleted a key of the lease, which may be the sign of its expiry.
    lost_key_at: Option<u64>,
    /// Wakes the task that follows the lease. `None` after a request to revoke the lease, or after its expiry.
    waker: Option<UnboundedSender<()>>,
}

impl Observer {
    pub(super) fn new(journal: Journal, operator: Operator, next_revision: i64) -> Self {
        let state = State { next_revision, leases: BTreeMap::new() };
        Self { journal, operator, state: Rc::new(RefCell::new(state)) }
    }

    /// Follows the connections of a copy to the members.
    pub(super) async fn follow_copy(
        self,
        copy: Host,
        members: Vec<Host>,
        mut tap: UnboundedReceiver<Traffic>,
    ) {
        let mut connections = BTreeMap::new();
        while let Some(Traffic { connection: id, remote, transfer }) = tap.next().await {
            let Some(member) = members.iter().find(|member| lab::client_address(**member) == remote) else {
                continue;
            };
            let (side, bytes) = match transfer {
                Transfer::Sent(bytes) | Transfer::Received(bytes) if bytes.is_empty() => continue,
                Transfer::Sent(bytes) => (Side::Before, bytes),
                Transfer::Received(bytes) => (Side::After, bytes),
                Transfer::Closed => {
                    connections.remove(&id);
                    continue;
                }
            };
            for exchange in
                connections.entry(id).or_insert_with(|| Connection::new(&bytes)).feed(side, &bytes)
            {
                self.handle_exchange(copy, *member, exchange);
            }
        }
    }

    fn handle_exchange(&self, copy: Host, member: Host, Exchange { side, method, text, fact }: Exchange) {
        let (incident, text) = match side {
            Side::Before => (Incident::Request, format!("to {member}: {text}")),
            Side::After => (Incident::Response, format!("from {member}: {text}")),
        };
        self.journal.count(incident);
        self.journal.note(Subject::Message(copy), self.journal.now(), text);
        if let Some(method) = method {
            self.journal.add_step(copy, method, side);
        }
        match fact {
            Some(Fact::Granted { lease, seconds }) => {
                self.add_lease(lease, Some(copy), Some(duration(seconds)))
            }
            Some(Fact::Revoking { lease }) => self.with_lease(lease, |lease| lease.waker = None),
            Some(Fact::ComparisonFailed) => self.journal.count(Incident::FailedComparison),
            Some(Fact::WatchCompacted) => self.journal.count(Incident::CompactedWatch),
            None => {}
        }
    }

    /// Watches all keys. Any member may be down or cut off, so each member has a watch, and the first report counts.
    pub(super) async fn follow_member(self, member: Host) {
        loop {
            let revision = self.state.borrow().next_revision;
            if let Ok(mut response) = self.operator.watch(member, revision).await {
                while let Ok(line) = response.line().await {
                    let object: Value = serde_json::from_str(&line).unwrap_or_default();
                    if !self.handle_watch_response(&object["result"]) {
                        break;
                    }
                }
            }
            world::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Returns whether the watch continues.
    fn handle_watch_response(&self, response: &Value) -> bool {
        let known = self.state.borrow().next_revision;
        let mut next = known.max(number(&response["compact_revision"]));
        if next > known {
            let text = format!("revisions {known} to {} were compacted before the lab saw them", next - 1);
            self.journal.note(Subject::Write, self.journal.now(), text);
        }
        for event in response["events"].as_array().into_iter().flatten() {
            let revision = number(&event["kv"]["mod_revision"]);
            if revision >= known {
                next = revision + 1;
                self.handle_write(revision, event);
            }
        }
        self.state.borrow_mut().next_revision = next;
        response.is_object() && response["canceled"] != true
    }

    fn handle_write(&self, revision: i64, event: &Value) {
        let now = self.journal.now();
        let key = quoted(&bytes(&event["kv"]["key"]));
        let is_deletion = event["type"] == "DELETE";
        let id = number(&event[if is_deletion { "prev_kv" } else { "kv" }]["lease"]);
        let mut text = if is_deletion {
            format!("revision {revision}: {key} is deleted")
        } else {
            format!("revision {revision}: {key} = {}", quoted(&bytes(&event["kv"]["value"])))
        };
        if id != 0 && is_deletion {
            self.with_lease(id, |lease| {
                lease.lost_key_at = Some(now);
                let _ = lease.waker.as_ref().map(|waker| waker.unbounded_send(()));
            });
        } else if id != 0 {
            text.push_str(&format!(", with lease {id:x}"));
            // The lock service grants a lease of its own to a client that names none.
            if !self.state.borrow().leases.contains_key(&id) {
                self.add_lease(id, None, None);
            }
        }
        self.journal.count(Incident::Write);
        self.journal.note(Subject::Write, now, text);
    }

    fn with_lease<T>(&self, id: i64, access: impl FnOnce(&mut Lease) -> T) -> T {
        access(self.state.borrow_mut().leases.entry(id).or_default())
    }

    fn add_lease(&self, id: i64, owner: Option<Host>, ttl: Option<u64>) {
        let (waker, signs) = mpsc::unbounded();
        self.with_lease(id, |lease| *lease = Lease { owner, ttl, lost_key_at: None, waker: Some(waker) });
        self.journal.with(|state| state.record.tally.ttls.extend(ttl));
        madsim::task::spawn_local(self.clone().follow_lease(id, ttl.unwrap_or(0), signs));
    }

    /// Asks for a lease whenever it may have expired. The channel closes when the lease needs this task no longer.
    async fn follow_lease(self, id: i64, mut pause: u64, mut signs: UnboundedReceiver<()>) {
        let is_followed = |signs: &mut UnboundedReceiver<()>| loop {
            match futures::FutureExt::now_or_never(signs.next()) {
                Some(Some(())) => {}
                Some(None) => return false,
                None => return true,
            }
        };
        loop {
            select(signs.next(), pin!(world::sleep(pause.min(QUESTION_INTERVAL_MAX)))).await;
            if !is_followed(&mut signs) {
                return;
            }
            let asked_at = self.journal.now();
            let term = self.operator.lease_term(id).await;
            if !is_followed(&mut signs) {
                return;
            }
            pause = SECOND;
            match term {
                None => {}
                Some(Term::Over) => return self.add_expiry(id),
                Some(Term::Running { granted, left }) => {
                    self.journal.with(|state| state.record.tally.ttls.insert(duration(granted)));
                    pause = self.with_lease(id, |lease| {
                        lease.ttl = Some(duration(granted));
                        lease.lost_key_at.take_if(|at| *at <= asked_at);
                        if lease.lost_key_at.is_some() { 0 } else { SECOND + duration(left) }
                    });
                }
            }
        }
    }

    fn add_expiry(&self, id: i64) {
        // Without a TTL, the lab has never seen the lease alive, and does not know how it has ended.
        let Lease { owner, ttl: Some(ttl), lost_key_at, .. } = self.with_lease(id, std::mem::take) else {
            return;
        };
        let owner = owner.map(|copy| format!(" of {copy}")).unwrap_or_default();
        let text = format!("lease {id:x}{owner} expires; its TTL is {} s", seconds::short(ttl));
        // The cause precedes the deletion in the timeline.
        let at = lost_key_at.map_or_else(|| self.journal.now(), |at| at.saturating_sub(1));
        self.journal.note(Subject::Expiry, at, text);
        self.journal.count(Incident::Expiry);
        self.journal.with(|state| state.record.tally.expired_ttls.insert(ttl));
    }
}

fn duration(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(SECOND).min(u64::MAX / 2)
}
