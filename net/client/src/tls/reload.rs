//! Values read from files, and read again when the files have changed.
//!
//! Nothing wakes up for it: whoever is about to use a value calls [`Reloaded::refresh`], which looks at the
//! files at most twice a second, on a thread that may block. A file that cannot be read, or a certificate
//! whose key has not been replaced yet, changes nothing: the last good value stays, and the log says why.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use super::TlsError;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a handshake waits for a slow file system before it goes on with what there is.
const WAIT: Duration = Duration::from_secs(1);

/// What tells one version of a file from another: a replaced file has another inode, an edited one another
/// time or length.
type Mark = Option<(u64, u64, i64, i64, u64)>;

type Load<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

/// See the module.
pub(super) struct Reloaded<T> {
    files: Vec<PathBuf>,
    load: Load<T>,
    current: RwLock<Arc<T>>,
    looked: Mutex<Instant>,
    seen: Mutex<Seen>,
}

struct Seen {
    marks: Vec<Mark>,
    error: Option<TlsError>,
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Reads the value for the first time.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(super) fn open(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let marks = marks(&files);
        let current = RwLock::new(Arc::new(load()?));
        let seen = Mutex::new(Seen { marks, error: None });
        let looked = Mutex::new(Instant::now());
        Ok(Arc::new(Self { files, load: Box::new(load), current, looked, seen }))
    }

    /// The value as it was read last.
    pub(super) fn current(&self) -> Arc<T> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the files again if they have changed.
    pub(super) async fn refresh(self: &Arc<Self>) {
        {
            let mut looked = self.looked.lock().unwrap_or_else(PoisonError::into_inner);
            if self.files.is_empty() || looked.elapsed() < INTERVAL {
                return;
            }
            *looked = Instant::now();
        }
        let this = self.clone();
        let look = tokio::task::spawn_blocking(move || this.look());
        // What takes longer is taken over when it is there.
        let _ = tokio::time::timeout(WAIT, look).await;
    }

    fn look(&self) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        // Before the files are read: what changes meanwhile differs from it next time.
        let marks = marks(&self.files);
        if marks == seen.marks && seen.error.is_none() {
            return;
        }
        let files =
            || self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ");
        match (self.load)() {
            Ok(value) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
                seen.error = None;
                tracing::info!(files = files(), "reloaded TLS files");
            }
            Err(error) => {
                if seen.error.as_ref() != Some(&error) {
                    tracing::warn!(files = files(), %error, "cannot reload TLS files; the last ones stay in use");
                }
                seen.error = Some(error);
            }
        }
        seen.marks = marks;
    }
}

fn marks(files: &[PathBuf]) -> Vec<Mark> {
    let mark = |file: &PathBuf| {
        let metadata: Metadata = Path::new(file).metadata().ok()?;
        Some((metadata.dev(), metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.len()))
    };
    files.iter().map(mark).collect()
}
