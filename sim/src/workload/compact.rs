//! Compactions, physical or logical, often at the current revision.

use cairn_core::api::Request;

use super::Generator;

/// Returns a random compaction.
pub fn request(generator: &mut Generator<'_>) -> Request {
    let back = if generator.rng.chance(1, 2) { 0 } else { generator.rng.below(30) as i64 };
    Request::Compact { revision: (generator.revision - back).max(1), physical: generator.rng.chance(1, 2) }
}
