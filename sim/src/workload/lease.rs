//! Lease requests. A lease is granted, and then renewed, revoked or left to expire.

use cairn_core::api::Request;

use super::Generator;
use crate::random::pick;

/// The largest requested TTL, in seconds.
pub const TTL_MAX: i64 = 8;

/// Returns a random lease request.
pub fn request(generator: &mut Generator<'_>) -> Request {
    if generator.leases.is_empty() || generator.rng.chance(1, 5) {
        let id = if generator.rng.chance(1, 2) { 0 } else { 1 + generator.rng.below(1_000_000) as i64 };
        return Request::LeaseGrant { id, ttl: 1 + generator.rng.below(TTL_MAX as u64) as i64 };
    }
    let id = pick(generator.rng, generator.leases);
    match generator.rng.below(12) {
        0 => Request::LeaseRevoke { id },
        1 | 2 => Request::LeaseTimeToLive { id, keys: generator.rng.chance(1, 2) },
        _ => Request::LeaseKeepAlive { id },
    }
}
