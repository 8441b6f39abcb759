//! Shrinks the limits that have no flag, so that a short simulation fills segments and queues.
//!
//! Only `sim/servers` sets the variable, to 1. It changes sizes, but no logic and no format. The simulator runs the same
//! programs as users do, so no build can ignore the variable; the server warns instead.

use std::ffi::OsStr;
use std::sync::LazyLock;

use cairn_core::wal::WalOptions;

const VARIABLE: &str = "SIMULATE_CAIRN_IN_MINIATURE";

static DIVISOR: LazyLock<u32> =
    LazyLock::new(|| if std::env::var_os(VARIABLE).as_deref() == Some(OsStr::new("1")) { 16 } else { 1 });

/// Logs a warning if the limits are shrunk.
pub fn warn_if_enabled() {
    if *DIVISOR > 1 {
        tracing::warn!(
            "{VARIABLE}=1 shrinks the log's segments, queues and flushes for simulations; unset it on a real server"
        );
    }
}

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
