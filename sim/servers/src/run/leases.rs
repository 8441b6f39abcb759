//! Abandons leases, and checks when their keys disappear against `docs/leases.md`.

use std::collections::BTreeMap;

use cairn_core::api::{PutRequest, Request, ResponseBody};
use cairn_machine::world::now;
use cairn_sim::time::{MS, SECOND};

use super::{Era, Run};

/// The longest TTL, which is also the grace period after an outage.
pub(super) const TTL_MAX: u64 = 10 * SECOND;

/// The leases whose keys exist.
#[derive(Debug, Default)]
pub(super) struct Leases {
    by_key: BTreeMap<String, Lease>,
    /// Since when no member runs.
    down_since: Option<u64>,
    /// The number of faults and actions since then.
    disturbances: u64,
    /// Whether clients have stopped granting leases.
    pub(super) is_draining: bool,
}

#[derive(Debug)]
struct Lease {
    ttl: u64,
    expiry: u64,
    grace_end: u64,
    is_attached: bool,
}

impl Leases {
    pub(super) fn begin_outage(&mut self) {
        (self.down_since, self.disturbances) = (Some(now()), 0);
    }

    pub(super) fn end_outage(&mut self) {
        let Some(since) = self.down_since.take() else { return };
        for lease in self.by_key.values_mut() {
            // A lease in its last second gets no grace.
            lease.grace_end = if lease.expiry > since + 2 * SECOND { now() + lease.ttl } else { 0 };
        }
    }

    pub(super) fn disturb(&mut self) {
        self.disturbances += 1;
    }

    pub(super) fn check_expired(&self) -> Result<(), String> {
        self.by_key
            .iter()
            .find(|(_, lease)| lease.is_attached)
            .map_or(Ok(()), |(key, _)| Err(format!("{key} still exists")))
    }

    pub(super) fn check_deletion(&mut self, key: &str, has_grace: bool) -> Result<(), String> {
        let Some(lease) = self.by_key.remove(key) else { return Ok(()) };
        // The grace period is only in the members' memory, which several faults can erase.
        let earliest =
            lease.expiry.max(if has_grace && self.disturbances <= 1 { lease.grace_end } else { 0 });
        if now() < earliest {
            Err(format!("{key} expired {} ms early: {lease:?}", (earliest - now()) / MS))
        } else {
            Ok(())
        }
    }
}

impl Run {
    pub(super) async fn abandon_lease(&self, era: &Era) -> Result<(), String> {
        if era.leases.borrow().is_draining {
            return Ok(());
        }
        let (host, start, ttl) = (self.any_member(), now(), TTL_MAX - self.below(5) * SECOND);
        let granted = self.ask(host, Request::LeaseGrant { id: 0, ttl: (ttl / SECOND) as i64 }).await?;
        let ResponseBody::LeaseGrant { id, .. } = granted.body else {
            unreachable!("the request is a grant")
        };
        let key = format!("lease/{id:x}");
        era.leases
            .borrow_mut()
            .by_key
            .insert(key.clone(), Lease { ttl, expiry: start + ttl, grace_end: 0, is_attached: false });
        self.ask(
            host,
            Request::Put(PutRequest { key: key.clone().into(), lease: id, ..PutRequest::default() }),
        )
        .await?;
        era.leases.borrow_mut().by_key.entry(key).and_modify(|lease| lease.is_attached = true);
        Ok(())
    }
}
