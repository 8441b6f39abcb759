//! `--force-new-cluster`: turns a member of a permanently lost cluster into a single-member cluster.
//!
//! This runs before the node starts, on the recovered log and the backend. It returns the entries to append
//! and make durable, and the membership changes when those entries are applied. It removes no applied data,
//! and may be repeated. Each run begins another history, even for a member that is already alone.
//!
//! Unlike etcd, it keeps entries that are not known to be committed. Cairn persists the commit index only
//! with the next append, so the last entries before a crash may have been acknowledged. A leader elected with
//! this log would commit them too.
//!
//! Invariant: the added entries have a new term, as if this member had elected itself, so no other member can
//! have different entries with the same index and term.

use std::sync::Arc;

use super::{Recovered, reconcile};
use crate::backend::Backend;
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::command::{ClusterChange, Command, CommandId, MemberChange, Op};
use crate::error::Fatal;
use crate::identity::{Change, HistoryId};
use crate::node::Config;
use crate::start::Refusal;
use crate::state::Replicated;
use crate::types::{Index, MemberId, Term};
use crate::wal::{Append, EntryKind, HardState, LogEntry, Metadata};

/// Rewrites `recovered` so that the member starts as the only member. Returns the append that must be durable
/// before the start. `boot` is the number of that start.
///
/// # Errors
/// The backend cannot be read or does not match the log, or this member is not part of the stored cluster.
pub fn force_new_cluster(
    ids: Metadata,
    boot: u64,
    recovered: &mut Recovered,
    backend: Arc<dyn Backend>,
) -> Result<Append, Fatal> {
    let options = Config::new(ids.member_id, ids.cluster_id, 0, 0).state_options();
    let state = Replicated::open(backend, options)?;
    let (mut log, first) = reconcile::recover_log(std::mem::take(recovered), state.applied())?;
    if let Some(damaged) = log.damaged.first() {
        return Err(damaged.error().into());
    }
    // The flag may be left over from a recovery. The members that have the data would exit as removed.
    if log.awaits_first_snapshot() && !state.has_data() {
        let detail =
            "this member has not received its data yet; --force-new-cluster needs an intact database";
        return Err(Refusal::ForcedWithoutDatabase.because(detail).into());
    }
    let mut cluster = state.cluster().clone();
    let kept = entries_to_keep(&log, state.applied().index, &mut cluster, ids.member_id);
    let own = cluster.member(ids.member_id).ok_or_else(|| {
        Fatal::other(format!(
            "member {:x} is not a member of the cluster that its data describes: it never joined it or was \
             removed from it, so this data cannot become a new cluster",
            ids.member_id
        ))
    })?;

    let mut changes = Vec::new();
    // Without a cluster version, the history has no name yet, and gets one with that version.
    if cluster.version().is_some() {
        changes.push(Change::Fork(HistoryId::draw(own.id, boot)).into());
    }
    if own.is_learner {
        // Promote before removing the voters, because a cluster without a voter cannot commit.
        changes.push(Op::Member(MemberChange::Promote(own.id)));
    }
    let others = cluster.members().filter(|member| member.id != own.id);
    changes.extend(others.map(|member| Op::Member(MemberChange::Remove(member.id))));
    let term = log.hard_state.term.max(log.promised.map_or(Term::ZERO, |promised| promised.term)).next();
    let first_index = log.log_start.index + 1 + kept as u64;
    let entries: Vec<LogEntry> = first_index
        .through(Index::MAX)
        .zip(changes)
        .map(|(index, change)| entry(term, index, change))
        .collect();

    if !entries.is_empty() {
        log.hard_state.term = term;
        log.hard_state.vote = ids.member_id;
    }
    log.entries.truncate(kept);
    log.entries.extend(entries.iter().cloned());
    log.hard_state.commit = log.log_start.index + log.entries.len() as u64;
    let append = Append {
        log_start: first.and_then(|append| append.log_start),
        entries,
        hard_state: Some(log.hard_state),
        promised: None,
    };
    log.promised = log.last().unmet([log.promised]);
    *recovered = log;
    Ok(append)
}

/// Returns the number of entries to keep: all of them, or those before a possibly uncommitted removal of this
/// member. Advances `cluster` from index `applied` to the last kept entry.
fn entries_to_keep(log: &Recovered, applied: Index, cluster: &mut Cluster, own: MemberId) -> usize {
    let HardState { commit, .. } = log.hard_state;
    for (position, entry) in log.entries.iter().enumerate() {
        if entry.index <= applied {
            continue;
        }
        let change = match Command::decode(&entry.data).map(|command| command.op) {
            Ok(Op::Member(change)) => change,
            Ok(Op::Cluster(ClusterChange::Version(version))) if cluster.version().is_none() => {
                cluster.set_version(&version);
                continue;
            }
            _ => continue,
        };
        if entry.index > commit && change == MemberChange::Remove(own) {
            return position;
        }
        // A change that fails here also fails when it is applied.
        let _ = cluster.apply(&change);
    }
    log.entries.len()
}

fn entry(term: Term, index: Index, op: Op) -> LogEntry {
    let kind = if matches!(op, Op::Member(_)) { EntryKind::ConfChange } else { EntryKind::Normal };
    // No client waits for this command, so it has the zero ID.
    let command = Command { id: CommandId::default(), caller: Caller::Internal, op };
    LogEntry { term, index, kind, data: command.encode().into() }
}
