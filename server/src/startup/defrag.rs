//! Defragments the database before a member starts: `--bootstrap-defrag-threshold-megabytes`.

use cairn_core::backend::Backend as _;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::{copy, verify};

/// Defragments the database if at least `threshold` bytes are free. The caller must not hold the directory's lock.
/// A failure leaves the database unchanged, and does not prevent the start.
pub(crate) fn defragment_above(threshold: u64, dir: &DataDir) {
    // A database that may be damaged must stay as it is until it has been verified.
    if threshold == 0 || !dir.backend().exists() || dir.is_suspect() {
        return;
    }
    let size = verify::open_read_only(dir).map(|backend| backend.size());
    let done = size.and_then(|size| {
        let is_due = size.total.saturating_sub(size.in_use) >= threshold;
        let message = if is_due { "defragmenting" } else { "Skipping defragmentation" };
        tracing::info!(
            "current-db-size-bytes" = size.total,
            "current-db-size-in-use-bytes" = size.in_use,
            "bootstrap-defrag-threshold-bytes" = threshold,
            "{message}"
        );
        if is_due { copy::defragment(dir) } else { Ok(()) }
    });
    if let Err(error) = done {
        tracing::warn!(error = error.message, "cannot defragment the database before the start");
    }
}
