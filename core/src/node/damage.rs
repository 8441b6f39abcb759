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

use super::{AuthUpdate, Damage, Node, NodeEvent, Output, Recovered, apply_offline, snapshot, unapplied_log};
use crate::api::{
    AlarmAction, AlarmKind, AlarmMember, AlarmRequest, Member, MigrationRequest, Request, ResponseBody,
    V2Request,
};
use crate::backend::Backend;
use crate::backend::tree::TreeBackend;
use crate::cluster::Cluster;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::mvcc;
use crate::planted::{self, Bug};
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
    snapshot::check_age(applied, log.log_start).map(|()| applied)
}

/// Returns the members and the removed members after the log's changes above index `applied`. A removal counts only
/// if it is committed.
pub(super) fn members_after(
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

impl Node {
    /// Returns whether this member serves from a damaged database. A failed read then fails only its request.
    pub fn is_read_only(&self) -> bool {
        matches!(self.config.damage, Some(Damage::ReadOnly))
    }

    /// Returns whether this member refuses all clients, because its database is being repaired.
    pub fn is_recovering(&self) -> bool {
        self.config.damage.is_some() && !self.is_read_only() && !planted::on(Bug::RepairServesEarly)
    }

    /// Returns whether a peer was removed, also while this member has no state.
    pub(super) fn is_removed(&self, peer: MemberId) -> bool {
        self.state.cluster().is_removed(peer)
            || matches!(&self.config.damage, Some(Damage::Lost { removed, .. }) if removed.contains(&peer) && self.lacks_state())
    }

    /// Prepares a member that starts without its state.
    pub(super) fn start_without_state(&mut self, members: Vec<Member>) {
        // The users are unknown, so routes that need no user while authentication is off must stay closed.
        self.emit(Output::Auth(AuthUpdate::State { enabled: true, revision: 0 }));
        let own = self.config.member_id;
        for Member { id, peer_urls, .. } in members.into_iter().filter(|member| member.id != own) {
            self.peers.insert(id, peer_urls.clone());
            self.emit(Output::SetPeer { id, urls: peer_urls });
        }
    }

    /// Ends the recovery if this run of the member proposed the applied command.
    pub(super) fn finish_recovery(&mut self, id: CommandId) {
        let is_own = id.origin == self.config.member_id && id.boot == self.config.boot;
        if is_own && !self.is_read_only() && self.config.damage.take().is_some() {
            self.event(NodeEvent::DatabaseRepaired { index: self.state.applied().index });
        }
    }

    /// Returns the response to a request that the damage keeps from running.
    pub(super) fn damage_response(&self, request: &Request) -> Option<Result<ResponseBody, Error>> {
        if self.is_read_only() {
            return needs_intact_database(request).then_some(Err(Error::Corrupt));
        }
        self.is_recovering().then(|| match (request, self.unreplicated_alarm()) {
            (Request::Alarm(AlarmRequest { action: AlarmAction::Get, .. }), Some(alarm)) => {
                Ok(ResponseBody::Alarm { alarms: vec![alarm] })
            }
            _ => Err(Error::Repairing),
        })
    }

    /// Returns the alarm of a member that has neither a state nor a peer, and so cannot commit an alarm.
    pub(super) fn unreplicated_alarm(&self) -> Option<AlarmMember> {
        let is_alone = self.peers.is_empty() && self.connected.is_empty();
        (is_alone && self.lacks_state())
            .then_some(AlarmMember { member_id: self.config.member_id, alarm: AlarmKind::Corrupt })
    }

    /// Runs once per tick.
    pub(super) fn raise_damage_alarm(&mut self) {
        let (member_id, alarm) = (self.config.member_id, AlarmKind::Corrupt);
        if self.is_read_only()
            && self.is_leader()
            && !self.state.alarms().any(|active| active == AlarmMember { member_id, alarm })
        {
            self.propose_internal(Op::Alarm { action: AlarmAction::Activate, member_id, alarm });
        }
    }

    /// Handles a failure of a request that has changed nothing and is not in the table of pending requests.
    pub(super) fn fail_read(&mut self, id: u64, fatal: Fatal) {
        if self.is_read_only() { self.reply(id, Err(Error::Corrupt)) } else { self.fail(fatal) }
    }
}

/// Returns whether a request changes more than the users and tokens, or reads the whole database on the node.
fn needs_intact_database(request: &Request) -> bool {
    match request {
        Request::Range(_)
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::LeaseLeases
        | Request::MemberList { .. }
        | Request::Status
        | Request::Snapshot
        | Request::Auth(_)
        | Request::Migrate(MigrationRequest::Status) => false,
        Request::Txn(txn) => !mvcc::is_read_only(txn),
        Request::Alarm(alarm) => alarm.action != AlarmAction::Get && alarm.alarm.is_some(),
        Request::V2(request) => matches!(request, V2Request::Change(_)),
        _ => true,
    }
}
