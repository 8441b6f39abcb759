//! Reads etcd's files and plans the contents of the new files. It writes nothing, so a dry run uses it too.
//!
//! etcd's database has applied the log up to its *consistent index*. Before 3.6 the members and the v2 store
//! were last written to an older snapshot file, and are brought to the same index by replaying the log. Later
//! entries, committed or not, keep their index and term, so that members that stopped at different indexes
//! form one cluster again.
//!
//! Invariant: the new log starts where the imported state ends. A member that is further behind gets a
//! snapshot.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_core::api::{AlarmAction, AlarmMember};
use cairn_core::bolt::rows;
use cairn_core::cluster::Cluster;
use cairn_core::command::{ClusterChange, Command, MemberChange, Op};
use cairn_core::node::Replay;
use cairn_core::types::Index;
use cairn_core::v2::import as v2_import;
use cairn_core::wal::{EntryKind, LogEntry, LogStart};

use super::{Options, Translate};
use crate::data_dir::DataDir;
use crate::etcd::log::{EtcdEntry, EtcdEntryKind, EtcdLog, damaged};
use crate::etcd::snap::EtcdSnap;
use crate::import::{Source, cluster, with_omitted_names};
use crate::snapshot::SnapshotFile;

/// The minor version from which the database is the source of truth for members, the v2 store has no keys,
/// and the number of learners is configurable.
const WITHOUT_V2: u32 = 6;

/// The data that a takeover will import.
#[derive(Debug)]
pub(super) struct Plan {
    /// The etcd version that wrote the files, such as `3.4`; empty if it is not recorded.
    pub(super) version: String,
    pub(super) database: SnapshotFile,
    pub(super) commands: Commands,
    /// The last entry whose effect is imported.
    pub(super) start: LogStart,
    /// The members and the v2 store at `start`.
    pub(super) replay: Replay,
    pub(super) alarms: BTreeSet<AlarmMember>,
    /// The members at the end of the log.
    pub(super) latest: Cluster,
    /// The cluster's version at `start`, and at the end of the log.
    pub(super) cluster_version: Option<String>,
    pub(super) latest_version: Option<String>,
    /// Whether the v2 store has keys at `start`, or a later entry writes to it.
    pub(super) has_v2_data: bool,
    /// Whether an entry after `start` raises or disarms an alarm.
    pub(super) changes_alarms: bool,
}

impl Plan {
    pub(super) fn read(dir: &DataDir, options: Options) -> Result<Self, String> {
        // Read the database first: if etcd is running, the log must not be older than the database.
        let (mut file, mut applied) = database(&dir.backend())?;
        let mut log = EtcdLog::open(dir.wal())?;
        let commit = log.hard_state.commit.max(applied);
        let snap = EtcdSnap::newest(&dir.snap(), &log.snapshots, commit)?;
        if let Some(snap) = &snap {
            log.discard_through(snap.at);
            if snap.at.index > applied {
                (file, applied) = database(&received_database(dir, snap, applied)?)?;
            }
        }
        let source = Source::open(&file)?;
        let version = source.version()?.unwrap_or_default();
        let has_v2 = minor(&version) < WITHOUT_V2;
        let mut commands = Commands {
            log,
            wal: dir.wal().to_owned(),
            translate: options.translate,
            learners_max: if has_v2 { 1 } else { options.learners_max },
            refused: BTreeSet::new(),
        };
        let mut replay = state_at(&mut commands, &source, snap.as_ref(), applied, has_v2)?;
        let mut start = position(&source, &commands.log, &replay.cluster, applied)?;
        let mut latest = replay.cluster.clone();
        let mut cluster_version = source.cluster_version()?;
        let mut latest_version = cluster_version.clone();
        let mut has_v2_writes = false;
        let mut changes_alarms = false;
        for index in applied.next().through(commands.log.last()) {
            let op = commands.accepted_op(index, &latest)?;
            if let Some(Op::Member(change)) = &op {
                // A change that fails here fails in the same way when it is applied.
                let _ = latest.apply(change);
            }
            if let Some(Op::Cluster(ClusterChange::Version(version))) = &op {
                latest_version = Some(version.clone());
            }
            // etcd 3.4 does not store its consistent index for these entries.
            let outside_database =
                matches!(op, None | Some(Op::Member(_) | Op::Publish { .. } | Op::Cluster(_) | Op::V2(_)));
            if outside_database && index == start.index + 1 && index <= commit {
                op.map_or(Ok(()), |op| replay.apply(&op))?;
                start = position(&source, &commands.log, &replay.cluster, index)?;
                cluster_version.clone_from(&latest_version);
            } else {
                has_v2_writes |= matches!(op, Some(Op::V2(_)));
                changes_alarms |= matches!(op, Some(Op::Alarm { action, .. }) if action != AlarmAction::Get);
            }
        }
        let own = commands.log.metadata.member_id;
        if latest.members().len() > 0 && latest.member(own).is_none() && !latest.is_removed(own) {
            let what = format!(
                "member {own:x} had not finished joining its cluster, or the database is another cluster's"
            );
            return Err(damaged(dir.wal(), &what));
        }
        let alarms = source.alarms()?;
        let has_v2_data = has_v2_writes || replay.v2().is_some_and(|rows| rows.nodes() > 0);
        Ok(Self {
            version,
            database: file,
            commands,
            start,
            replay,
            alarms,
            latest,
            cluster_version,
            latest_version,
            has_v2_data,
            changes_alarms,
        })
    }

    /// Returns the index of the last entry of the new log.
    pub(super) fn last(&self) -> Index {
        self.commands.log.last().max(self.start.index)
    }
}

/// etcd's log, read as commands.
#[derive(Debug)]
pub(super) struct Commands {
    pub(super) log: EtcdLog,
    wal: PathBuf,
    translate: Translate,
    learners_max: usize,
    /// The indexes of learner additions that etcd rejected. etcd checks the limit when it applies an entry,
    /// whereas Cairn checks before it proposes.
    refused: BTreeSet<Index>,
}

impl Commands {
    /// Returns the command of an entry; `None` if the entry has no effect.
    pub(super) fn command(&self, index: Index) -> Result<Option<Command>, String> {
        if self.refused.contains(&index) {
            return Ok(None);
        }
        (self.translate)(self.log.metadata.cluster_id, &self.log.entry(index)?)
            .map_err(|what| damaged(&self.wal, &format!("entry {index} of the log cannot be read: {what}")))
    }

    /// Returns the entry in Cairn's format.
    pub(super) fn entry(&self, index: Index) -> Result<LogEntry, String> {
        let command = self.command(index)?;
        let term = self.log.term(index).ok_or_else(|| format!("the log has no entry {index}"))?;
        let kind = match command.as_ref().map(|command| &command.op) {
            Some(Op::Member(change)) if !matches!(change, MemberChange::Update(..)) => EntryKind::ConfChange,
            _ => EntryKind::Normal,
        };
        Ok(LogEntry {
            term,
            index,
            kind,
            data: command.map_or(Bytes::new(), |command| command.encode().into()),
        })
    }

    /// Returns the entry with etcd's bytes as its data.
    pub(super) fn original(&self, index: Index) -> Result<LogEntry, String> {
        let EtcdEntry { term, index, kind, data } = self.log.entry(index)?;
        let kind = match kind {
            EtcdEntryKind::Normal => EntryKind::Normal,
            EtcdEntryKind::ConfChange => EntryKind::ConfChange,
        };
        Ok(LogEntry { term, index, kind, data })
    }

    /// Returns an entry's operation, unless the entry would exceed the learner limit of `cluster`.
    fn accepted_op(&mut self, index: Index, cluster: &Cluster) -> Result<Option<Op>, String> {
        let op = self.command(index)?.map(|command| command.op);
        let adds_learner = matches!(&op, Some(Op::Member(MemberChange::Add(member))) if member.is_learner);
        if adds_learner && cluster.learners().count() >= self.learners_max {
            self.refused.insert(index);
            return Ok(None);
        }
        Ok(op)
    }
}

/// Returns the minor number of a version; 0 if it is unknown.
pub(super) fn minor(version: &str) -> u32 {
    version.strip_prefix("3.").and_then(|minor| minor.parse().ok()).unwrap_or(0)
}

/// Returns whether a database has no applied entry and no key.
pub(super) fn is_empty(path: &Path) -> Result<bool, String> {
    let (file, applied) = database(path)?;
    Ok(applied == Index::ZERO && Source::open(&file)?.rows("key")?.next().is_none())
}

/// Opens a database and reads its consistent index.
pub(super) fn database(path: &Path) -> Result<(SnapshotFile, Index), String> {
    let file = SnapshotFile::open(path)?;
    let index = Source::open(&file)?.consistent_index()?;
    Ok((file, index))
}

/// Returns the path of a database that the leader had sent, if etcd exited before renaming it.
fn received_database(dir: &DataDir, snap: &EtcdSnap, applied: Index) -> Result<PathBuf, String> {
    let received = dir.snap().join(format!("{:016x}.snap.db", snap.at.index));
    if received.exists() {
        return Ok(received);
    }
    let what = format!("the database has applied entry {applied}, but {} is newer", snap.path.display());
    Err(damaged(&dir.backend(), &what))
}

/// Returns the members and the v2 store after the entry `applied`.
fn state_at(
    commands: &mut Commands,
    source: &Source<'_>,
    snap: Option<&EtcdSnap>,
    applied: Index,
    has_v2: bool,
) -> Result<Replay, String> {
    let cluster_id = commands.log.metadata.cluster_id;
    let stored = stored_cluster(source, cluster_id)?;
    let snapshot_index = snap.map_or(Index::ZERO, |snap| snap.at.index);
    let from_database = !has_v2 && snapshot_index < applied;
    if commands.log.first() > if from_database { applied } else { snapshot_index } + 1 {
        let what = format!(
            "the log starts with entry {}, and no snapshot file covers the earlier entries",
            commands.log.first()
        );
        return Err(damaged(&commands.wal, &what));
    }
    if from_database {
        return Replay::new(stored, None).map_err(String::from);
    }
    let (members, removed, v2) = match snap {
        Some(snap) => {
            let read = v2_import::read_store(&snap.store);
            let store =
                read.map_err(|what| damaged(&snap.path, &format!("the v2 store cannot be read: {what}")))?;
            (store.members, store.removed, store.rows)
        }
        None => (Vec::new(), Vec::new(), v2_import::new_store()),
    };
    let initial = with_omitted_names(cluster(cluster_id, &members, &removed)?, source)?;
    let mut replay = Replay::new(initial.clone(), has_v2.then_some(v2))?;
    for index in snapshot_index.next().through(applied.min(commands.log.last())) {
        if let Some(op) = commands.accepted_op(index, &replay.cluster)? {
            replay.apply(&op)?;
        }
    }
    // The database may list more members: a restore by etcd 3.4 leaves those of the old cluster in it.
    let is_known = |id| initial.member(id).or(stored.member(id)).is_some() || stored.is_removed(id);
    if let Some(member) = replay.cluster.members().find(|member| !is_known(member.id)) {
        return Err(damaged(
            &commands.wal,
            &format!("the log adds member {:x}, which the database does not list", member.id),
        ));
    }
    Ok(replay)
}

/// Returns the members that the database lists.
pub(super) fn stored_cluster(source: &Source<'_>, cluster_id: u64) -> Result<Cluster, String> {
    let (mut members, mut removed) = (Vec::new(), Vec::new());
    for row in source.rows("members")? {
        members.push(rows::decode_member(&row?.1).map_err(|error| source.damaged(error))?);
    }
    for row in source.rows("members_removed")? {
        removed.push(
            rows::parse_member_key(&row?.0)
                .ok_or_else(|| source.damaged("the ID of a removed member is not valid"))?,
        );
    }
    cluster(cluster_id, &members, &removed)
}

/// Returns the index and term of the last entry that the database has applied.
fn position(
    source: &Source<'_>,
    log: &EtcdLog,
    cluster: &Cluster,
    applied: Index,
) -> Result<LogStart, String> {
    if applied == Index::ZERO {
        return Ok(LogStart::default());
    }
    if let Some(term) = log.term(applied) {
        return Ok(LogStart { index: applied, term });
    }
    // In a single-member cluster, releases before 3.4.21 and 3.5.5 could apply an entry before it was in the
    // log.
    if applied > log.last() && cluster.voters().count() == 1 {
        return Ok(LogStart { index: applied, term: log.hard_state.term });
    }
    Err(source
        .damaged(format!(
            "the database has applied entry {applied}, but the log has entries {} to {}: they do \
         not belong together, or a part of the log is lost",
            log.first(),
            log.last()
        ))
        .into())
}
