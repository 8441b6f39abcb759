//! Returns a data directory to etcd, by moving the files that a takeover kept back into place.
//!
//! The first step renames them to `undo`. While that name exists Cairn does not start, and another undo
//! continues with the remaining steps. Cairn's files are set aside under the name `cairn`; nothing is
//! deleted.
//!
//! An undo that discards votes or entries records its time. After another takeover, members compare that time
//! with the age of each peer's data directory, which reveals a peer that still has the discarded history.
//!
//! That check needs synchronised clocks, and misses a directory that was copied without its timestamps. After a false
//! rejection, the operator deletes the record (`member.undone` or `member/snap/undone`) and restarts the member.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use cairn_core::api::Member;
use cairn_core::backend::Table;
use cairn_core::cluster::Cluster;
use cairn_core::command::{Command, Op};
use cairn_core::mvcc::Store;
use cairn_core::wal::Recovered;

use super::exchange::kept_log;
use super::layout::{self, Layout, move_files, rename, unused_path};
use super::plan;
use super::revert;
use crate::data_dir::{DataDir, new_private_file, sync_dir};
use crate::etcd::log::{EtcdLog, is_segment};
use crate::import::Source;
use crate::reserve::Reserve;
use crate::shadow::Marker;
use crate::{etcd, verify};

/// The name of etcd's files during an undo.
pub(super) const UNDO: &str = "undo";
/// The name of the file that records the cluster ID and the time of the last undo.
const UNDONE: &str = "undone";

/// An undo that holds the locks of the data directory and has changed nothing yet.
#[derive(Debug)]
pub struct Undo {
    /// The directory with etcd's files.
    pub kept: PathBuf,
    /// The changes that the undo discards; `None` if it continues an interrupted undo.
    pub loss: Option<Loss>,
    layout: Layout,
    dir: DataDir,
    _locks: Vec<File>,
}

/// The changes since the takeover, which an undo discards.
#[derive(Debug)]
pub struct Loss {
    cluster_id: u64,
    /// The revision of etcd's database.
    pub etcd_revision: i64,
    /// The revision of Cairn's database, or why it cannot be read.
    pub revision: Result<i64, String>,
    /// The number of entries that Cairn has added to the log, or why it cannot be read.
    pub entries: Result<u64, String>,
    /// Whether Cairn may have voted or appended. Raft is not safe if a single member forgets that.
    pub participated: bool,
    /// The other members.
    pub peers: Vec<Member>,
    /// The other members at the time of the takeover, which etcd will expect.
    pub etcd_peers: Vec<Member>,
}

impl Undo {
    /// Locks the directory, and finds and checks etcd's files.
    ///
    /// # Errors
    /// The member is running, or has no usable etcd files.
    pub fn prepare(dir: &DataDir) -> Result<Self, String> {
        let root = dir.root().display();
        let locks = layout::lock_stopped(dir)?;
        super::finish_interrupted(dir)?;
        if let Some(layout) = Layout::both(dir).into_iter().find(|layout| layout.beside(UNDO).exists()) {
            let kept = layout.beside(UNDO);
            if !layout.log.clone().unwrap_or_else(|| kept.join("wal")).exists() {
                return Err(format!("an undo in {root} was interrupted: repeat it with the same --wal-dir"));
            }
            return Ok(Self { kept, loss: None, layout, dir: dir.clone(), _locks: locks });
        }
        if etcd::is_etcd_data(dir).map_err(|error| format!("{root}: {error}"))? {
            return Err(format!("{root} holds the files of an etcd: there is no takeover to undo"));
        }
        let log = if dir.wal().exists() {
            verify::read_log(dir).map_err(String::from)
        } else {
            Err("the log is missing".to_owned())
        };
        let (layout, kept, old_log) = newest_kept(dir, log.as_ref().ok())?;
        let loss = loss(dir, &log, &layout.database(&kept), &old_log)?;
        // A peer that misses the undo would bring the discarded history to etcd, whose protocol it still speaks.
        if loss.participated
            && Marker::read(dir)?.is_in_transition()
            && revert::is_possible_in_transition(dir)
        {
            return Err(format!(
                "the takeover of the cluster is not finished, so use cairnctl revert on each member, which loses nothing. If \
                 another member has been undone already, replace this member instead. Nothing was changed in {root}"
            ));
        }
        Ok(Self { kept, loss: Some(loss), layout, dir: dir.clone(), _locks: locks })
    }

    /// Restores etcd's files. Returns the directories to which Cairn's files were moved.
    ///
    /// # Errors
    /// A file cannot be renamed. Another undo continues from there.
    pub fn run(self) -> io::Result<Vec<PathBuf>> {
        let layout = &self.layout;
        let (undo, mut aside) = (layout.beside(UNDO), vec![unused_path(&layout.beside("cairn"))]);
        if let Some(loss) = self.loss.as_ref().filter(|loss| loss.participated) {
            let mut record = new_private_file(&layout.beside(UNDONE))?;
            writeln!(record, "{:x} {}", loss.cluster_id, unix_millis(SystemTime::now()))?;
            // The record precedes the first rename, because an undo that resumes cannot compute the loss again.
            record.sync_all()?;
        }
        rename(&self.kept, &undo)?;
        Reserve::new(&self.dir).release();
        // The next takeover must create a new lock file, which dates the directory.
        if self.dir.lock_file().exists() {
            fs::remove_file(self.dir.lock_file())?;
        }
        // The database moves last, so that each step before it can be repeated.
        let database = layout.database(&undo);
        let old_log = kept_log(layout, &undo);
        if let Some(log) = &layout.log
            && database.exists()
            && old_log.exists()
        {
            aside.push(unused_path(&log.join("cairn")));
            move_files(log, &aside[1], |path| Ok(!is_segment(path)?))?;
            move_files(&old_log, log, |_| Ok(true))?;
            fs::remove_dir(old_log)?;
        }
        if layout.by_file {
            if database.exists() {
                move_files(&layout.base, &aside[0], |path| {
                    Ok(path.file_stem().is_some_and(|stem| stem == "db"))
                })?;
                move_files(&undo, &layout.base, |path| Ok(path != database))?;
                rename(&database, &layout.live())?;
            }
            fs::remove_dir(&undo)?;
            sync_dir(&layout.base)?;
        } else {
            if layout.live().exists() {
                rename(&layout.live(), &aside[0])?;
            }
            rename(&undo, &layout.live())?;
        }
        aside.retain(|path| path.exists());
        Ok(aside)
    }
}

/// Returns when Cairn created a member's files, in Unix milliseconds. This is the time of the lock file, which
/// is never written.
///
/// # Errors
/// The directory has not been opened.
pub fn created_at(dir: &DataDir) -> Result<u64, String> {
    let time = fs::metadata(dir.lock_file()).and_then(|lock| lock.modified());
    time.map(unix_millis).map_err(|error| format!("{}: {error}", dir.lock_file().display()))
}

/// Returns when an undo last discarded votes or entries of a cluster, in Unix milliseconds, or 0.
pub fn undone_at(dir: &DataDir, cluster_id: u64) -> u64 {
    let recorded = |layout: &Layout| {
        let record = fs::read_to_string(layout.beside(UNDONE)).ok()?;
        record.trim().strip_prefix(&format!("{cluster_id:x} "))?.parse().ok()
    };
    Layout::both(dir).iter().filter_map(recorded).max().unwrap_or(0)
}

fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Finds the files that this member's latest takeover kept.
fn newest_kept(dir: &DataDir, own: Option<&Recovered>) -> Result<(Layout, PathBuf, EtcdLog), String> {
    let mut found = Vec::new();
    let mut refusal = format!(
        "{} has no files that a takeover kept; after a swap, use cairnctl revert",
        dir.root().display()
    );
    for layout in Layout::both(dir) {
        for kept in layout.kept_directories() {
            // The database of a first start that failed has no log.
            if kept.is_file()
                || !kept_log(&layout, &kept).exists() && plan::is_empty(&layout.database(&kept)) == Ok(true)
            {
                refusal = format!("{} has no log. Is --wal-dir the member's?", kept.display());
                continue;
            }
            let log = EtcdLog::open(&kept_log(&layout, &kept)).map_err(|error| {
                format!(
                    "cannot read the log that belongs to {}: {error}. Is --wal-dir the member's?",
                    kept.display()
                )
            })?;
            if own.is_none_or(|own| own.metadata == log.metadata) {
                let (_, applied) = plan::database(&layout.database(&kept))?;
                found.push(((log.hard_state.term, log.last(), applied), (layout.clone(), kept, log)));
            } else {
                refusal = format!("{} belongs to another member or cluster", kept.display());
            }
        }
    }
    found.into_iter().max_by_key(|(position, _)| *position).map(|(_, files)| files).ok_or(refusal)
}

/// Compares Cairn's files, which may be damaged, with etcd's.
fn loss(
    dir: &DataDir,
    log: &Result<Recovered, String>,
    database: &Path,
    old: &EtcdLog,
) -> Result<Loss, String> {
    let (file, applied) = plan::database(database)?;
    let source = Source::open(&file)?;
    let (etcd_revision, _) = source.survey()?;
    let entries = log.as_ref().map_err(String::clone).map(|log| {
        let old_last = old.last().max(applied);
        let new = log.entries.iter().filter(|entry| old.term(entry.index) != Some(entry.term));
        log.log_start.index.saturating_since(old_last) + new.count() as u64
    });
    let same_vote = |log: &Recovered| {
        (log.hard_state.term, log.hard_state.vote) == (old.hard_state.term, old.hard_state.vote)
    };
    let participated = entries != Ok(0) || !log.as_ref().is_ok_and(same_vote);
    let stored = plan::stored_cluster(&source, old.metadata.cluster_id)?;
    let (revision, cluster) = match read_state(dir, old.metadata.cluster_id) {
        Ok((revision, cluster)) => (Ok(revision), cluster),
        Err(error) => (Err(error), stored.clone()),
    };
    let mut latest = cluster.clone();
    for entry in log.iter().flat_map(|log| &log.entries) {
        if let Ok(Command { op: Op::Member(change), .. }) = Command::decode(&entry.data) {
            // The database may have the change already.
            let _ = latest.apply(&change);
        }
    }
    let members = latest.members().chain(cluster.members().filter(|member| latest.is_removed(member.id)));
    let peers = members.filter(|member| member.id != old.metadata.member_id).cloned().collect();
    // A restore by etcd 3.4 leaves the members of the previous cluster in the database.
    let known =
        stored.members().filter(|member| latest.member(member.id).is_some() || latest.is_removed(member.id));
    let etcd_peers = known.filter(|member| member.id != old.metadata.member_id).cloned().collect();
    Ok(Loss {
        cluster_id: old.metadata.cluster_id,
        etcd_revision,
        revision,
        entries,
        participated,
        peers,
        etcd_peers,
    })
}

/// Returns the revision and the members in Cairn's database.
fn read_state(dir: &DataDir, cluster_id: u64) -> Result<(i64, Cluster), String> {
    let view = Store::open(verify::open_read_only(dir)?)?.view();
    let rows = view.rows(Some((Table::Members, Bytes::new()))).collect::<Result<Vec<_>, _>>();
    Ok((view.revision(), Cluster::load(cluster_id, rows?)?))
}
