//! Abandons leases, and checks when their keys disappear.

use cairn_core::api::{PutRequest, Request, ResponseBody};
use cairn_machine::world::now;
use cairn_sim::judge::GRACE;
use cairn_sim::time::SECOND;

use super::{Era, Run};
use crate::judge::Excuse;

const PREFIX: &str = "lease/";

impl Run {
    pub(super) async fn abandon_lease(&self, era: &Era) -> Result<(), String> {
        let (host, start, ttl) = (self.any_member(), now(), GRACE - self.dice.below(5) * SECOND);
        let granted = self.ask(host, Request::LeaseGrant { id: 0, ttl: (ttl / SECOND) as i64 }).await?;
        let ResponseBody::LeaseGrant { id, .. } = granted.body else {
            unreachable!("the request is a grant")
        };
        let put = PutRequest { key: format!("{PREFIX}{id}").into(), lease: id, ..PutRequest::default() };
        self.ask(host, Request::Put(put)).await?;
        // A later response could follow the event of the expiry.
        if now() < start + ttl {
            era.leases.borrow_mut().add(id, start, ttl);
        }
        Ok(())
    }

    pub(super) fn check_deletion(&self, era: &Era, key: &str) {
        let Some(id) = key.strip_prefix(PREFIX).and_then(|id| id.parse().ok()) else { return };
        let mut leases = era.leases.borrow_mut();
        self.journal.excuses(leases.has_lost_grace(id, now()), Excuse::ForgottenGrace);
        if let Err(error) = leases.check_end(id, now()) {
            self.journal.fail("lease", error);
        }
    }

    /// Checks that each lease of a restored cluster, which started at `start`, has had its full TTL since then.
    pub(super) async fn check_full_ttls(&self, host: usize, start: u64) -> Result<(), String> {
        let ResponseBody::LeaseLeases { leases } = self.ask(host, Request::LeaseLeases).await?.body else {
            unreachable!("the request lists the leases")
        };
        for id in leases {
            let found = self.ask(host, Request::LeaseTimeToLive { id, keys: false }).await?.body;
            let age = (now() - start).div_ceil(SECOND).cast_signed();
            if let ResponseBody::LeaseTimeToLive { ttl, granted_ttl, .. } = found
                && ttl >= 0
                && ttl + age < granted_ttl
            {
                self.journal.fail("lease", format_args!("{age} s after a restore, m{host} has {found:?}"));
            }
        }
        Ok(())
    }

    /// Demands the end of the leases that exist at present.
    pub(super) async fn demand_expiry(&self) {
        let era = self.era();
        let ids = Vec::from_iter(era.leases.borrow().ids());
        let survivor = || era.leases.borrow().ids().find(|id| ids.contains(id));
        self.demand("expiry", 3 * GRACE, async || {
            survivor().map_or(Ok(()), |id| Err(format!("lease {id:x} exists")))
        })
        .await;
    }
}
