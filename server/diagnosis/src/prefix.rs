//! A limited or a held prefix, as a row of `cairnctl top limits`.

use cairn_core::api::Prefixes;
use serde::{Deserialize, Serialize};

/// The limits of a prefix, or a hold. A prefix with both has two rows.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Prefix {
    /// The prefix as printable text, if the reader may know it.
    pub name: Option<String>,
    /// The label of the prefix's metrics.
    pub number: Option<u64>,
    /// The size of the keys and of their history. The use is unknown until the leader has counted it.
    pub bytes: Option<u64>,
    pub history_bytes: Option<u64>,
    pub bytes_max: Option<u64>,
    pub keys: Option<u64>,
    pub keys_max: Option<u64>,
    pub write_bytes_per_second: Option<u64>,
    /// The archive's revision to which a revert returns the prefix.
    pub reverting_to: Option<i64>,
}

impl Prefix {
    /// Returns the rows of all prefixes, with the held ones first, and then the fullest.
    pub fn rows(prefixes: &Prefixes, name: impl Fn(&[u8]) -> Option<String>) -> Vec<Self> {
        let limit = |limit: u64| (limit > 0).then_some(limit);
        let held = prefixes.held.iter().map(|it| Self {
            name: name(&it.prefix),
            reverting_to: Some(it.target),
            ..Self::default()
        });
        let limited = prefixes.limited.iter().map(|it| {
            let figure = |figure| it.is_counted.then_some(figure);
            Self {
                name: name(&it.prefix),
                number: Some(it.number),
                bytes: figure(it.live_bytes.saturating_add(it.history_bytes)),
                history_bytes: figure(it.history_bytes),
                bytes_max: limit(it.limits.bytes),
                keys: figure(it.keys),
                keys_max: limit(it.limits.keys),
                write_bytes_per_second: limit(it.limits.write_bytes_per_second),
                reverting_to: None,
            }
        });
        let mut rows: Vec<Self> = held.chain(limited).collect();
        rows[prefixes.held.len()..].sort_by(|a, b| b.fullness().total_cmp(&a.fullness()));
        rows
    }

    /// Returns the greatest share of a limit that is in use.
    pub fn fullness(&self) -> f64 {
        let share = |used: Option<u64>, limit: Option<u64>| {
            used.zip(limit).map_or(0.0, |(used, limit)| used as f64 / limit as f64)
        };
        share(self.bytes, self.bytes_max).max(share(self.keys, self.keys_max))
    }
}
