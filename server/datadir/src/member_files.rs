//! Reads the database and the WAL of a member that may be running, without writing to either.
//!
//! The database is opened first, and the member keeps the blocks of that commit (`BackendFile::read_only`).
//! The WAL is read afterwards, so it has every write that was acknowledged before. Checksums cover both
//! files: a conflict with the member, such as a recycled segment, is an error and leads to another attempt.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::backend::Backend as _;
use cairn_core::backend::tree::TreeBackend;
use cairn_core::command::{Command, Op};
use cairn_core::error::Fatal;
use cairn_core::identity::{DirectoryId, Return};
use cairn_core::mvcc::{Store, StoreView};
use cairn_core::node::{Recovered, applied_position, apply_offline, unapplied_log};
use cairn_core::state::{lineage_of, stored_cluster};
use cairn_core::types::Index;
use cairn_core::wal::{EntryKind, LogStart, Metadata, TailReport};

use crate::data_dir::DataDir;
use crate::position::Position;
use crate::read_only::{check_owner, open_read_only, read_log, refuse_etcd};
use crate::records;

const ATTEMPTS_MAX: u32 = 20;
/// The delay grows by this much with each attempt, so that the member notices that the previous attempt has
/// ended.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A consistent state of a member's files.
pub(crate) struct MemberFiles {
    pub(crate) ids: Metadata,
    pub(crate) backend: Arc<TreeBackend>,
    /// The entries that the database lacks.
    pub(crate) log: Recovered,
    /// The damage that has cost entries which the member may have acknowledged.
    pub(crate) loss: Option<String>,
    /// The terms of the whole log; see [`Position`].
    terms: Vec<LogStart>,
    has_lost_data: bool,
    directory: Option<DirectoryId>,
}

impl MemberFiles {
    /// Runs `work` on the files until it succeeds or fails twice in the same way.
    pub(crate) fn read<T>(dir: &DataDir, work: impl Fn(Self) -> Result<T, Fatal>) -> Result<T, Fatal> {
        if !dir.has_member() {
            return Err(Fatal::other(format!("{} is not a member's data directory", dir.root().display())));
        }
        refuse_etcd(dir)?;
        let mut previous = Fatal::other("");
        for attempt in 0..ATTEMPTS_MAX {
            std::thread::sleep(RETRY_PAUSE * attempt);
            match Self::open(dir).and_then(&work) {
                Err(error) if error != previous => previous = error,
                result => return result,
            }
        }
        Err(Fatal::other(format!(
            "the files kept changing; use snapshot save, or stop the member (last error: {previous})"
        )))
    }

    fn open(dir: &DataDir) -> Result<Self, Fatal> {
        let described = |error: Fatal| error.context(dir.root().display());
        let backend = open_read_only(dir)?;
        let log = read_log(dir)?;
        check_owner(dir, log.metadata.member_id, &*backend.view().map_err(described)?)?;
        let view = Store::open(backend.clone()).map_err(described)?.view();
        let applied = applied_position(&view).map_err(described)?;
        let (ids, tail, whole) = (log.metadata, log.tail.clone(), Recovered::from(log));
        let log = unapplied_log(whole.clone(), applied).map_err(described)?;
        let loss = match tail {
            TailReport::Rebuilt { damage } if log.promised.is_some() => {
                Some(format!("the log in {} has lost entries: {damage}", dir.wal().display()))
            }
            _ => None,
        };
        // A running member's writes can look like damage.
        if let Some(loss) = loss.as_ref().filter(|_| dir.is_in_use()) {
            return Err(Fatal::corrupt(loss));
        }
        // The entries before a snapshot may belong to another history.
        let terms = match whole.entries.iter().any(|entry| entry.position() == applied) {
            true => Position::terms_of(whole.log_start, whole.entries.iter()),
            false => Position::terms_of(applied, log.entries.iter()),
        };
        let directory = records::identity(dir)?.directory;
        let has_lost_data = records::refusal(dir)?.is_some_and(|(record, _)| {
            record.concerns_log(directory) && record.lacked.is_none_or(|lacked| whole.last().index < lacked)
        });
        Ok(Self { ids, backend, log, loss, terms, has_lost_data, directory })
    }

    /// Returns the state after the last entry of the log.
    pub(crate) fn state(&self, dir: &DataDir) -> Result<StoreView, Fatal> {
        if self.log.log_start.index == Index::ZERO && self.log.entries.is_empty() {
            return Err(Fatal::other(format!(
                "the member in {} has not received any data",
                dir.root().display()
            )));
        }
        apply_offline(self.ids, self.backend.clone(), &self.log.entries)
    }

    /// Returns where the log ends.
    pub(crate) fn position(&self) -> Result<Position, Fatal> {
        let mut cluster = stored_cluster(&*self.backend, self.ids.cluster_id)
            .ok_or_else(|| Fatal::corrupt("the members are unreadable"))?;
        let committed = self.log.hard_state.commit;
        let parts =
            self.log.entries.split_at(self.log.entries.partition_point(|entry| entry.index <= committed));
        let voters = <[_; 2]>::from(parts).map(|entries| {
            for entry in entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange) {
                if let Ok(Command { op: Op::Member(change), .. }) = Command::decode(&entry.data) {
                    // A change that fails here also fails when it is applied.
                    let _ = cluster.apply(&change);
                }
            }
            cluster.voters().map(|member| member.id).collect()
        });
        // A state that cannot be computed is the concern of the caller that needs it.
        let state = apply_offline(self.ids, self.backend.clone(), parts.0).ok();
        let lineage = state.as_ref().and_then(|state| lineage_of(state).ok()).unwrap_or_default();
        let mut directories = lineage.directories().clone();
        directories.extend(parts.1.iter().filter_map(Return::of_entry).map(|it| (it.member, it.directory)));
        Ok(Position {
            directory: self.directory.or(lineage.directory(self.ids.member_id)),
            directories,
            history: lineage.history().zip(state.map(|state| state.revision())),
            lineage,
            has_lost_data: self.has_lost_data,
            ids: self.ids,
            committed,
            promised: self.log.promised,
            terms: self.terms.clone(),
            voters,
        })
    }
}
