//! Watch requests that start at the current, a past or a future revision, with or without filters and
//! `prev_kv`.

use cairn_core::api::{WatchCreateRequest, WatchFilter};

use super::Generator;
use crate::random::sometimes;

/// Returns a random watch request.
pub fn create(generator: &mut Generator<'_>) -> WatchCreateRequest {
    let (key, range_end) = generator.range();
    let start_revision = match generator.rng.below(4) {
        0 => 0,
        1 => generator.revision + generator.rng.below(20) as i64,
        _ if generator.options.limits.large_values || generator.rng.chance(1, 3) => generator.compact.max(1),
        _ => (generator.revision - generator.rng.below(60) as i64).max(1),
    };
    let filters = match generator.rng.below(8) {
        0 => vec![WatchFilter::NoPut],
        1 => vec![WatchFilter::NoDelete],
        2 if generator.rng.chance(1, 4) => vec![WatchFilter::NoDelete, WatchFilter::NoPut],
        _ => Vec::new(),
    };
    WatchCreateRequest {
        key,
        range_end,
        start_revision,
        progress_notify: generator.rng.chance(1, 2),
        filters,
        prev_kv: generator.rng.chance(1, 2),
        watch_id: sometimes(generator.rng, 1000) as i64,
        fragment: generator.rng.chance(1, 2),
    }
}
