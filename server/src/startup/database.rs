//! Opens the database of a member that has a log, and decides how the member starts if the database is damaged.
//!
//! The whole file is examined if it cannot be opened, or if the last run found damage. A file that turns out to be
//! intact is used, so a transient read error costs no data.
//!
//! Invariant: a damaged file is never changed or removed here. Only a complete state from a peer replaces it.

use std::sync::Arc;

use cairn_core::backend::Backend as _;
use cairn_core::backend::tree::{TreeBackend, is_newer_format};
use cairn_core::command::{Command, MemberChange, Op};
use cairn_core::error::Fatal;
use cairn_core::node::{Damage, Recovered, check_continuity, diagnose};
use cairn_core::types::MemberId;
use cairn_core::wal::{LogEntry, Metadata};
use cairn_datadir::backend_file::{self, BackendFile, FileState};
use cairn_datadir::data_dir::{self, DataDir};
use cairn_datadir::verify;

use crate::config::Config;

/// An open database with its file's status.
pub(super) type Database = (Arc<TreeBackend>, FileState);

/// Returns the backend for the node, and the damage that the node must know of.
///
/// # Errors
/// The file is unusable for a reason other than damage: its permissions, its format or its owner.
pub(super) fn open_existing(
    config: &Config,
    dir: &DataDir,
    ids: Metadata,
    log: &Recovered,
) -> Result<(Database, Option<Damage>), String> {
    let path = dir.backend();
    let described =
        |error: &dyn std::fmt::Display| format!("cannot open backend {}: {error}", path.display());
    let exists = path.try_exists().map_err(|error| described(&error))?;
    if exists && is_newer_format(&BackendFile::open(&path).map_err(|error| described(&error))?.0) {
        return Err(described(&"a later release has written it in an unsupported format"));
    }
    let attempt = || {
        let (backend, file) = open(config, dir).map_err(Failure::MaybeDamage)?;
        if let Err(error) = check_owner(dir, ids.member_id, &backend, &log.entries) {
            return Err(if backend.damage().is_some() {
                Failure::MaybeDamage(error)
            } else {
                Failure::Owner(error)
            });
        }
        check_continuity(backend.clone(), log).map_err(|error| Failure::MaybeDamage(described(&error)))?;
        Ok((backend, file))
    };
    if exists && !dir.is_suspect() {
        match attempt() {
            Ok(database) => return Ok((database, None)),
            Err(Failure::Owner(error)) => return Err(error),
            Err(Failure::MaybeDamage(error)) => tracing::warn!(error, "cannot use the database"),
        }
    }

    tracing::info!(path = %path.display(), "verifying the whole database");
    let opened = verify::open_read_only(dir).map_err(Fatal);
    let (damage, error) = diagnose(opened.clone(), ids, log);
    let Some(Fatal(error)) = error else {
        let database = attempt().map_err(|(Failure::Owner(error) | Failure::MaybeDamage(error))| error)?;
        return Ok((database, Some(damage)));
    };
    let backend = if let Damage::Lost { .. } = damage {
        if config.force_new_cluster {
            return Err(described(&format!("{error}; --force-new-cluster needs an intact database")));
        }
        tracing::error!(
            path = %path.display(),
            error,
            "the database is damaged; fetching a state from other members before serving"
        );
        TreeBackend::in_memory(backend_file::options(false)).map(Arc::new)
    } else {
        tracing::error!(
            path = %path.display(),
            error,
            "the database of the only member is damaged; raising the CORRUPT alarm and serving only reads"
        );
        opened
    };
    dir.set_suspect(true)
        .map_err(|failure| described(&format!("{error}; cannot record the damage: {failure}")))?;
    Ok(((backend.map_err(|error| described(&error))?, FileState::default()), Some(damage)))
}

/// Why a database cannot be used.
enum Failure {
    /// The file belongs to another member, and must not be replaced.
    Owner(String),
    MaybeDamage(String),
}

/// Opens or creates the database.
pub(super) fn open(config: &Config, dir: &DataDir) -> Result<Database, String> {
    let path = dir.backend();
    let (file, state) = BackendFile::open(&path)
        .map_err(|error| format!("cannot open backend {}: {error}", path.display()))?;
    if !config.unsafe_no_fsync {
        // Make the file's name durable. It may come from a snapshot that was installed just before a crash,
        // and must not disappear in another crash.
        data_dir::sync_dir(&dir.snap()).map_err(|error| format!("{}: {error}", dir.snap().display()))?;
    }
    let backend = TreeBackend::open(file, backend_file::options(!config.unsafe_no_fsync))
        .map_err(|fatal| format!("cannot open backend {}: {}", path.display(), fatal.0))?;
    if let Some(damage) = backend.damaged_head() {
        tracing::warn!(path = %path.display(), error = damage, "a head block of the backend is lost; the lost block may have recorded the last commit");
    }
    Ok((Arc::new(backend), state))
}

/// Checks that the WAL and the database belong to the same member. A wrong mount can pair those of two
/// members.
pub(super) fn check_owner(
    dir: &DataDir,
    id: MemberId,
    backend: &TreeBackend,
    log: &[LogEntry],
) -> Result<(), String> {
    // An etcd member joins by replaying the log, so its database may be older than its own addition.
    let adds_it = |entry: &LogEntry| {
        let op = Command::decode(&entry.data).map(|command| command.op);
        matches!(op, Ok(Op::Member(MemberChange::Add(member))) if member.id == id)
    };
    let view = backend.view().map_err(|fatal| fatal.0)?;
    verify::check_owner(dir, id, &*view)
        .or_else(|error| if log.iter().any(adds_it) { Ok(()) } else { Err(error) })
}
