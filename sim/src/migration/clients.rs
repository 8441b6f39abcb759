//! Clients that write and compete for one lock, and that each move to the open target at a random time.
//!
//! A client considers its session alive for one TTL after its last successful renewal, as etcd's client does.

use std::time::Duration;

use cairn_core::api::{PutRequest, V2Op};
use cairn_core::command::Op;
use cairn_core::rng::Rng;
use cairn_core::time::Time;
use cairn_core::types::LeaseId;
use cairn_core::v2;

use super::site::Site;

const LOCK: &str = "lock";

#[derive(Clone, Copy, Debug)]
struct Session {
    lease: LeaseId,
    ttl: Duration,
    alive_until: Time,
    has_lock: bool,
}

/// A client with at most one lease session.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The cluster that the client is connected to.
    pub(super) site: usize,
    session: Option<Session>,
}

impl Client {
    pub(super) fn holds_lock(&self, now: Time) -> bool {
        self.session.is_some_and(|session| session.has_lock && now < session.alive_until)
    }

    /// Sends one request. A refused write is not retried.
    pub(super) fn act(&mut self, site: &mut Site, now: Time, rng: &mut Rng) {
        let Some(mut session) = self.session.take().filter(|session| now < session.alive_until) else {
            let (lease, ttl) = (1 + rng.below(1 << 60) as i64, Duration::from_secs(2 + rng.below(8)));
            let granted = site.apply(Op::LeaseGrant { id: lease, ttl: ttl.as_secs() as i64 });
            self.session =
                granted.ok().map(|_| Session { lease, ttl, alive_until: now + ttl, has_lock: false });
            return;
        };
        let put =
            |key: String, lease| Op::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() });
        match rng.below(100) {
            // The client crashes and abandons its lease.
            0 => return,
            1 => return drop(site.apply(Op::LeaseRevoke { id: session.lease })),
            2..6 => {
                let path = v2::Path::new(b"/queue").expect("the path is short");
                let command = v2::Command::CreateInOrder { path, dir: false, value: "v".into(), ttl: None };
                drop(site.apply(Op::V2(V2Op { command, now: 0 })));
            }
            6..20 => drop(site.apply(put(format!("k{}", rng.below(8)), 0))),
            20..50 if !site.has_key(LOCK) => {
                session.has_lock |= site.apply(put(LOCK.to_owned(), session.lease)).is_ok()
            }
            _ if site.renew(session.lease) => session.alive_until = now + session.ttl,
            _ => return,
        }
        self.session = Some(session);
    }
}
