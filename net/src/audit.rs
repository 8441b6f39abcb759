//! Audit records: which caller did what to which keys, and with what result.
//!
//! All writes and all rejected requests are recorded. Recording never blocks: the [`Audit`] sink accepts a
//! record or drops it.
//!
//! Invariant: a [`Record`] contains no value, password, hash or token, and the sink receives only excerpts of long texts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use cairn_core::api::{
    AlarmAction, AuthOp, AuthRequest, MigrationRequest, PrefixOp, PrefixRequest, Request, RequestOp,
    Response, ResponseBody, TxnRequest, V2Request, V2Result, WatchCreateRequest,
};
use cairn_core::caller::Caller;
use cairn_core::error::{Code, Error};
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
        let (method, subject, writes) = describe(request);
        let mut ranges = Vec::new();
        collect_ranges(request, &mut ranges);
        let more_ranges = ranges.len().saturating_sub(RANGES_MAX);
        ranges.truncate(RANGES_MAX);
        (Self { ranges, more_ranges, ..Self::new(method, subject) }, writes)
    }

    /// Creates the record of a new watcher.
    pub(crate) fn of_watcher(request: &WatchCreateRequest) -> Self {
        let ranges = vec![KeyRange::new(request.key.clone(), request.range_end.clone())];
        Self { ranges, ..Self::new("etcdserverpb.Watch/Watch", None) }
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

/// Returns the method, the subject, and whether the request changes anything.
fn describe(request: &Request) -> (&'static str, Option<String>, bool) {
    let lease = |id: &i64| Some(format!("lease {id:x}"));
    let member = |id: &MemberId| Some(format!("member {id:x}"));
    match request {
        Request::Range(_) => ("etcdserverpb.KV/Range", None, false),
        Request::Put(_) => ("etcdserverpb.KV/Put", None, true),
        Request::DeleteRange(_) => ("etcdserverpb.KV/DeleteRange", None, true),
        Request::Txn(txn) => ("etcdserverpb.KV/Txn", None, !cairn_core::mvcc::is_read_only(txn)),
        Request::Compact { .. } => ("etcdserverpb.KV/Compact", None, true),
        Request::LeaseGrant { id, .. } => ("etcdserverpb.Lease/LeaseGrant", lease(id), true),
        Request::LeaseRevoke { id } => ("etcdserverpb.Lease/LeaseRevoke", lease(id), true),
        Request::LeaseKeepAlive { id } => ("etcdserverpb.Lease/LeaseKeepAlive", lease(id), false),
        Request::LeaseTimeToLive { id, .. } => ("etcdserverpb.Lease/LeaseTimeToLive", lease(id), false),
        Request::LeaseLeases => ("etcdserverpb.Lease/LeaseLeases", None, false),
        Request::MemberAdd { .. } => ("etcdserverpb.Cluster/MemberAdd", None, true),
        Request::MemberRemove { id } => ("etcdserverpb.Cluster/MemberRemove", member(id), true),
        Request::MemberUpdate { id, .. } => ("etcdserverpb.Cluster/MemberUpdate", member(id), true),
        Request::MemberPromote { id } => ("etcdserverpb.Cluster/MemberPromote", member(id), true),
        Request::MemberList { .. } => ("etcdserverpb.Cluster/MemberList", None, false),
        Request::Alarm(alarm) => ("etcdserverpb.Maintenance/Alarm", None, alarm.action != AlarmAction::Get),
        Request::Status => ("etcdserverpb.Maintenance/Status", None, false),
        Request::Defragment => ("etcdserverpb.Maintenance/Defragment", None, true),
        Request::HashKv { .. } => ("etcdserverpb.Maintenance/HashKV", None, false),
        Request::Hash => ("etcdserverpb.Maintenance/Hash", None, false),
        Request::MoveLeader { target } => ("etcdserverpb.Maintenance/MoveLeader", member(target), true),
        Request::Snapshot => ("etcdserverpb.Maintenance/Snapshot", None, false),
        Request::EnableFeature(feature) => {
            ("migrationpb.Migration/FinishConversion", Some(feature.name().to_owned()), true)
        }
        Request::Downgrade { .. } => ("etcdserverpb.Maintenance/Downgrade", None, true),
        Request::Auth(auth) => describe_auth(auth),
        Request::V2(V2Request::Change(op)) => match op.command {
            Command::Delete { .. } | Command::CompareAndDelete { .. } => ("v2/Delete", None, true),
            _ => ("v2/Set", None, true),
        },
        Request::V2(_) => ("v2/Get", None, false),
        Request::Migrate(MigrationRequest::Status) => ("migrationpb.Migration/Status", None, false),
        Request::Migrate(MigrationRequest::Change(_)) => ("migrationpb.Migration/Apply", None, true),
        Request::Prefix(PrefixRequest::List) => ("prefixpb.Prefixes/List", None, false),
        Request::Prefix(PrefixRequest::Change(op)) => {
            let method = match op {
                PrefixOp::Limit { .. } | PrefixOp::Count(_) => "prefixpb.Prefixes/Limit",
                PrefixOp::Unlimit { .. } => "prefixpb.Prefixes/Unlimit",
                PrefixOp::Hold(_) => "prefixpb.Prefixes/Hold",
                PrefixOp::Write { .. } => "prefixpb.Prefixes/Write",
                PrefixOp::Release { .. } => "prefixpb.Prefixes/Release",
            };
            (method, None, true)
        }
    }
}

fn describe_auth(request: &AuthRequest) -> (&'static str, Option<String>, bool) {
    let user = |name: &String| Some(format!("user {name}"));
    let role = |name: &String| Some(format!("role {name}"));
    let both = |name: &String, role: &String| Some(format!("user {name} role {role}"));
    let op = match request {
        AuthRequest::Change(op) => op,
        AuthRequest::Status => return ("etcdserverpb.Auth/AuthStatus", None, false),
        AuthRequest::UserGet { name } => return ("etcdserverpb.Auth/UserGet", user(name), false),
        AuthRequest::UserList => return ("etcdserverpb.Auth/UserList", None, false),
        AuthRequest::RoleGet { role: name } => return ("etcdserverpb.Auth/RoleGet", role(name), false),
        AuthRequest::RoleList => return ("etcdserverpb.Auth/RoleList", None, false),
        AuthRequest::Credentials { user: name } => {
            return ("etcdserverpb.Auth/Authenticate", user(name), false);
        }
    };
    let (method, subject) = match op {
        AuthOp::Enable => ("etcdserverpb.Auth/AuthEnable", None),
        AuthOp::Disable => ("etcdserverpb.Auth/AuthDisable", None),
        AuthOp::UserAdd { name, .. } => ("etcdserverpb.Auth/UserAdd", user(name)),
        AuthOp::UserDelete { name } => ("etcdserverpb.Auth/UserDelete", user(name)),
        AuthOp::UserChangePassword { name, .. } => ("etcdserverpb.Auth/UserChangePassword", user(name)),
        AuthOp::UserGrantRole { user, role } => ("etcdserverpb.Auth/UserGrantRole", both(user, role)),
        AuthOp::UserRevokeRole { user, role } => ("etcdserverpb.Auth/UserRevokeRole", both(user, role)),
        AuthOp::RoleAdd { name } => ("etcdserverpb.Auth/RoleAdd", role(name)),
        AuthOp::RoleDelete { name } => ("etcdserverpb.Auth/RoleDelete", role(name)),
        AuthOp::RoleGrantPermission { role: name, .. } => {
            ("etcdserverpb.Auth/RoleGrantPermission", role(name))
        }
        AuthOp::RoleRevokePermission { role: name, .. } => {
            ("etcdserverpb.Auth/RoleRevokePermission", role(name))
        }
        AuthOp::IssueToken { user: name, .. } => ("etcdserverpb.Auth/Authenticate", user(name)),
    };
    (method, subject, true)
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
