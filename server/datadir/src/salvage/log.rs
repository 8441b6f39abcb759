//! The intact entries of a log that may be damaged.

use std::ops::RangeInclusive;

use cairn_core::command::{Command, Op};
use cairn_core::mvcc::LoggedPuts;
use cairn_core::types::{Index, Term};
use cairn_core::wal::{LogEntry, LogStart, Metadata, Recovered, Remains, Wal, WalOptions};

use crate::data_dir::DataDir;
use crate::read_only::log_copy;

/// What is left of a log.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    pub(super) ids: Metadata,
    /// The entry before the first one, if it is known.
    pub(super) start: Option<LogStart>,
    /// The intact entries in ascending order. Their indexes may have gaps.
    pub(super) entries: Vec<LogEntry>,
    /// The last index that the log is known to have had.
    pub(super) last: Index,
    /// Why the log may have had entries after `last`.
    pub(super) open_end: Option<String>,
}

impl Log {
    pub(super) fn read(dir: &DataDir) -> Self {
        if !dir.wal().exists() {
            let error =
                format!("{} does not exist; pass --from-wal-dir if the member has one", dir.wal().display());
            return Self { open_end: Some(error), ..Self::default() };
        }
        let options = WalOptions { fsync: false, ..crate::miniature::wal_options() };
        let read = || -> Result<Self, String> {
            let error = match Wal::open(log_copy(dir)?, options) {
                // The damaged files of a rebuilt log still have the entries after the gap.
                Ok((wal, log))
                    if wal.superseded().is_some() && log.last().unmet([log.promised]).is_some() =>
                {
                    format!("the member had not yet regained the entries after {}", log.last().index)
                }
                Ok((wal, log)) if wal.superseded().is_some() => {
                    let remains = Remains::read(&log_copy(dir)?).unwrap_or_default();
                    return Ok(Self::intact(log).preceded_by(&remains));
                }
                Ok((_, log)) => return Ok(Self::intact(log)),
                Err(error) => error.to_string(),
            };
            Remains::read(&log_copy(dir)?)
                .map(|remains| Self::damaged(&remains, error))
                .map_err(|e| e.to_string())
        };
        read().unwrap_or_else(|error| Self { open_end: Some(error), ..Self::default() })
    }

    fn intact(mut log: Recovered) -> Self {
        let last = log.last();
        log.entries.retain(|entry| !log.damaged.iter().any(|damaged| damaged.id.index == entry.index));
        let open_end = last
            .unmet([log.promised])
            .map(|_| format!("the member had not yet regained the entries after {}", last.index));
        Self {
            ids: log.metadata,
            start: Some(log.log_start),
            entries: log.entries,
            last: last.index,
            open_end,
        }
    }

    /// Adds the earlier entries that only the damaged files of a rebuilt log have.
    fn preceded_by(mut self, remains: &Remains) -> Self {
        let start = self.start.unwrap_or_default();
        let mut earlier = remains.entries_after(LogStart::default());
        earlier.retain(|entry| entry.index <= start.index && entry.term <= start.term);
        self.entries.splice(..0, earlier);
        self.start = remains.runs.first().map(|run| run.start).or(self.start);
        self
    }

    fn damaged(remains: &Remains, error: String) -> Self {
        let mut found = Self {
            ids: remains.metadata.unwrap_or_default(),
            start: remains.runs.first().map(|run| run.start),
            entries: remains.entries_after(LogStart::default()),
            ..Self::default()
        };
        let Some(end) = remains.exact_end() else {
            let last = found.entries.last().map_or(Index::ZERO, |entry| entry.index);
            return Self { last, open_end: Some(error), ..found };
        };
        // Later entries were replaced, or were never acknowledged.
        found.entries.retain(|entry| entry.index <= end.index);
        Self { last: end.index, ..found }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the log's start if no entry was ever written before it. The first leader has term 2.
    pub(super) fn cluster_start(&self) -> Option<LogStart> {
        self.start.filter(|start| start.term <= Term(1))
    }

    pub(super) fn has_all(&self, indexes: RangeInclusive<Index>) -> bool {
        let count = self.entries.iter().filter(|entry| indexes.contains(&entry.index)).count();
        count as u64 == indexes.end().next().saturating_since(*indexes.start())
    }

    /// Returns whether the log has the entry after `applied`, or has ended there.
    pub(super) fn continues(&self, applied: LogStart) -> bool {
        self.is_complete_after(applied) || self.has_all(applied.index + 1..=applied.index + 1)
    }

    /// Returns whether the log has had the entry at `applied`.
    pub(super) fn reaches(&self, applied: LogStart) -> bool {
        self.last >= applied.index
    }

    /// Returns whether every entry after `applied` is intact.
    pub(super) fn is_complete_after(&self, applied: LogStart) -> bool {
        self.open_end.is_none() && self.has_all(applied.index + 1..=self.last)
    }

    /// Returns the entries to apply to a state at `applied`, and reports the missing entries. Without a position, these are
    /// all entries.
    pub(super) fn after(&self, applied: Option<LogStart>, findings: &mut Vec<String>) -> Vec<LogEntry> {
        let start = applied.unwrap_or_default();
        let mut entries = Vec::new();
        // A snapshot has replaced a log that conflicts with the database.
        if self.entries.iter().any(|entry| {
            entry.index == start.index && entry.term != start.term
                || entry.index > start.index && entry.term < start.term
        }) {
            return entries;
        }
        let (mut next, mut first_gap) =
            (applied.or(self.cluster_start()).unwrap_or_default().index + 1, None);
        let mut lose = |from: Index, to: Index| {
            findings.push(format!("lost: the writes in log entries {from} to {to}, also to users and roles"));
        };
        for entry in self.entries.iter().filter(|entry| entry.index > start.index) {
            if entry.index > next && (applied.is_some() || !entries.is_empty()) {
                lose(next, entry.index - 1);
                first_gap.get_or_insert(entries.len());
            }
            next = entry.index + 1;
            entries.push(entry.clone());
        }
        if next <= self.last {
            lose(next, self.last);
        }
        if let Some(first) = first_gap {
            findings.push(format!(
                "doubtful: {} log entries were applied after lost ones, on which they may have depended",
                entries.len() - first
            ));
        }
        let is_behind = (!self.reaches(start))
            .then(|| format!("the log ends at entry {}, before the database", self.last));
        if let Some(error) = self.open_end.as_ref().or(is_behind.as_ref()) {
            findings
                .push(format!("lost: any change that was only in the log, also to users and roles: {error}"));
        }
        entries
    }

    /// Empties the entries that change users, roles or the authentication status.
    pub(super) fn discard_auth(&mut self) {
        for entry in &mut self.entries {
            if Command::decode(&entry.data).is_ok_and(|command| matches!(command.op, Op::Auth(_))) {
                entry.data.clear();
            }
        }
    }

    /// Returns the puts in the entries up to index `applied`.
    pub(super) fn puts(&self, applied: Index) -> LoggedPuts {
        let mut puts = LoggedPuts::default();
        for entry in self.entries.iter().take_while(|entry| entry.index <= applied) {
            match Command::decode(&entry.data).map(|command| command.op) {
                Ok(Op::Put(put)) => puts.put(&put),
                Ok(Op::DeleteRange(delete)) => puts.delete(&delete),
                Ok(Op::Txn(txn) | Op::Prefix(cairn_core::api::PrefixOp::Write { txn, .. })) => puts.txn(&txn),
                _ => {}
            }
        }
        puts
    }
}
