//! The checks of a request on its arrival, and the command that a write becomes.

use bytes::Bytes;

use crate::api::{
    AlarmKind, AuthOp, AuthRequest, DowngradeAction, MigrationRequest, PrefixRequest, Request, V2Request,
};
use crate::bolt;
use crate::caller::Caller;
use crate::command::{ClusterChange, Command, Op};
use crate::error::{Error, Fatal};
use crate::mvcc;
use crate::node::Config;
use crate::node::replica::Replica;
use crate::state::parse_version;

/// The maximum number of committed but unapplied entries. Above it, this member rejects writes, as etcd does
/// (`maxGapBetweenApplyAndCommitIndex`).
const BEHIND_MAX: u64 = 5000;
/// How far a migration command may exceed the request size limit. gRPC messages have the same allowance.
const MIGRATION_BYTES: usize = 512 << 10;

/// Validates a new request, and authorizes it if no later step does.
pub(crate) fn check_arrival(
    replica: &Replica,
    caller: &Caller,
    request: &Request,
) -> Result<Result<(), Error>, Fatal> {
    let state = &replica.state;
    if let Some(error) = validate(replica, request).err().or_else(|| state.refuses_request(caller, request)) {
        return Ok(Err(error));
    }
    // A command enables its feature even if it is rejected when applied, so authorize it first.
    let may_enable =
        matches!(request, Request::EnableFeature(_) | Request::Migrate(MigrationRequest::Change(_)));
    // A leader of etcd relies on its followers to authorize these requests. Our leader waits for a read round, because it
    // may have applied less than the follower.
    let is_for_etcd = matches!(request, Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. })
        && state.is_in_transition()
        && !replica.is_leader();
    if is_authorized_on_arrival(request) || is_for_etcd || may_enable && !state.is_migrating() {
        state.permits_request(caller, request)
    } else {
        Ok(Ok(()))
    }
}

/// Runs the stateless validation of a request.
fn validate(replica: &Replica, request: &Request) -> Result<(), Error> {
    let ops_max = replica.config.txn_ops_max;
    match request {
        Request::Range(range) => mvcc::check_range(range),
        Request::Put(put) => mvcc::check_put(put),
        Request::DeleteRange(delete) => mvcc::check_delete_range(delete),
        Request::Txn(txn) => mvcc::check_txn(txn, ops_max),
        Request::Prefix(PrefixRequest::Change(op)) => op.check(ops_max),
        Request::LeaseGrant { ttl, .. } if *ttl > crate::lease::TTL_MAX => Err(Error::LeaseTtlTooLarge),
        // The name is a key in a snapshot file, so a longer one would prevent every backup.
        Request::Auth(AuthRequest::Change(AuthOp::UserAdd { name, .. } | AuthOp::RoleAdd { name }))
            if bolt::text::bytes(name).len() > bolt::write::KEY_BYTES_MAX =>
        {
            Err(Error::RequestTooLarge)
        }
        _ => Ok(()),
    }
}

/// Returns whether a request is authorized against the local state when it arrives, because it is served from
/// that state or has effects before it is applied. Other reads are authorized when they run, and all writes
/// when they are applied.
fn is_authorized_on_arrival(request: &Request) -> bool {
    // No wildcard: a new request that is served locally would otherwise skip its permission check.
    match request {
        Request::MemberList { linearizable } => !linearizable,
        Request::Alarm(alarm) => !matches!(alarm.alarm, Some(AlarmKind::NoSpace | AlarmKind::Corrupt)),
        // A command enables its feature even if it is rejected when applied.
        Request::Prefix(request) => matches!(request, PrefixRequest::Change(_)),
        Request::LeaseLeases
        | Request::Status
        | Request::Snapshot
        | Request::Defragment
        | Request::MoveLeader { .. }
        | Request::Downgrade { .. }
        | Request::MemberAdd { .. }
        | Request::MemberRemove { .. }
        | Request::MemberUpdate { .. }
        | Request::MemberPromote { .. } => true,
        Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compact { .. }
        | Request::LeaseGrant { .. }
        | Request::LeaseRevoke { .. }
        | Request::LeaseKeepAlive { .. }
        | Request::LeaseTimeToLive { .. }
        | Request::HashKv { .. }
        | Request::Hash
        | Request::EnableFeature(_)
        | Request::Auth(_)
        | Request::V2(_)
        | Request::Migrate(_) => false,
    }
}

/// Checks the arguments of a downgrade request.
pub(crate) fn check_downgrade(replica: &Replica, action: DowngradeAction, target: &str) -> Result<(), Error> {
    if action != DowngradeAction::Cancel {
        parse_version(target)?;
    }
    // If the cluster has no version yet, applying this command would set the downgrade target as the
    // initial version.
    replica.state.cluster().version().map(drop).ok_or(Error::DowngradeWithoutVersion)
}

/// Returns whether this member has applied too little to accept a write.
pub(crate) fn is_too_far_behind(replica: &Replica) -> bool {
    replica.consensus.committed() > replica.applied() + BEHIND_MAX
}

/// Returns whether the encoded command of a request exceeds the size limit.
pub(crate) fn is_too_large(config: &Config, request: &Request, data: &Bytes) -> bool {
    // A change that was within the source's request limit is slightly larger in a migration or a revert.
    let more = if matches!(request, Request::Migrate(_) | Request::Prefix(_)) { MIGRATION_BYTES } else { 0 };
    Command::etcd_entry(data).unwrap_or(data).len() > config.request_bytes_max + more
}

/// Returns the bytes that a request may add, if the quota applies to it (etcd's `server/storage/quota.go`).
pub(crate) fn space_needed(request: &Request) -> Option<u64> {
    match request {
        Request::Put(put) => Some(mvcc::put_cost(put) as u64),
        Request::Txn(txn) => match mvcc::txn_cost(txn) {
            0 => None,
            cost => Some(cost as u64),
        },
        Request::Prefix(PrefixRequest::Change(op)) => {
            Some(mvcc::txn_cost(op.txn()?) as u64).filter(|cost| *cost > 0)
        }
        Request::LeaseGrant { .. } => Some(64),
        Request::V2(V2Request::Change(op)) => Some(op.command.space_needed()).filter(|cost| *cost > 0),
        Request::Migrate(MigrationRequest::Change(op)) => Some(op.space_needed()).filter(|cost| *cost > 0),
        _ => None,
    }
}

/// Returns the operation of a write, or `None` for another request.
pub(crate) fn op_of(request: &Request) -> Option<Op> {
    Some(match request.clone() {
        Request::Put(put) => Op::Put(put),
        Request::DeleteRange(delete) => Op::DeleteRange(delete),
        Request::Txn(txn) => Op::Txn(txn),
        Request::Compact { revision, .. } => Op::Compact { revision },
        Request::LeaseGrant { id, ttl } => Op::LeaseGrant { id, ttl },
        Request::LeaseRevoke { id } => Op::LeaseRevoke { id },
        Request::EnableFeature(feature) => Op::EnableFeature(feature),
        Request::Auth(AuthRequest::Change(op)) => Op::Auth(op),
        Request::Downgrade { action, version } => Op::Cluster(match action {
            DowngradeAction::Validate => return None,
            DowngradeAction::Enable => ClusterChange::Downgrade(version),
            DowngradeAction::Cancel => ClusterChange::CancelDowngrade,
        }),
        Request::V2(V2Request::Change(op)) => Op::V2(op),
        Request::Migrate(MigrationRequest::Change(op)) => Op::Migrate(op),
        Request::Prefix(PrefixRequest::Change(op)) => Op::Prefix(op),
        Request::Alarm(alarm) => {
            Op::Alarm { action: alarm.action, member_id: alarm.member_id, alarm: alarm.alarm? }
        }
        _ => return None,
    })
}
