//! The temporary databases and the progress display of a replay.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_archive::{Error, Workspace};
use cairn_core::backend::Backend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::error::Fatal;
use cairn_datadir::backend_file::BackendFile;

use crate::progress::Progress;

/// The time between two lines of progress, if no bar is drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
const CACHE_BYTES: usize = 128 << 20;

/// Shows the progress of a command: as a bar on a terminal, and otherwise as occasional lines.
pub(super) struct Steps {
    pub(super) bar: Progress,
    last_line: Cell<Instant>,
}

impl Steps {
    pub(super) fn new() -> Self {
        Self { bar: Progress::steps("objects"), last_line: Instant::now().into() }
    }

    pub(super) fn show(&self, step: &str, done: u64, total: u64) {
        self.bar.set(done, Some(total));
        if !self.bar.show(step) && self.last_line.get().elapsed() >= LINE_INTERVAL {
            self.last_line.set(Instant::now());
            eprintln!("{step}: {done} of {total}");
        }
    }
}

/// Creates databases without a name, so that no decrypted data outlives the process.
pub(super) struct Scratch {
    directory: PathBuf,
    pub(super) steps: Steps,
}

impl Scratch {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), steps: Steps::new() }
    }
}

impl Workspace for Scratch {
    const FLUSH_BYTES: usize = 64 << 20;

    fn database(&self) -> Result<Arc<dyn Backend>, Fatal> {
        let file =
            tempfile::NamedTempFile::new_in(&self.directory).and_then(|name| BackendFile::open(name.path()));
        let (file, _) = file.map_err(|error| {
            Fatal::io(format!("cannot create a file in {}", self.directory.display()), &error)
        })?;
        let options = TreeOptions { fsync: false, cache_bytes: CACHE_BYTES, ..TreeOptions::default() };
        Ok(Arc::new(TreeBackend::open(file, options)?))
    }

    fn progress(&self, step: &'static str, done: u64, total: u64) {
        self.steps.show(step, done, total);
    }

    fn skipped_base(&self, error: &Error) {
        self.steps.bar.suspend(|| eprintln!("warning: {error}; trying an older base"));
    }
}
