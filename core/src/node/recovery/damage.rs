//! A member whose database is damaged.
//!
//! There is one recovery path, wherever the damage is found: the driver records it and starts the member
//! again. The start examines the whole file ([`diagnose`]) and passes the result to the node as a [`Damage`].
//!
//! A member with peers runs on an empty state until `repair` has fetched a peer's state. It keeps its log, its
//! term and its vote. The damaged file stays in place until the fetched state replaces it atomically.
//!
//! A member without peers has no other copy. It raises the CORRUPT alarm and serves the reads that need no
//! damaged block. It never writes to the damaged file.
//!
//! Invariant: a repaired member serves no client until it has applied a command that it proposed after the
//! repair. That command follows every entry that the member applied before, so no index has to survive the
//! damage.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Recovered, apply_offline, reconcile, unapplied_log};
use crate::api::Member;
use crate::backend::Backend;
use crate::backend::tree::TreeBackend;
use crate::cluster::Cluster;
use crate::command::{Command, MemberChange, Op};
use crate::error::Fatal;
use crate::node::Damage;
use crate::state::{stored_cluster, stored_position};
use crate::types::{Index, MemberId};
use crate::wal::{EntryKind, LogStart, Metadata};

/// Examines a member's whole database. `opened` is the result of opening it for reading, and `log` is the
/// member's log. Returns how the node must start, with the first error if the database is damaged.
pub fn diagnose(
    opened: Result<Arc<TreeBackend>, Fatal>,
    ids: Metadata,
    log: &Recovered,
) -> (Damage, Option<Fatal>) {
    let applied = opened.clone().and_then(|backend| check_continuity(backend, log));
    let verified = opened.clone().and_then(|backend| backend.verify());
    let Some(error) = verified.and(applied.clone()).err() else { return (Damage::Gone, None) };
    let stored = opened.as_ref().ok().and_then(|backend| stored_cluster(&**backend, ids.cluster_id));
    let after = applied.clone().map_or(Index::ZERO, |applied| applied.index);
    let (members, removed) = members_after(stored.unwrap_or_default(), log, after);
    let is_alone = matches!(&members[..], [only] if only.id == ids.member_id);
    // A member that cannot apply its log would serve data that lacks acknowledged writes.
    let replay = || apply_offline(ids, opened?, &unapplied_log(log.clone(), applied?)?.entries);
    (
        if is_alone && replay().is_ok() { Damage::ReadOnly } else { Damage::Lost { members, removed } },
        Some(error),
    )
}

/// Checks that the log has every entry after the backend's applied position, and returns that position.
///
/// # Errors
/// The backend cannot be read, or is older than the log.
pub fn check_continuity(backend: Arc<dyn Backend>, log: &Recovered) -> Result<LogStart, Fatal> {
    let applied = stored_position(backend)?;
    reconcile::check_age(applied, log.log_start).map(|()| applied)
}

/// Returns the members and the removed members after the log's changes above index `applied`. A removal counts only
/// if it is committed.
pub(crate) fn members_after(
    mut cluster: Cluster,
    log: &Recovered,
    applied: Index,
) -> (Vec<Member>, BTreeSet<MemberId>) {
    let mut removed: BTreeSet<MemberId> = cluster.removed().collect();
    for entry in
        log.entries.iter().filter(|entry| entry.index > applied && entry.kind == EntryKind::ConfChange)
    {
        if let Ok(Command { op: Op::Member(change), .. }) = Command::decode(&entry.data)
            && (entry.index <= log.hard_state.commit || !matches!(change, MemberChange::Remove(_)))
        {
            // The cluster below lacks the member if the membership is unreadable.
            if let MemberChange::Remove(id) = change {
                removed.insert(id);
            }
            // A change that fails here also fails when it is applied.
            let _ = cluster.apply(&change);
        }
    }
    (cluster.members().cloned().collect(), removed)
}
