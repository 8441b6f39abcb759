//! Makes an etcd member's directory Cairn's: the start on a directory that etcd 3.4 to 3.7 wrote.
//!
//! The new files are built beside the old ones (`build`), and take their place in one step (`exchange`). The old ones
//! stay as they are, under another name, until the operator removes them.
//!
//! **Invariant:** until the exchange nothing has changed, and after it everything has. Whatever ends the process, the
//! next start goes on from the one or the other.

mod ambiguous;
mod build;
mod exchange;
mod plan;

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use cairn_core::command::Command;
use cairn_core::wal::Metadata;

use self::exchange::Staging;
use self::plan::Plan;
use crate::data_dir::DataDir;
use crate::etcd::{self, log::EtcdEntry};
use crate::import::{Imported, Progress};

/// What an operator can do when the files cannot be read.
const ADVICE: &str = "Nothing was changed. If a file is damaged and other members have the data, remove this member from the \
                      cluster and add it again with an empty data directory; else restore a snapshot with cairnctl \
                      snapshot restore";

/// Turns an entry of the cluster's log into the command of equal effect; `None` if it has none. The same entry must come
/// to the same bytes on every member.
pub type Translate = fn(u64, &EtcdEntry) -> Result<Option<Command>, String>;

/// How etcd's log is read.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The translation of its entries.
    pub translate: Translate,
    /// `--max-learners`, which etcd has from 3.6 on.
    pub learners_max: usize,
}

/// What was taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakenOver {
    /// The version that wrote the files, such as `3.4`; empty if they do not say.
    pub version: String,
    /// Whose they are.
    pub ids: Metadata,
    /// The data.
    pub data: Imported,
    /// Members of the cluster.
    pub members: usize,
    /// Keys and directories of the v2 API.
    pub v2_nodes: usize,
    /// The entry up to which the database was imported.
    pub applied: u64,
    /// The last entry of the log.
    pub last: u64,
    /// A write that a crash had cut, and which was never acknowledged.
    pub torn: Option<String>,
    /// Where the old files are.
    pub kept: PathBuf,
}

/// Takes over a member's directory if it is an etcd's; `None` if it is not.
///
/// # Errors
/// What is wrong with which file, and what to do. Nothing was changed.
pub fn take_over(
    dir: &DataDir,
    options: Options,
    progress: Progress<'_>,
) -> Result<Option<TakenOver>, String> {
    let staging = Staging::new(dir);
    staging.finish_interrupted()?;
    let failed = |error: std::io::Error| format!("{}: {error}", dir.root().display());
    if !etcd::is_of_etcd(dir).map_err(failed)? {
        return Ok(None);
    }
    let locked = lock(dir)?;
    if !etcd::has_log(dir).map_err(failed)? {
        // A first start that failed: etcd would begin anew as well.
        if plan::is_empty(&dir.backend())? {
            staging.put_aside()?;
            return Ok(None);
        }
        return Err(format!(
            "there is no log in {}, but {} holds the data of an etcd. Nothing was changed. Is the log's volume mounted, and \
             is --wal-dir what it was? If the log is lost, remove this member from the cluster and add it again with an \
             empty data directory; a member that is alone can be restored with cairnctl snapshot restore \
             --skip-hash-check {}",
            dir.wal().display(),
            dir.backend().display(),
            dir.backend().display()
        ));
    }
    let plan = Plan::read(dir, options).map_err(|error| format!("{error}. {ADVICE}"))?;
    if let Some((index, what)) = ambiguous::find(&plan)? {
        return Err(format!(
            "entry {index} of the log in {} is not in etcd's database yet, and some releases of etcd apply it while others \
             refuse it: it is {what}. Nothing was changed. Start etcd again, change any key, stop etcd with SIGTERM, and \
             repeat the takeover. If the other members run Cairn already, replace this member",
            dir.wal().display()
        ));
    }
    let (version, members, applied, last) =
        (plan.version.clone(), plan.latest.members().len(), plan.start.index, plan.last());
    let (ids, torn) = (plan.commands.log.metadata, plan.commands.log.torn.clone());
    let target = staging.prepare()?;
    let (data, v2_nodes) = build::build(plan, &target, progress).map_err(|error| {
        staging.discard();
        format!("{error}. {ADVICE}")
    })?;
    let kept = staging.exchange(&version)?;
    drop(locked);
    Ok(Some(TakenOver { version, ids, data, members, v2_nodes, applied, last, torn, kept }))
}

/// Keeps an etcd away, and finds one that runs: it locks its database in the same way.
fn lock(dir: &DataDir) -> Result<File, String> {
    let path = dir.backend();
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound => format!(
            "{} is missing, although {} has the log of an etcd. Is the volume mounted? If the database is lost, remove this \
             member from the cluster and add it again with an empty data directory. Nothing was changed",
            path.display(),
            dir.wal().display()
        ),
        _ => format!("cannot open {}: {error}", path.display()),
    };
    let file = File::open(&path).map_err(failed)?;
    file.try_lock().map_err(|_| {
        format!("{} is in use by a running etcd: stop it, then start this member again", path.display())
    })?;
    // Another process may have finished a takeover between the look at the files and the lock.
    let there = std::fs::metadata(&path).map_err(failed)?;
    if there.ino() != file.metadata().map_err(failed)?.ino() {
        return Err(format!("{} was just taken over by another process", dir.root().display()));
    }
    Ok(file)
}
