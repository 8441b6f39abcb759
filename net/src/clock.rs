//! Wall-clock time in the units that the core's requests use.

use std::time::SystemTime;

use cairn_core::v2::UnixNanos;

/// Converts a time to nanoseconds since the Unix epoch, saturating at both ends.
pub(crate) fn unix_nanos(time: SystemTime) -> UnixNanos {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub(crate) fn now() -> UnixNanos {
    unix_nanos(SystemTime::now())
}

/// Returns the current time in seconds since the Unix epoch.
pub(crate) fn now_seconds() -> u64 {
    now().unsigned_abs() / 1_000_000_000
}
