//! Shrinks the limits that have no flag, so that a short simulation fills segments and queues.
//!
//! Only `sim/servers` sets the variable. It changes sizes, but no logic and no format.

use std::sync::LazyLock;

use cairn_core::wal::WalOptions;

static DIVISOR: LazyLock<u32> =
    LazyLock::new(|| if std::env::var_os("SIMULATE_CAIRN_IN_MINIATURE").is_some() { 16 } else { 1 });

/// Returns a size on disk, or another limit that must keep its ratio to the size of a segment.
pub fn on_disk(limit: u64) -> u64 {
    limit / u64::from(*DIVISOR)
}

/// Returns a limit of memory or work, which can shrink further.
pub fn in_memory(limit: usize) -> usize {
    limit / DIVISOR.pow(2) as usize
}

/// Returns the default options of a log.
pub fn wal_options() -> WalOptions {
    let options = WalOptions::default();
    WalOptions { segment_bytes: on_disk(options.segment_bytes), ..options }
}
