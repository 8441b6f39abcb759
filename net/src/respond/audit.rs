//! Audit records: which caller did what to which keys, and with what result.
//!
//! All writes and all rejected requests are recorded. Recording never blocks: the [`Audit`] sink accepts a
//! record or drops it.
//!
//! Invariant: a [`Record`] contains no value, password, hash or token, and the sink receives only excerpts of long texts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_client::method::{Method, Trait};
use cairn_core::api::{
    AlarmAction, AuthOp, AuthRequest, MigrationRequest, PrefixOp, PrefixRequest, Request, RequestOp,
    Response, ResponseBody, TxnRequest, V2Request, V2Result, WatchCreateRequest,
};
use cairn_core::caller::Caller;
use cairn_core::error::{Code, Error};
use cairn_core::feature::Feature;
use cairn_core::types::{KeyRange, MemberId};
use cairn_core::v2::Command;

use crate::excerpt;

/// The maximum number of key ranges that a record lists. Further ranges are only counted.
const RANGES_MAX: usize = 16;

/// A sink for audit records.
pub trait Audit: Send + Sync {
    /// Stores a record, or drops it if storing would block.
    fn record(&self, record: Record);
}

/// One line of the audit log.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// When the request arrived.
    pub time: SystemTime,
    /// The authenticated caller.
    pub caller: Caller,
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The equivalent gRPC method, the v2 action, or the HTTP method and path.
    pub method: String,
    /// The keys that the request writes, or tried to read.
    pub ranges: Vec<KeyRange>,
    /// The number of ranges omitted from `ranges`.
    pub more_ranges: usize,
    /// The user, role, member or lease that the request concerns.
    pub subject: Option<String>,
    /// The store's revision after the request.
    pub revision: Option<i64>,
    /// The error, if the request failed.
    pub error: Option<String>,
    /// How long the request took.
    pub duration: Duration,
}

impl Record {
    /// Creates the record of an anonymous request that starts now.
    pub(crate) fn new(method: &str, subject: Option<String>) -> Self {
        Self {
            time: SystemTime::now(),
            caller: Caller::Anonymous,
            address: None,
            method: method.trim_start_matches('/').to_owned(),
            ranges: Vec::new(),
            more_ranges: 0,
            subject,
            revision: None,
            error: None,
            duration: Duration::ZERO,
        }
    }

    /// Creates the record of a request to the node. Also returns whether the request writes.
    pub(crate) fn of_request(request: &Request) -> (Self, bool) {
        let (method, subject, writes) = match (describe(request), request) {
            (Some((method, subject)), _) => {
                (method.row().path, subject, method.has(Trait::Audited) && !only_reads(request))
            }
            (None, Request::V2(V2Request::Change(op))) => match op.command {
                Command::Delete { .. } | Command::CompareAndDelete { .. } => ("v2/Delete", None, true),
                _ => ("v2/Set", None, true),
            },
            (None, _) => ("v2/Get", None, false),
        };
        let mut ranges = Vec::new();
        collect_ranges(request, &mut ranges);
        let more_ranges = ranges.len().saturating_sub(RANGES_MAX);
        ranges.truncate(RANGES_MAX);
        (Self { ranges, more_ranges, ..Self::new(method, subject) }, writes)
    }

    /// Creates the record of a new watcher.
    pub(crate) fn of_watcher(request: &WatchCreateRequest) -> Self {
        let ranges = vec![KeyRange::new(request.key.clone(), request.range_end.clone())];
        Self { ranges, ..Self::new(Method::Watch.row().path, None) }
    }

    /// Bounds every text that a client can choose.
    fn cut(&mut self) {
        if let Caller::User(user) = &self.caller {
            self.caller = Caller::user(&excerpt::name(&user.name), user.auth_revision);
        }
        for text in [&mut self.method].into_iter().chain(&mut self.subject).chain(&mut self.error) {
            *text = excerpt::name(text);
        }
        let mut bytes = 0;
        for range in std::mem::take(&mut self.ranges) {
            // Anybody can send a request that fails, so the keys of such a request also share a bound.
            if self.error.is_some() && bytes >= excerpt::NAME_BYTES_MAX {
                self.more_ranges += 1;
                continue;
            }
            let mut cut = |key: &[u8]| {
                bytes += key.len();
                excerpt::key(key).into()
            };
            self.ranges.push(match range {
                KeyRange::Single(key) => KeyRange::Single(cut(&key)),
                KeyRange::HalfOpen(from, to) => KeyRange::HalfOpen(cut(&from), cut(&to)),
                KeyRange::From(from) => KeyRange::From(cut(&from)),
            });
        }
    }
}

/// The record of a request in progress. It travels with the request and is written when it is dropped.
pub struct Entry {
    log: Arc<dyn Audit>,
    record: Record,
    started: Instant,
    /// Whether the record will be written. False for a read that was not rejected.
    kept: bool,
    ended: bool,
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.record.fmt(f)
    }
}

impl Entry {
    pub(crate) fn new(log: Arc<dyn Audit>, record: Record, kept: bool) -> Self {
        Self { log, record, started: Instant::now(), kept, ended: false }
    }

    /// Ends the request, with its error if it failed.
    pub fn end(mut self, error: Option<&Error>) {
        self.ended = true;
        if let Some(error) = error {
            self.kept |= is_auth_error(error) || *error == Error::TooManyRequests;
            self.record.error = Some(error.to_string());
        }
    }

    /// Ends the request with the node's response.
    pub(crate) fn end_with_response(mut self, result: Result<&Response, &Error>) {
        match result {
            Ok(Response { body: ResponseBody::V2(response), .. }) => {
                if let V2Result::Error(error) = &response.result {
                    self.record.error = Some(error.code.message().to_owned());
                }
            }
            Ok(response) => {
                // The server usually chooses the ID of a new lease, and always that of a new member.
                match &response.body {
                    ResponseBody::LeaseGrant { id, .. } => {
                        self.record.subject = Some(format!("lease {id:x}"))
                    }
                    ResponseBody::MemberAdd { member, .. } => {
                        self.record.subject = Some(format!("member {:x}", member.id))
                    }
                    _ => {}
                }
                self.record.revision = Some(response.header.revision).filter(|revision| *revision > 0)
            }
            Err(_) => {}
        }
        self.end(result.err());
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if !self.ended {
            self.record.error = Some(Error::Stopped.to_string());
        }
        if self.kept {
            self.record.cut();
            let record = std::mem::replace(&mut self.record, Record::new("", None));
            self.log.record(Record { duration: self.started.elapsed(), ..record });
        }
    }
}

/// Returns whether an error concerns the caller's identity or permissions rather than the request.
pub(crate) fn is_auth_error(error: &Error) -> bool {
    let by_permission = matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated);
    by_permission
        || matches!(
            error,
            Error::UserEmpty | Error::UserNotFound | Error::AuthOldRevision | Error::AuthFailed
        )
}

/// Returns whether a request changes nothing although its method can.
fn only_reads(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => cairn_core::mvcc::is_read_only(txn),
        Request::Alarm(alarm) => alarm.action == AlarmAction::Get,
        request => matches!(request, Request::Auth(AuthRequest::Credentials { .. })),
    }
}

/// Returns the method and the subject of a request to the v3 API.
fn describe(request: &Request) -> Option<(Method, Option<String>)> {
    let lease = |id: &i64| Some(format!("lease {id:x}"));
    let member = |id: &MemberId| Some(format!("member {id:x}"));
    Some(match request {
        Request::Range(_) => (Method::Range, None),
        Request::Put(_) => (Method::Put, None),
        Request::DeleteRange(_) => (Method::DeleteRange, None),
        Request::Txn(_) => (Method::Txn, None),
        Request::Compact { .. } => (Method::Compact, None),
        Request::LeaseGrant { id, .. } => (Method::LeaseGrant, lease(id)),
        Request::LeaseRevoke { id } => (Method::LeaseRevoke, lease(id)),
        Request::LeaseKeepAlive { id } => (Method::LeaseKeepAlive, lease(id)),
        Request::LeaseTimeToLive { id, .. } => (Method::LeaseTimeToLive, lease(id)),
        Request::LeaseLeases => (Method::LeaseLeases, None),
        Request::MemberAdd { .. } => (Method::MemberAdd, None),
        Request::MemberRemove { id } => (Method::MemberRemove, member(id)),
        Request::MemberUpdate { id, .. } => (Method::MemberUpdate, member(id)),
        Request::MemberPromote { id } => (Method::MemberPromote, member(id)),
        Request::MemberList { .. } => (Method::MemberList, None),
        Request::Alarm(_) => (Method::Alarm, None),
        Request::Status => (Method::Status, None),
        Request::Defragment => (Method::Defragment, None),
        Request::HashKv { .. } => (Method::HashKv, None),
        Request::Hash => (Method::Hash, None),
        Request::MoveLeader { target } => (Method::MoveLeader, member(target)),
        Request::Snapshot => (Method::Snapshot, None),
        Request::EnableFeature(Feature::Compression) => (Method::CompressionEnable, None),
        Request::EnableFeature(feature) => (Method::FinishConversion, Some(feature.name().to_owned())),
        Request::Downgrade { .. } => (Method::Downgrade, None),
        Request::Auth(auth) => describe_auth(auth),
        Request::V2(_) => return None,
        Request::Migrate(MigrationRequest::Status) => (Method::MigrationStatus, None),
        Request::Migrate(MigrationRequest::Change(_)) => (Method::MigrationApply, None),
        Request::Prefix(PrefixRequest::List) => (Method::PrefixList, None),
        Request::Prefix(PrefixRequest::Change(op)) => {
            let method = match op {
                PrefixOp::Limit { .. } | PrefixOp::Count(_) => Method::PrefixLimit,
                PrefixOp::Unlimit { .. } => Method::PrefixUnlimit,
                PrefixOp::Hold(_) => Method::PrefixHold,
                PrefixOp::Write { .. } => Method::PrefixWrite,
                PrefixOp::Release { .. } => Method::PrefixRelease,
            };
            (method, None)
        }
    })
}

fn describe_auth(request: &AuthRequest) -> (Method, Option<String>) {
    let user = |name: &String| Some(format!("user {name}"));
    let role = |name: &String| Some(format!("role {name}"));
    let both = |name: &String, role: &String| Some(format!("user {name} role {role}"));
    let op = match request {
        AuthRequest::Change(op) => op,
        AuthRequest::Status => return (Method::AuthStatus, None),
        AuthRequest::UserGet { name } => return (Method::UserGet, user(name)),
        AuthRequest::UserList => return (Method::UserList, None),
        AuthRequest::RoleGet { role: name } => return (Method::RoleGet, role(name)),
        AuthRequest::RoleList => return (Method::RoleList, None),
        AuthRequest::Credentials { user: name } => {
            return (Method::Authenticate, user(name));
        }
    };
    let (method, subject) = match op {
        AuthOp::Enable => (Method::AuthEnable, None),
        AuthOp::Disable => (Method::AuthDisable, None),
        AuthOp::UserAdd { name, .. } => (Method::UserAdd, user(name)),
        AuthOp::UserDelete { name } => (Method::UserDelete, user(name)),
        AuthOp::UserChangePassword { name, .. } => (Method::UserChangePassword, user(name)),
        AuthOp::UserGrantRole { user, role } => (Method::UserGrantRole, both(user, role)),
        AuthOp::UserRevokeRole { user, role } => (Method::UserRevokeRole, both(user, role)),
        AuthOp::RoleAdd { name } => (Method::RoleAdd, role(name)),
        AuthOp::RoleDelete { name } => (Method::RoleDelete, role(name)),
        AuthOp::RoleGrantPermission { role: name, .. } => (Method::RoleGrantPermission, role(name)),
        AuthOp::RoleRevokePermission { role: name, .. } => (Method::RoleRevokePermission, role(name)),
        AuthOp::IssueToken { user: name, .. } => (Method::Authenticate, user(name)),
    };
    (method, subject)
}

/// Collects the keys that a request names. For a transaction, these are the keys that it may write or, if it
/// is read-only, the keys that it reads.
fn collect_ranges(request: &Request, ranges: &mut Vec<KeyRange>) {
    match request {
        Request::Range(range) => ranges.push(range.range()),
        Request::Put(put) => ranges.push(KeyRange::Single(put.key.clone())),
        Request::DeleteRange(delete) => ranges.push(delete.range()),
        Request::V2(V2Request::Change(op)) => {
            ranges.push(KeyRange::Single(op.command.path().as_bytes().to_vec().into()))
        }
        Request::Txn(txn) => collect_txn_ranges(txn, cairn_core::mvcc::is_read_only(txn), ranges),
        Request::Prefix(PrefixRequest::Change(op)) => match op.txn() {
            Some(txn) => collect_txn_ranges(txn, false, ranges),
            None => ranges.push(KeyRange::of_prefix(op.prefix())),
        },
        Request::Auth(AuthRequest::Change(AuthOp::RoleGrantPermission { permission, .. })) => {
            ranges.push(permission.range.clone());
        }
        Request::Auth(AuthRequest::Change(AuthOp::RoleRevokePermission { range, .. })) => {
            ranges.push(range.clone());
        }
        _ => {}
    }
}

fn collect_txn_ranges(txn: &TxnRequest, reads: bool, ranges: &mut Vec<KeyRange>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) if reads => ranges.push(range.range()),
            RequestOp::Range(_) => {}
            RequestOp::Put(put) => ranges.push(KeyRange::Single(put.key.clone())),
            RequestOp::DeleteRange(delete) => ranges.push(delete.range()),
            RequestOp::Txn(txn) => collect_txn_ranges(txn, reads, ranges),
        }
    }
}
