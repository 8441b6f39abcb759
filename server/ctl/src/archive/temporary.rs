//! Chooses the directory for the databases of a replay.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A container with a read-only root still has its shared memory. The working directory is no fallback, because a replay
/// could fill a member's volume without the operator's consent.
const FALLBACKS: [&str; 2] = ["/var/tmp", "/dev/shm"];

/// Returns `TMPDIR`, or else the first fallback in which a file can be created.
pub(super) fn directory() -> &'static Path {
    static CHOSEN: OnceLock<PathBuf> = OnceLock::new();
    CHOSEN.get_or_init(|| {
        let preferred = std::env::temp_dir();
        let Err(error) = tempfile::tempfile_in(&preferred) else { return preferred };
        // Without a fallback, the replay reports the error.
        let Some(fallback) = FALLBACKS.into_iter().find(|path| tempfile::tempfile_in(path).is_ok()) else {
            return preferred;
        };
        eprintln!(
            "note: cannot create a file in {} ({}); using {fallback} instead, unless TMPDIR names a writable directory",
            preferred.display(),
            error.kind()
        );
        fallback.into()
    })
}
