//! Passes committed lease commands and lease replies to the lease checker of `cairn-checkers`.

use cairn_checkers::Violation;
use cairn_checkers::lease::Leases;
use cairn_core::api::{Request, ResponseBody};
use cairn_core::command::Op as CommandOp;

use crate::history::{Op, Reply};

/// Checks that a committed command does not end a lease early. An expiry (`is_internal`) is identified by its
/// `position` in the log, as index and term.
pub(super) fn check_committed(
    leases: &mut Leases,
    now: u64,
    position: (u64, u64),
    op: &CommandOp,
    is_internal: bool,
) -> Result<(), Violation> {
    match op {
        CommandOp::LeaseGrant { id, .. } => leases.granted(now, *id),
        CommandOp::LeaseRevoke { id } => leases.revoked(now, *id, is_internal.then_some(position))?,
        _ => {}
    }
    Ok(())
}

/// Checks that a renewal succeeds for a live lease and fails for a revoked lease.
pub(super) fn check_reply(leases: &mut Leases, now: u64, op: &Op, reply: &Reply) -> Result<(), Violation> {
    let Ok(response) = reply else { return Ok(()) };
    match (&op.request, &response.body) {
        (Request::LeaseGrant { .. }, ResponseBody::LeaseGrant { id, ttl }) => {
            leases.acknowledged(op.invoked, *id, ttl.unsigned_abs())
        }
        (Request::LeaseKeepAlive { id }, ResponseBody::LeaseKeepAlive { ttl, .. }) if *ttl > 0 => {
            leases.acknowledged(op.invoked, *id, ttl.unsigned_abs())
        }
        (Request::LeaseKeepAlive { id }, ResponseBody::LeaseKeepAlive { .. }) => {
            leases.not_renewed(now, op.invoked, *id)
        }
        (Request::LeaseTimeToLive { id, .. }, ResponseBody::LeaseTimeToLive { ttl: -1, .. }) => {
            leases.not_found(op.invoked, *id)
        }
        _ => Ok(()),
    }
}
