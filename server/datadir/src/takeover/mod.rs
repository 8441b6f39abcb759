//! Converts a data directory that etcd 3.4 to 3.7 wrote into Cairn's format.
//!
//! The old files are read and checked first (`plan`, `ambiguous`, `ahead`, `space`). The new files are then built
//! beside them (`build`, `check`) and swapped in (`exchange`). The old files are kept unchanged under another name,
//! until the operator removes or restores them ([`undo`]). After a swap, they are outdated instead ([`confirm_swap`]).
//! [`revert`] writes current files for etcd instead.
//!
//! Invariant: the exchange is the commit point. After a crash, the next start either finds etcd's files
//! unchanged or completes the takeover.

mod ahead;
mod ambiguous;
mod build;
mod check;
mod exchange;
mod layout;
mod plan;
pub mod revert;
mod space;
pub mod undo;

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use cairn_core::api::Member;
use cairn_core::command::Command;
use cairn_core::error::Fatal;
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::mvcc::HashKv;
use cairn_core::node::BOOTSTRAP_TERM;
use cairn_core::types::Index;
use cairn_core::wal::{LogEntry, Metadata};

use self::exchange::StagingDir;
pub use self::exchange::delete_outdated;
use self::layout::Layout;
use self::plan::Plan;
use self::revert::exchange::Staging;
pub use self::space::{check_download_space, check_writable};
use crate::data_dir::DataDir;
use crate::etcd::{self, log::EtcdEntry};
use crate::hash;
use crate::import::{ImportSummary, Progress, Source};
use crate::lock::{self, Access};

/// The advice for an operator when the files cannot be read.
const ADVICE: &str = "Nothing was changed. If a file is damaged and other members have the data, remove this member from the \
                      cluster and add it again with an empty data directory; else restore a snapshot with cairnctl \
                      snapshot restore";

/// Translates an etcd log entry, given the cluster ID, into the equivalent command, or `None` if the entry
/// has no effect. The same entry must yield the same bytes on every member.
pub type Translate = fn(u64, &EtcdEntry) -> Result<Option<Command>, String>;

/// How etcd's log is read.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Translates the log's entries.
    pub translate: Translate,
    /// `--max-learners`, which exists in etcd 3.6 and later.
    pub learners_max: usize,
}

/// The settings of a takeover after which the member can work with etcd.
#[derive(Clone, Copy)]
pub struct Transition<'a> {
    /// Turns an entry with etcd's bytes into one that carries those bytes, for the rules of a release.
    pub import_entry: &'a dyn Fn(LogEntry, Option<EtcdRelease>) -> Result<LogEntry, String>,
    /// The size that the new database must stay below.
    pub quota_bytes: Option<u64>,
}

/// A summary of a completed takeover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverSummary {
    /// The etcd version that wrote the files, such as `3.4`; empty if it is not recorded.
    pub version: String,
    /// The member and cluster IDs.
    pub ids: Metadata,
    /// The imported data.
    pub data: ImportSummary,
    /// The number of members.
    pub members: usize,
    /// The number of v2 keys and directories.
    pub v2_nodes: usize,
    /// The entry up to which the database was imported.
    pub applied: Index,
    /// The last entry of the log.
    pub last: Index,
    /// A description of the torn write at the end of etcd's log, which was never acknowledged.
    pub torn: Option<String>,
    /// Where the old files are kept.
    pub kept: PathBuf,
}

/// The state of a data directory with respect to a takeover.
#[derive(Debug)]
pub enum TakeoverState {
    /// No etcd files.
    Nothing,
    /// The empty database of an etcd whose first start failed. etcd would start as a new member too.
    Unused,
    /// A takeover that was interrupted after its files were built, or a revert that was interrupted before its commit.
    Interrupted,
    /// etcd files that can be taken over.
    Etcd(Box<Takeover>),
}

/// A takeover whose source has been read and checked.
#[derive(Debug)]
pub struct Takeover {
    plan: Plan,
    layout: Layout,
    /// The revision of etcd's database.
    pub revision: i64,
    /// An estimate of the space that the new files take.
    pub bytes: u64,
}

impl Takeover {
    /// Returns the etcd version that wrote the files, such as `3.4`; empty if it is not recorded.
    pub fn version(&self) -> &str {
        &self.plan.version
    }

    /// Returns the member and cluster IDs.
    pub fn ids(&self) -> Metadata {
        self.plan.commands.log.metadata
    }

    /// Returns whether the cluster has no other member, whether or not the end of the log is committed.
    pub fn is_alone(&self) -> bool {
        let own = self.ids().member_id;
        let mut members = self.plan.replay.cluster.members().chain(self.plan.latest.members());
        self.plan.latest.member(own).is_some() && members.all(|member| member.id == own)
    }

    /// Returns whether the member has keys or users of the v2 API.
    pub fn has_v2_data(&self) -> bool {
        self.plan.has_v2_data
    }

    /// Returns whether the member belongs to a cluster whose version is not 3.4 or later yet.
    pub fn lacks_cluster_version(&self) -> bool {
        let has_version = self.plan.latest_version.as_deref().and_then(EtcdRelease::last_of).is_some();
        !has_version && self.plan.latest.members().len() > 0
    }

    /// Returns whether a restore or a bootstrap has created the files, and no election has followed.
    pub fn has_never_run(&self) -> bool {
        self.plan.commands.log.hard_state.term <= BOOTSTRAP_TERM && self.plan.latest.members().len() > 0
    }

    /// Returns whether etcd's database or the rest of its log has an alarm.
    pub fn has_alarm(&self) -> bool {
        !self.plan.alarms.is_empty() || self.plan.changes_alarms
    }

    /// Returns whether authentication is enabled in etcd's database.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn has_auth(&self) -> Result<bool, Fatal> {
        Ok(Source::open(&self.plan.database)?.auth()?.is_enabled())
    }

    /// Returns the hash of etcd's database. Without a live key, etcd's own hash depends on the progress of its compaction,
    /// and the result is `None`.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn hash(&self) -> Result<Option<HashKv>, Fatal> {
        let source = Source::open(&self.plan.database)?;
        if source.compacted()? > 0 && hash::live_changes(&source, i64::MAX)?.0.is_empty() {
            return Ok(None);
        }
        Ok(hash::hash_kv(&source, 0)?.ok())
    }

    /// Returns the other members of the cluster.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.plan.latest.members().filter(|member| member.id != self.plan.commands.log.metadata.member_id)
    }

    /// Returns the voters, which may include this member.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.plan.latest.voters()
    }

    /// Returns the URLs at which the peers reach this member.
    pub fn own_peer_urls(&self) -> Vec<String> {
        let own = self.plan.latest.member(self.plan.commands.log.metadata.member_id);
        own.map(|member| member.peer_urls.clone()).unwrap_or_default()
    }
}

/// A takeover that holds the locks of the data directory and of etcd's database.
#[derive(Debug)]
pub struct LockedTakeover {
    /// The checked source.
    pub takeover: Takeover,
    _locks: Vec<File>,
}

impl LockedTakeover {
    /// Builds the new files and swaps them in. With a `transition`, [`confirm_swap`] must follow.
    ///
    /// # Errors
    /// The files cannot be written. The message says whether anything was changed.
    pub fn convert(
        self,
        transition: Option<Transition<'_>>,
        progress: Progress<'_>,
    ) -> Result<TakeoverSummary, String> {
        let Takeover { plan, layout, .. } = self.takeover;
        let (version, members, applied, last) =
            (plan.version.clone(), plan.latest.members().len(), plan.start.index, plan.last());
        let (ids, torn) = (plan.commands.log.metadata, plan.commands.log.torn.clone());
        let (base, staging) = (layout.base.clone(), StagingDir::new(layout));
        let unwritable = |error: &dyn Display| {
            format!(
                "cannot write the new files in {}: {error}. Nothing was changed, and etcd's files are intact. Check the \
                 free space and the permissions, then start again",
                base.display()
            )
        };
        let built = staging.prepare().map_err(|error| unwritable(&error)).and_then(|target| {
            let built =
                build::build(&plan, transition, &target, progress).map_err(|error| unwritable(&error))?;
            if let Some(Transition { quota_bytes, .. }) = transition {
                check::check(&plan, &target, quota_bytes)
                    .map_err(|error| format!("{error}. Nothing was changed, and etcd's files are intact"))?;
            }
            staging.commit().map(|()| built).map_err(|error| unwritable(&error))
        });
        let (data, v2_nodes) = built.inspect_err(|_| staging.discard())?;
        let kept = staging.finish().map_err(|error| incomplete(&base, &error))?;
        let kept = kept.ok_or("etcd's files were moved during the takeover")?;
        Ok(TakeoverSummary { version, ids, data, members, v2_nodes, applied, last, torn, kept })
    }
}

/// Renames etcd's old files after a swap, and returns whether there were any.
///
/// The members are taken over at different times, so those files do not form a cluster, and no undo may find them.
///
/// # Errors
/// The directory cannot be written.
pub fn confirm_swap(dir: &DataDir) -> Result<bool, Fatal> {
    // With this file, a member of 0.5.0 would finish the conversion by itself after a downgrade.
    let _ = std::fs::remove_file(dir.backend_with_suffix("provisional"));
    exchange::outdate_kept(dir).map_err(|error| Fatal::io(dir.root().display(), &error))
}

fn incomplete(path: &Path, error: &std::io::Error) -> String {
    format!("cannot take over {}: {error}. The next start continues the takeover", path.display())
}

/// Completes an interrupted takeover, or locks and checks etcd's files. Returns `None` if there is nothing to
/// convert.
///
/// # Errors
/// A message with the file, the problem and its remedy.
pub fn begin(dir: &DataDir, options: Options) -> Result<Option<LockedTakeover>, String> {
    let mut locks = layout::lock(dir)?;
    finish_interrupted(dir)?;
    let failed = |error: std::io::Error| format!("{}: {error}", dir.root().display());
    if etcd::is_etcd_data(dir).map_err(failed)? {
        let in_use = |path: &Path| {
            format!("{} is in use by a running etcd: stop it, then start this member again", path.display())
        };
        open_database(dir)?;
        // etcd locks its database in the same way.
        locks.push(lock::try_lock(&dir.backend(), Access::Exclusive)?.ok_or_else(|| in_use(&dir.backend()))?);
        // An etcd with another data directory may write this WAL.
        let segments = etcd::log::segment_names(dir.wal()).unwrap_or_default();
        if segments.last().is_some_and(|name| lock::is_range_held(&dir.wal().join(name))) {
            return Err(in_use(dir.wal()));
        }
    }
    match inspect(dir, options)? {
        TakeoverState::Nothing | TakeoverState::Interrupted => Ok(None),
        TakeoverState::Unused => {
            let layout = Layout::of(dir);
            layout::rename(&layout.live(), &layout::unused_path(&layout.beside("etcd"))).map_err(failed)?;
            Ok(None)
        }
        TakeoverState::Etcd(takeover) => Ok(Some(LockedTakeover { takeover: *takeover, _locks: locks })),
    }
}

fn finish_interrupted(dir: &DataDir) -> Result<(), String> {
    let finish = |layout| StagingDir::new(layout).finish().map(drop);
    Layout::both(dir).into_iter().try_for_each(finish).map_err(|error| incomplete(dir.root(), &error))?;
    let settled = Staging::new(dir).settle();
    settled.map_err(|error| format!("cannot end the interrupted revert of {}: {error}", dir.root().display()))
}

fn refuse_interrupted_undo(dir: &DataDir) -> Result<(), String> {
    if Layout::both(dir).iter().any(|layout| layout.beside(undo::UNDO).exists()) {
        return Err(format!(
            "an undo in {} was interrupted: run cairnctl takeover undo again",
            dir.root().display()
        ));
    }
    Ok(())
}

/// Returns whether a takeover or a revert has left files that the next start puts in place. The directory may look empty.
///
/// # Errors
/// A file cannot be inspected.
pub fn is_interrupted(dir: &DataDir) -> std::io::Result<bool> {
    if Staging::new(dir).needs_rollback() {
        return Ok(true);
    }
    for layout in Layout::both(dir) {
        if StagingDir::new(layout).find_displaced()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads and checks etcd's files, without locking or writing anything.
///
/// # Errors
/// A message with the reason why a takeover is refused, and the remedy.
pub fn inspect(dir: &DataDir, options: Options) -> Result<TakeoverState, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", dir.root().display());
    refuse_interrupted_undo(dir)?;
    if is_interrupted(dir).map_err(failed)? {
        return Ok(TakeoverState::Interrupted);
    }
    if !etcd::is_etcd_data(dir).map_err(failed)? {
        return Ok(TakeoverState::Nothing);
    }
    open_database(dir)?;
    check_volumes(dir)?;
    if !etcd::has_log(dir).map_err(failed)? {
        if plan::is_empty(&dir.backend())? {
            return Ok(TakeoverState::Unused);
        }
        return Err(format!(
            "there is no log in {}, but {} holds the data of an etcd. Nothing was changed. Is the log's volume mounted, and \
             is --wal-dir unchanged? If the log is lost, remove this member from the cluster and add it again with an \
             empty data directory; a single-member cluster can be restored with cairnctl snapshot restore \
             --skip-hash-check {}",
            dir.wal().display(),
            dir.backend().display(),
            dir.backend().display()
        ));
    }
    let unreadable = |error: String| format!("{error}. {ADVICE}");
    let plan = Plan::read(dir, options).map_err(unreadable)?;
    let (revision, database_bytes) = Source::open(&plan.database)
        .and_then(|source| source.survey())
        .map_err(|fatal| unreadable(fatal.message))?;
    if let Some((index, reason)) = ambiguous::find(&plan).map_err(unreadable)? {
        return Err(format!(
            "entry {index} of the log in {} is not in etcd's database yet, and {reason}. \
             Nothing was changed. Start etcd again, change any key, stop etcd with SIGTERM, and \
             repeat the takeover. If the other members run Cairn already, replace this member",
            dir.wal().display()
        ));
    }
    let log_bytes =
        plan.start.index.next().through(plan.last()).map(|index| plan.commands.log.entry_bytes(index)).sum();
    let layout = Layout::of(dir);
    check_writable(&dir.root().join("member"))
        .and_then(|()| space::check(&layout, database_bytes, log_bytes))
        .map_err(|error| format!("{error}. Nothing was changed"))?;
    Ok(TakeoverState::Etcd(Box::new(Takeover { plan, layout, revision, bytes: database_bytes + log_bytes })))
}

/// Refuses the arrangements of volumes in which a takeover would lose writes.
fn check_volumes(dir: &DataDir) -> Result<(), String> {
    if layout::is_volume(&dir.backend()) {
        return Err(format!(
            "{} is a link or a mount point, so it cannot be replaced on its volume. Nothing was changed. Link or mount the \
             directory {} instead",
            dir.backend().display(),
            dir.snap().display()
        ));
    }
    // Release 0.1.1 renamed `member` together with the mount points in it, and wrote to the parent's file
    // system.
    let [plain, _] = Layout::both(dir);
    for part in ["snap", "wal"] {
        let mount = plain.live().join(part);
        let was_mount =
            |kept: &PathBuf| kept.join(part).read_dir().is_ok_and(|mut files| files.next().is_none());
        if layout::is_volume(&mount) && plain.kept_directories().iter().any(was_mount) {
            return Err(format!(
                "the volume at {} has etcd's old files and hides the newer files of an earlier takeover. Nothing was \
                 changed. Unmount it, replace its contents with the files that appear, and mount it again",
                mount.display()
            ));
        }
    }
    Ok(())
}

fn open_database(dir: &DataDir) -> Result<File, String> {
    let path = dir.backend();
    File::open(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => format!(
            "{} is missing, although {} has the log of an etcd. Is the volume mounted? If the database is lost, remove this \
             member from the cluster and add it again with an empty data directory. Nothing was changed",
            path.display(),
            dir.wal().display()
        ),
        _ => format!("cannot open {}: {error}", path.display()),
    })
}
