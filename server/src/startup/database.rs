//! Opens a member's files for writing, and records the damage that `cairn_datadir::restart` has found.

use std::sync::Arc;

use cairn_core::backend::tree::TreeBackend;
use cairn_core::error::Fatal;
use cairn_core::node::Damage;
use cairn_core::wal::WalOptions;
use cairn_datadir::backend_file::BackendFile;
use cairn_datadir::data_dir::{self, DataDir};
use cairn_datadir::restart::{Database, Files, Options, open_files};
use cairn_datadir::start::Findings;
use cairn_datadir::wal_disk::FsDisk;

use crate::config::Config;

/// Opens the files of a member that has a log.
///
/// # Errors
/// The files are unusable, and no peer can repair them.
pub(super) fn open_existing(
    config: &Config,
    findings: &Findings,
    disk: FsDisk,
    wal: WalOptions,
) -> Result<Files<FsDisk>, Fatal> {
    let dir = findings.dir();
    let path = dir.backend();
    let described = |error: Fatal| error.context(format!("cannot open backend {}", path.display()));
    // A file that this user cannot write is not damaged.
    if path.exists() {
        BackendFile::open(&path).map_err(|error| described(error.into()))?;
    }
    let options = Options { wal, verify_all: false };
    let files = open_files(findings, disk, options, &|| open(config, dir))?;
    let Some(Fatal { message: error, .. }) = &files.error else { return Ok(files) };
    if files.damage == Some(Damage::ReadOnly) {
        tracing::error!(
            path = %path.display(),
            error,
            "the database of the only member is damaged; raising the CORRUPT alarm and serving only reads"
        );
    } else {
        tracing::error!(
            path = %path.display(),
            error,
            "the database is damaged; fetching a state from other members before serving"
        );
    }
    dir.set_suspect(true)
        .map_err(|failure| described(Fatal::io(format!("{error}; cannot record the damage"), &failure)))?;
    Ok(files)
}

/// Opens or creates the database.
pub(super) fn open(config: &Config, dir: &DataDir) -> Result<Database, Fatal> {
    let path = dir.backend();
    let (file, state) = BackendFile::open(&path)
        .map_err(|error| Fatal::io(format!("cannot open backend {}", path.display()), &error))?;
    dir.check_in_place()?;
    if !config.unsafe_no_fsync {
        // Make the file's name durable. It may come from a snapshot that was installed just before a crash,
        // and must not disappear in another crash.
        data_dir::sync_dir(&dir.snap()).map_err(|error| Fatal::io(dir.snap().display(), &error))?;
    }
    let backend = TreeBackend::open(file, config.tree_options())
        .map_err(|fatal| fatal.context(format!("cannot open backend {}", path.display())))?;
    if let Some(damage) = backend.damaged_head() {
        tracing::warn!(path = %path.display(), error = damage, "a head block of the backend is lost; the lost block may have recorded the last commit");
    }
    Ok((Arc::new(backend), state))
}
