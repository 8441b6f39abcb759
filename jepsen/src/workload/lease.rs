//! Leases with a key, which are renewed for a while and then revoked or left to expire.

use cairn_checkers::{Action, Body};

use super::session::{Session, body};
use super::watch::WATCHED;
use crate::wire::{get, put};

pub(super) const RENEWALS: &str = "renewals";
pub(super) const EXPIRIES: &str = "observed expiries";

/// Follows one lease from its grant to its end.
pub(super) async fn step(session: &mut Session) {
    let Some((id, ttl)) = session.grant().await else { return };
    let (key, value) = (format!("{WATCHED}/lease/{id:x}"), session.value());
    if session.perform(put(&key, value, id)).await.revision().is_none() {
        return;
    }
    for _ in 0..=session.rng.below(8) {
        match body(&session.perform(Action::KeepAlive { id }).await) {
            _ if session.is_stopped() => return,
            Some(Body::Lease { ttl: 1.., .. }) => session.count(RENEWALS, 1),
            Some(_) => return session.count(EXPIRIES, 1),
            None => continue,
        }
        // Some renewals come just before the expiry.
        tokio::time::sleep(ttl.mul_f64(session.rng.below(90) as f64 / 100.0)).await;
    }
    if session.rng.chance(1, 2) {
        session.perform(Action::Revoke { id }).await;
    } else {
        while !matches!(body(&session.perform(get(&key)).await), Some(Body::Range { count: 0, .. })) {
            if session.is_stopped() {
                return;
            }
        }
        session.count(EXPIRIES, 1);
    }
    // No member may renew a lease that has ended.
    session.perform(Action::KeepAlive { id }).await;
}
