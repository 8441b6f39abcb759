//! Puts, deletes, and linearizable, serializable and historical reads. Transactions draw their operations here too.

use bytes::Bytes;
use cairn_core::api::{DeleteRangeRequest, PutRequest, RangeRequest, SortOrder, SortTarget};

use super::Generator;
use crate::random::pick;

/// No client grants this lease, so it must make a put and its whole transaction fail.
const MISSING_LEASE: i64 = 7_000_000;

/// Returns a put. A few puts are invalid, because they set the field that they ignore.
pub fn put(generator: &mut Generator<'_>) -> PutRequest {
    let mut put = PutRequest {
        key: generator.key(),
        value: generator.value(),
        lease: lease(generator),
        prev_kv: generator.rng.chance(1, 4),
        ignore_value: generator.rng.chance(1, 16),
        ignore_lease: generator.rng.chance(1, 16),
        ..PutRequest::default()
    };
    let is_valid = !generator.rng.chance(1, 16);
    if put.ignore_value && is_valid {
        put.value = Bytes::new();
    }
    if put.ignore_lease && is_valid {
        put.lease = 0;
    }
    put
}

/// Returns a lease ID, usually 0.
pub(super) fn lease(generator: &mut Generator<'_>) -> i64 {
    match generator.rng.below(40) {
        0 => MISSING_LEASE,
        1..8 if !generator.leases.is_empty() => pick(generator.rng, generator.leases),
        _ => 0,
    }
}

/// Returns a delete.
pub fn delete(generator: &mut Generator<'_>) -> DeleteRangeRequest {
    let (key, range_end) = generator.range();
    DeleteRangeRequest { key, range_end, prev_kv: generator.rng.chance(1, 2) }
}

/// Returns a read of the current revision.
pub fn range(generator: &mut Generator<'_>, serializable: bool) -> RangeRequest {
    let (key, range_end) = generator.range();
    let limit = if generator.rng.chance(1, 4) { 1 + generator.rng.below(5) as i64 } else { 0 };
    let mut range = RangeRequest {
        key,
        range_end,
        limit,
        serializable,
        count_only: generator.rng.chance(1, 8),
        keys_only: generator.rng.chance(1, 8),
        ..RangeRequest::default()
    };
    if generator.rng.chance(1, 4) {
        range.sort_order = pick(generator.rng, &[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
        range.sort_target = pick(
            generator.rng,
            &[SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value],
        );
    }
    if generator.rng.chance(1, 5) {
        for bound in [
            &mut range.min_mod_revision,
            &mut range.max_mod_revision,
            &mut range.min_create_revision,
            &mut range.max_create_revision,
        ] {
            *bound = if generator.rng.chance(1, 3) { generator.recent_revision() } else { 0 };
        }
    }
    range
}

/// Returns a read of a past revision, which may be compacted, or sometimes of a future revision.
pub fn history(generator: &mut Generator<'_>, serializable: bool) -> RangeRequest {
    let back = generator.rng.below(40) as i64;
    let revision = (generator.revision + 3 - back).max(1);
    RangeRequest { revision, ..range(generator, serializable) }
}
