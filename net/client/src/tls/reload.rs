//! Values that are loaded from files and reloaded when the files change.
//!
//! There is no background task. A user of the value calls [`Reloaded::refresh`], which checks the files at
//! most twice a second on a blocking thread. If loading fails, for example because a certificate was replaced
//! before its key, the last good value stays in use and the error is logged.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use super::TlsError;

/// The minimum time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a handshake waits for a slow file system before it continues with the current value.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a version of a file. A replaced file has a new inode; an edited file has a new mtime or length.
type Fingerprint = Option<(u64, u64, i64, i64, u64)>;

type Load<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

/// A value that is reloaded when its files change.
pub(super) struct Reloaded<T> {
    files: Vec<PathBuf>,
    load: Load<T>,
    current: RwLock<Arc<T>>,
    last_check: Mutex<Instant>,
    state: Mutex<State>,
}

struct State {
    fingerprints: Vec<Fingerprint>,
    error: Option<TlsError>,
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the value for the first time.
    ///
    /// # Errors
    /// Loading failed.
    pub(super) fn open(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let fingerprints = fingerprints(&files);
        let current = RwLock::new(Arc::new(load()?));
        let state = Mutex::new(State { fingerprints, error: None });
        let last_check = Mutex::new(Instant::now());
        Ok(Arc::new(Self { files, load: Box::new(load), current, last_check, state }))
    }

    /// Returns the most recently loaded value.
    pub(super) fn current(&self) -> Arc<T> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the files again if they have changed.
    pub(super) async fn refresh(self: &Arc<Self>) {
        {
            let mut last_check = self.last_check.lock().unwrap_or_else(PoisonError::into_inner);
            if self.files.is_empty() || last_check.elapsed() < CHECK_INTERVAL {
                return;
            }
            *last_check = Instant::now();
        }
        let this = self.clone();
        let check = tokio::task::spawn_blocking(move || this.reload_if_changed());
        // A slower reload takes effect when it finishes.
        let _ = tokio::time::timeout(RELOAD_TIMEOUT, check).await;
    }

    fn reload_if_changed(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        // Take the fingerprints before loading, so that the next check notices a concurrent change.
        let fingerprints = fingerprints(&self.files);
        if fingerprints == state.fingerprints && state.error.is_none() {
            return;
        }
        let files =
            || self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ");
        match (self.load)() {
            Ok(value) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
                state.error = None;
                tracing::info!(files = files(), "reloaded TLS files");
            }
            Err(error) => {
                if state.error.as_ref() != Some(&error) {
                    tracing::warn!(files = files(), %error, "cannot reload TLS files; keeping the previous files");
                } else {
                    tracing::debug!(target: crate::observed::REPEATED, %error, "cannot reload TLS files; keeping the previous files");
                }
                state.error = Some(error);
            }
        }
        state.fingerprints = fingerprints;
    }
}

fn fingerprints(files: &[PathBuf]) -> Vec<Fingerprint> {
    let fingerprint = |file: &PathBuf| {
        let metadata: Metadata = Path::new(file).metadata().ok()?;
        Some((metadata.dev(), metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.len()))
    };
    files.iter().map(fingerprint).collect()
}
