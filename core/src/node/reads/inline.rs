//! The reads that are small enough to run on the node's thread, if their blocks are in memory.

use crate::api::{
    AlarmAction, AlarmMember, AuthRequest, AuthResponse, CompareTarget, RangeRequest, Request, RequestOp,
    ResponseBody, TxnRequest,
};
use crate::backend::no_wait;
use crate::error::{Error, Fatal};
use crate::mvcc::{Bounded, RangeOutcome, StoreView, has_ranges};
use crate::node::replica::Replica;
use crate::node::v2;

/// The limits of a small transaction: the number of its compares and ranges, and the size of its keys and values.
const TXN_STEPS_MAX: usize = 16;
const TXN_BYTES_MAX: usize = 64 << 10;

/// The result of a read, or `None` if the read is too large.
type Small = Option<Result<ResponseBody, Error>>;

/// The outcome of an attempt to read on the node's thread.
pub(crate) enum Attempt {
    Done(Result<ResponseBody, Error>),
    /// The read visits many rows.
    Large,
    /// The read needs a block that is not in memory.
    Cold,
}

/// Runs a read inline, unless it needs another thread.
pub(crate) fn try_read(replica: &Replica, request: &Request) -> Result<Attempt, Fatal> {
    // This read needs more of the state than a view has.
    if let Request::Migrate(_) = request {
        return Ok(Attempt::Done(Ok(ResponseBody::Migration(replica.state.migration_status()?))));
    }
    Ok(match no_wait::attempt(|| read_small(replica, request))? {
        Some(Some(result)) => Attempt::Done(result),
        Some(None) => Attempt::Large,
        None => Attempt::Cold,
    })
}

/// Runs a small range or transaction.
pub(super) fn read_keys(view: &StoreView, request: &Request, rows_max: usize) -> Result<Small, Fatal> {
    Ok(match request {
        Request::Range(range) if !is_later_page(range, rows_max) => {
            match view.range(range, Some(rows_max))? {
                Ok(RangeOutcome::TooLarge) => None,
                Ok(RangeOutcome::Done(response)) => Some(Ok(ResponseBody::Range(response))),
                Err(error) => Some(Err(error)),
            }
        }
        Request::Txn(txn) if is_small(txn, rows_max) => match view.txn_within(txn, TXN_BYTES_MAX)? {
            Ok(Bounded::TooLarge(_)) => None,
            Ok(Bounded::Complete(response)) => Some(Ok(ResponseBody::Txn(response))),
            Err(error) => Some(Err(error)),
        },
        _ => None,
    })
}

/// Returns whether a transaction has only a few steps, each on one current key. A compared value may be large.
fn is_small(txn: &TxnRequest, rows_max: usize) -> bool {
    txn.compare.len() + txn.success.len().max(txn.failure.len()) <= TXN_STEPS_MAX.min(rows_max)
        && txn.compare.iter().all(|compare| !matches!(compare.target, CompareTarget::Value(_)))
        && txn.success.iter().chain(&txn.failure).all(|op| matches!(op, RequestOp::Range(_)))
        && !has_ranges(txn)
}

fn read_small(replica: &Replica, request: &Request) -> Result<Small, Fatal> {
    Ok(Some(match request {
        Request::Range(_) | Request::Txn(_) => {
            return read_keys(&replica.state.store().view(), request, replica.config.inline_rows_max);
        }
        Request::Hash | Request::HashKv { .. } => return Ok(None),
        Request::V2(get) => return Ok(v2::try_get(replica, get)?.map(Ok)),
        Request::MemberList { .. } => Ok(ResponseBody::Members { members: replica.state.members() }),
        Request::Alarm(alarm) => {
            assert_eq!(alarm.action, AlarmAction::Get, "other actions are proposed");
            let wanted = |found: &AlarmMember| {
                (alarm.member_id.is_none() || alarm.member_id == found.member_id)
                    && alarm.alarm.is_none_or(|kind| kind == found.alarm)
            };
            Ok(ResponseBody::Alarm { alarms: replica.state.alarms().filter(wanted).collect() })
        }
        Request::Downgrade { version, .. } => replica.state.check_downgrade(version),
        Request::Auth(auth) => read_auth(replica, auth),
        Request::LeaseTimeToLive { id: lease, keys } => {
            let Some(result) = lease_time_to_live(replica, *lease, *keys)? else { return Ok(None) };
            result
        }
        other => unreachable!("{other:?} does not wait for a read index"),
    }))
}

/// Returns whether a range continues a list whose pages have more than `rows_max` rows. An attempt would mostly fail.
pub(super) fn is_later_page(range: &RangeRequest, rows_max: usize) -> bool {
    range.key.ends_with(&[0])
        && range.key.len() > 1
        && usize::try_from(range.limit).is_ok_and(|limit| limit > rows_max)
}

/// Serves a time-to-live request inline. Returns `None` if it needs another thread.
fn lease_time_to_live(replica: &Replica, lease: i64, keys: bool) -> Result<Small, Fatal> {
    if !replica.is_leader() {
        return Ok(Some(Err(Error::LeaderChanged)));
    }
    let Some((granted_ttl, ttl)) = replica.state.lessor().time_to_live(lease, replica.now) else {
        let keys = Vec::new();
        return Ok(Some(Ok(ResponseBody::LeaseTimeToLive { id: lease, ttl: -1, granted_ttl: 0, keys })));
    };
    let keys_max = Some(replica.config.inline_rows_max);
    let keys =
        if keys { replica.state.store().view().lease_keys(lease, keys_max)? } else { Some(Vec::new()) };
    Ok(keys.map(|keys| Ok(ResponseBody::LeaseTimeToLive { id: lease, ttl, granted_ttl, keys })))
}

/// Serves a read-only auth request.
fn read_auth(replica: &Replica, request: &AuthRequest) -> Result<ResponseBody, Error> {
    let auth = replica.state.auth();
    let response = match request {
        AuthRequest::Status => AuthResponse::Status { enabled: auth.is_enabled(), revision: auth.revision() },
        AuthRequest::UserGet { name } => {
            let user = auth.user(name).ok_or(Error::UserNotFound)?;
            AuthResponse::User { roles: user.roles.iter().cloned().collect() }
        }
        AuthRequest::UserList => AuthResponse::Users(auth.users().map(|(name, _)| name.clone()).collect()),
        AuthRequest::RoleGet { role } => AuthResponse::Role { permissions: auth.permissions(role)? },
        AuthRequest::RoleList => AuthResponse::Roles(auth.roles().map(|(name, _)| name.clone()).collect()),
        AuthRequest::Credentials { .. } if !auth.is_enabled() => return Err(Error::AuthNotEnabled),
        AuthRequest::Credentials { user } => {
            let user = auth.user(user).ok_or(Error::AuthFailed)?;
            AuthResponse::Credentials { hash: user.password.clone(), revision: auth.revision() }
        }
        // Authentication was never used, so it is off.
        AuthRequest::Change(_) => AuthResponse::Changed,
    };
    Ok(ResponseBody::Auth(response))
}
