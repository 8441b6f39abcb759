//! Reads Cairn's files, and decides whether etcd can continue from them. It writes nothing.
//!
//! | Member | etcd's database | etcd's log |
//! |---|---|---|
//! | in a transition | the state that Cairn's database has | all later entries, which carry etcd's bytes |
//! | the only one of its cluster | the state after the whole log, which no other member can contradict | empty |
//! | restored, and never in a quorum | the restored state, at the position that etcd's own restore gives it | empty |

use bytes::Bytes;
use cairn_core::backend::Table;
use cairn_core::command::{Command, Op};
use cairn_core::export::Snapshot;
use cairn_core::feature::Feature;
use cairn_core::mvcc::StoreView;
use cairn_core::node::{
    Confirmation, OfflineState, Recovered, bootstrap_batch, check_continuity, unapplied_log,
};
use cairn_core::start::Plan;
use cairn_core::state::Voters;
use cairn_core::v2::import::MemoryRows;
use cairn_core::wal::{HardState, LogEntry, LogStart, Metadata};

use crate::data_dir::DataDir;
use crate::etcd::log::{EtcdEntry, parse_entry};
use crate::etcd::write::RaftState;
use crate::read_only::{adds_member, require_log_directory};
use crate::records;
use crate::restart::{Outcome, Rehearsal, rehearse};
use crate::root_password;
use crate::shadow::Marker;
use crate::start::Findings;

const REPLACE: &str = "replace this member with cairnctl member replace";
const RESTORE: &str = "restore a snapshot with etcd's own etcdutl";
const UNRESOLVED: &str = "the member has confirmed a \"convert finish\", which may have succeeded. Start Cairn again, and stop it \
                          once the member is healthy";

/// The contents of etcd's files.
pub(super) struct Source {
    pub(super) raft: RaftState,
    /// The state at the start of the log.
    pub(super) rows: Snapshot,
    pub(super) revision: i64,
    pub(super) is_in_transition: bool,
    /// The cluster version of etcd, in a transition.
    pub(super) version: Option<String>,
}

impl Source {
    pub(super) fn read(dir: &DataDir) -> Result<Self, String> {
        let Rehearsal { ids, log, backend, .. } = read_intact(dir)?;
        let applied = check_continuity(backend.clone(), &log)?;
        let has_confirmed =
            Confirmation::of(&log.entries, log.hard_state.commit.max(applied.index)).is_open();
        let log = unapplied_log(log, applied)?;
        let state = OfflineState::open(ids, backend)?;
        let (_, bootstrap) = bootstrap_batch(state.state().cluster());
        // The finish counts even before its commit, because another member may have committed it.
        if state.state().is_in_transition() && !log.entries.iter().any(is_finish) {
            if has_confirmed {
                return Err(UNRESOLVED.to_owned());
            }
            Self::in_transition(ids, &log, state)
        } else if state.state().cluster().members().len() > 1 && is_only_restored(&log, bootstrap) {
            Self::of_restored(ids, &log, state, bootstrap)
        } else {
            Self::of_only_member(dir, ids, &log, state)
        }
    }

    fn in_transition(ids: Metadata, log: &Recovered, mut state: OfflineState) -> Result<Self, String> {
        let cluster = state.state().cluster();
        if cluster.member(ids.member_id).is_none() && !adds_member(&log.entries, ids.member_id) {
            return Err(
                "the member has been removed, or has not finished joining its cluster; start etcd as a new \
                        member with an empty data directory"
                    .to_owned(),
            );
        }
        let voters = Voters::of(cluster);
        let entries = log.entries.iter().map(carried_entry).collect::<Result<_, _>>()?;
        let version = state.state().cluster_version().map(str::to_owned);
        let view = state.pin();
        let revision = view.revision();
        let rows = Snapshot::new(view)?.for_member_of_etcd(&voters)?;
        let raft = RaftState { ids, hard_state: log.hard_state, start: log.log_start, voters, entries };
        Ok(Self { raft, rows, revision, is_in_transition: true, version })
    }

    /// The other members may have been restored by etcd's tool, whose log begins one entry earlier than Cairn's.
    fn of_restored(
        ids: Metadata,
        log: &Recovered,
        mut state: OfflineState,
        start: LogStart,
    ) -> Result<Self, String> {
        let (voters, view) = (Voters::of(state.state().cluster()), state.pin());
        refuse_v2_nodes(&view)?;
        let revision = view.revision();
        let rows = Snapshot::new(view)?.with_raft_state(&voters)?.with_index(start.index);
        let hard_state = HardState { commit: start.index, ..log.hard_state };
        let raft = RaftState { ids, hard_state, start, voters, entries: Vec::new() };
        Ok(Self { raft, rows, revision, is_in_transition: false, version: None })
    }

    fn of_only_member(
        dir: &DataDir,
        ids: Metadata,
        log: &Recovered,
        mut state: OfflineState,
    ) -> Result<Self, String> {
        let before = state.state().lineage().history();
        state.apply_entries(&log.entries)?;
        // Two clusters with default flags have the same IDs, but not the same history. A forced start renames the history.
        let histories = [before, state.state().lineage().history()];
        let of_log = records::identity(dir)?.history;
        if before.is_some() && of_log.is_some() && !histories.contains(&of_log) {
            let log = dir.wal().display();
            return Err(format!("the log in {log} belongs to another data directory; check --wal-dir"));
        }
        let voters = Voters::of(state.state().cluster());
        if voters.voters != [ids.member_id] || !voters.learners.is_empty() {
            let (reason, undo) = match state.state().uses(Feature::Converted) {
                true => ("its log has the finish of the conversion", ""),
                false => (
                    "its cluster is not in a conversion",
                    ". If the others have never left etcd, run cairnctl takeover undo",
                ),
            };
            return Err(format!(
                "the member is not the only one of its cluster, and {reason}, so etcd cannot work with the others; \
                 remove them first, or {RESTORE}{undo}"
            ));
        }
        if state.state().is_migrating() {
            return Err(
                "the member is the target of an unfinished migration, whose source has the data".to_owned()
            );
        }
        let view = state.pin();
        refuse_v2_nodes(&view)?;
        let (revision, start) = (view.revision(), log.last());
        let rows = Snapshot::new(view)?.with_raft_state(&voters)?;
        let hard_state = HardState { commit: start.index, ..log.hard_state };
        let raft = RaftState { ids, hard_state, start, voters, entries: Vec::new() };
        Ok(Self { raft, rows, revision, is_in_transition: false, version: None })
    }
}

/// Verifies all files, and refuses those from which Cairn itself would not serve.
fn read_intact(dir: &DataDir) -> Result<Rehearsal, String> {
    require_log_directory(dir)?;
    let findings = Findings::collect(dir, false)?;
    if findings.decide().map_err(cairn_core::error::Fatal::from)? != Plan::Examine {
        return Err("the member's first start has not finished; delete the data directory".to_owned());
    }
    if let Some(report) = Marker::read(dir)?.report() {
        return Err(format!(
            "the member has stopped serving ({:?}), so its data may differ from etcd's; {REPLACE}",
            report.reason
        ));
    }
    if root_password::pending(dir)?.is_some() {
        return Err("a new password for root waits for the member's next start; start Cairn once".to_owned());
    }
    let rehearsal = rehearse(&findings, false)?;
    match &rehearsal.outcome {
        Outcome::Serves => Ok(rehearsal),
        Outcome::Repairs(damage) | Outcome::ServesReads(damage) | Outcome::ServesNothing(damage) => {
            Err(damage.clone())
        }
    }
}

fn is_finish(entry: &LogEntry) -> bool {
    Command::decode(&entry.data).is_ok_and(|command| command.op == Op::EnableFeature(Feature::Converted))
}

/// Returns an entry of a transition as etcd has it.
fn carried_entry(entry: &LogEntry) -> Result<EtcdEntry, String> {
    let carried = if entry.data.is_empty() { Some(&[][..]) } else { Command::etcd_entry(&entry.data) };
    let carried =
        carried.ok_or_else(|| format!("entry {} of the log has no form for etcd; {REPLACE}", entry.index))?;
    Ok(EtcdEntry { term: entry.term, index: entry.index, ..parse_entry(&entry.data.slice_ref(carried))? })
}

/// Returns whether the log is as a restore has left it. `bootstrap` is the position of a new cluster with the same members.
fn is_only_restored(log: &Recovered, bootstrap: LogStart) -> bool {
    log.entries.is_empty()
        && log.hard_state.term == bootstrap.term
        && log.log_start == LogStart { index: bootstrap.index.next(), ..bootstrap }
}

fn refuse_v2_nodes(view: &StoreView) -> Result<(), String> {
    for row in view.rows(Some((Table::V2, Bytes::new()))) {
        let (Table::V2, key, value) = row? else { break };
        if MemoryRows([(key, value)].into()).nodes() > 0 {
            return Err(format!(
                "the member has keys or users of the v2 API, which would be lost; delete them, or {RESTORE}"
            ));
        }
    }
    Ok(())
}
