//! Tries the archive before a start, so that a member does not serve without the archive that it was given.
//!
//! **Invariant:** an outage of the storage stops no member that has used it before. The storage may itself depend on the cluster.
//! A wrong host or port looks like an outage, so an empty file beside the database records each URL that has worked.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_archive::Shared;
use cairn_bucket::{CheckError, Location, Store};
use cairn_datadir::data_dir::{DataDir, private_file, sync_parent};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use super::spawn;
use crate::config::ArchiveOptions;

/// The longest time by which the check delays a start.
const TIMEOUT: Duration = Duration::from_secs(3);
const ATTEMPTS: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often a running member checks whether the archive has begun to work.
const RECORD_INTERVAL: Duration = Duration::from_millis(250);

/// What the check may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// The result of a check that allows the start.
#[derive(Debug)]
pub(crate) enum Storage {
    Usable,
    /// The storage is silent, or fails although it has worked before. The member archives once it responds.
    Down(String),
}

/// Why the archive prevents a start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("cannot use --archive-url: {0}")]
    Refused(String),
    #[error("cannot use --archive-url, which has not worked on this member yet: {0}")]
    Unproven(cairn_archive::Error),
}

/// Tries the archive's storage, its credentials and its keys.
pub(crate) async fn check(
    options: &ArchiveOptions,
    dir: &DataDir,
    access: Access,
) -> Result<Storage, Unusable> {
    let store = Store::open(&options.store).map_err(Unusable::Refused)?;
    let has_worked = record(options, dir).exists();
    let known_directory = match &options.store.location {
        Location::Directory(path) if has_worked => Some(path.clone()),
        _ => None,
    };
    let (done, tried) = oneshot::channel();
    // A hung mount blocks its thread for good, and the process's runtime would wait for that thread at the exit.
    spawn("archive-check", async move || {
        let deadline = Instant::now() + TIMEOUT;
        let mut result = timeout_at(deadline, attempt(&store, known_directory.as_deref(), access)).await;
        for _ in 1..ATTEMPTS {
            if !has_worked && matches!(result, Ok(Err(CheckError::Failed(_)))) {
                sleep(RETRY_PAUSE).await;
                result = timeout_at(deadline, attempt(&store, known_directory.as_deref(), access)).await;
            }
        }
        let _ = done.send(result);
    })
    .map_err(Unusable::Refused)?;
    match tried.await.map_err(|_| Unusable::Refused("the thread of the check has exited".to_owned()))? {
        Ok(Ok(())) => Ok(Storage::Usable),
        Ok(Err(CheckError::Refused(error))) => Err(Unusable::Refused(error.to_string())),
        Ok(Err(CheckError::Failed(error))) if has_worked => Ok(Storage::Down(error.to_string())),
        Ok(Err(CheckError::Failed(error))) => Err(Unusable::Unproven(error)),
        Err(_) => Ok(Storage::Down(format!("the storage has not responded within {TIMEOUT:?}"))),
    }
}

async fn attempt(store: &Store, known_directory: Option<&Path>, access: Access) -> Result<(), CheckError> {
    store.check_reading().await?;
    // A write would create the directory again, on whichever disk has the mount point.
    if let Some(path) = known_directory.filter(|path| matches!(path.try_exists(), Ok(false))) {
        let text =
            format!("{} is gone; mount its volume, or create it to begin a new archive", path.display());
        return Err(CheckError::Refused(cairn_archive::Error::Refused(text)));
    }
    match access {
        Access::Read => Ok(()),
        Access::Write => store.check_writing().await,
    }
}

/// Returns the file that exists once this URL has worked.
pub(super) fn record(options: &ArchiveOptions, dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix(&format!("archive-{:08x}", crc32fast::hash(options.url.as_bytes())))
}

/// Creates the `record` when the member has found its cluster's data in the archive.
pub(super) async fn keep_record(record: PathBuf, shared: &Shared) {
    if record.exists() {
        return;
    }
    while shared.status().end().is_none() {
        sleep(RECORD_INTERVAL).await;
    }
    if let Err(error) = private_file(&record).and_then(|_| sync_parent(&record)) {
        tracing::warn!(%error, "cannot record that the archive works; the next start needs its storage");
    }
}
