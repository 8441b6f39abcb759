//! Puts, deletes, and linearizable, serializable and historical reads.

use cairn_core::api::{DeleteRangeRequest, PutRequest, RangeRequest, Request, SortOrder, SortTarget};

use super::Generator;
use crate::random::pick;

/// Returns a put, sometimes with a lease.
pub fn put(generator: &mut Generator<'_>) -> Request {
    let (key, value) = (generator.key(), generator.value());
    let prev_kv = generator.rng.chance(1, 4);
    let lease = if !generator.leases.is_empty() && generator.rng.chance(1, 4) {
        pick(generator.rng, generator.leases)
    } else {
        0
    };
    Request::Put(PutRequest { key, value, lease, prev_kv, ..PutRequest::default() })
}

/// Returns a delete.
pub fn delete(generator: &mut Generator<'_>) -> Request {
    let (key, range_end) = generator.range();
    let prev_kv = generator.rng.chance(1, 2);
    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
}

/// Returns a read of the current revision. Only a sorted read has filters.
pub fn range(generator: &mut Generator<'_>, serializable: bool) -> Request {
    let (key, range_end) = generator.range();
    let limit = if generator.rng.chance(1, 4) { 1 + generator.rng.below(5) as i64 } else { 0 };
    let count_only = generator.rng.chance(1, 8);
    let keys_only = generator.rng.chance(1, 8);
    let mut range = RangeRequest {
        key,
        range_end,
        limit,
        serializable,
        count_only,
        keys_only,
        ..RangeRequest::default()
    };
    let Generator { rng, revision, .. } = generator;
    if rng.chance(1, 8) {
        range.sort_order = pick(rng, &[SortOrder::Ascend, SortOrder::Descend]);
        range.sort_target = pick(
            rng,
            &[SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value],
        );
        // Some of the limited reads leave the ascending order implicit.
        if range.sort_order == SortOrder::Ascend && range.sort_target != SortTarget::Key && limit % 2 == 1 {
            range.sort_order = SortOrder::None;
        }
        for bound in [
            &mut range.min_mod_revision,
            &mut range.max_mod_revision,
            &mut range.min_create_revision,
            &mut range.max_create_revision,
        ] {
            *bound = if rng.chance(1, 4) { (*revision - rng.below(20) as i64).max(1) } else { 0 };
        }
    }
    Request::Range(range)
}

/// Returns a read of a past revision, which may be compacted, or sometimes of a future revision.
pub fn history(generator: &mut Generator<'_>) -> Request {
    let (key, range_end) = generator.range();
    let back = generator.rng.below(40) as i64;
    let revision = (generator.revision + 3 - back).max(1);
    let serializable = generator.rng.chance(1, 3);
    Request::Range(RangeRequest { key, range_end, revision, serializable, ..RangeRequest::default() })
}
