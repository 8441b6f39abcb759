//! Translates entries of etcd's Raft log into Cairn's commands, for a member that takes over an etcd data
//! directory or runs beside etcd.
//!
//! Each member translates its own copy of the log, so the result depends only on the entry: no clock,
//! randomness or configuration. The commands carry an ID that marks them as translated
//! (`core/src/state/translated.rs` and `transition.rs`).
//!
//! Invariant: a command has the same effect as the entry has in etcd, or the translation fails with a reason.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bcrypt::Version;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{AuthOp, Member, Secret, V2Op};
use cairn_core::bolt::message::fields;
use cairn_core::bolt::rows::decode_member;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, MemberChange, Op};
use cairn_core::types::{Index, KeyRange, MemberId, Term};
use cairn_core::v2::import::{read_attributes, translate_path};
use cairn_core::v2::{Command as V2Command, Expected};
use sha2::{Digest as _, Sha256};

use super::{alarm_request, delete_range_request, permission, put_request, txn_request};
use pb::conf_change::ConfChangeType;

/// The request fields that etcd 3.7 knows. Any other field comes from a later version and must not be
/// ignored.
const KNOWN_FIELDS: [std::ops::RangeInclusive<u64>; 8] =
    [1..=11, 100..=100, 1000..=1000, 1011..=1013, 1100..=1107, 1200..=1204, 1300..=1302, 9900..=9900];
/// The methods of the v2 API. They identify an entry that is a bare v2 request.
const V2_METHODS: [&[u8]; 5] = [b"PUT", b"POST", b"DELETE", b"QGET", b"SYNC"];
/// etcd's default cost. Passwords are hashed here only if etcd 3.4 has left a plain password in the log.
const BCRYPT_COST: u32 = 10;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The position of an entry, which is the same on every member.
#[derive(Clone, Copy, Debug)]
pub struct EntryPosition {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

/// Why an entry is translated.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Takeover(EntryPosition),
    Transition { bcrypt_cost: u32 },
}

/// Translates a membership change.
///
/// # Errors
/// The bytes are not a valid membership change.
pub fn conf_change(data: &[u8]) -> Result<Command, String> {
    conf_change_in_transition(data).map(|command| Command { id: CommandId::ETCD, ..command })
}

/// Like [`conf_change`], and keeps the entry's request ID.
///
/// # Errors
/// As [`conf_change`].
pub fn conf_change_in_transition(data: &[u8]) -> Result<Command, String> {
    let change: pb::ConfChange = decode(data)?;
    let id = CommandId::of_etcd(change.id);
    let member = || -> Result<Member, String> {
        let member = decode_member(&change.context)?;
        if member.id == MemberId(change.node_id) {
            Ok(member)
        } else {
            Err("the change names two different members".to_owned())
        }
    };
    let change = match ConfChangeType::try_from(change.r#type).map_err(|error| error.to_string())? {
        ConfChangeType::AddNode if is_promotion(&change.context)? => {
            MemberChange::Promote(MemberId(change.node_id))
        }
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => MemberChange::Add(member()?),
        ConfChangeType::RemoveNode => MemberChange::Remove(MemberId(change.node_id)),
        ConfChangeType::UpdateNode => MemberChange::Update(MemberId(change.node_id), member()?.peer_urls),
    };
    Ok(Command { id, caller: Caller::Internal, op: Op::Member(change) })
}

fn decode<M: prost::Name + Default>(data: &[u8]) -> Result<M, String> {
    cairn_client::nesting::decode(data.to_vec().into()).map_err(|error| error.to_string())
}

fn is_promotion(context: &[u8]) -> Result<bool, String> {
    #[derive(serde::Deserialize)]
    struct Context {
        #[serde(rename = "isPromote", default)]
        is_promote: bool,
    }
    serde_json::from_slice(context).map(|read: Context| read.is_promote).map_err(|error| error.to_string())
}

/// Translates a normal entry. Returns `None` if the entry changes nothing.
///
/// # Errors
/// The bytes are not a request of etcd 3.4 to 3.7.
pub fn request(position: EntryPosition, data: &[u8]) -> Result<Option<Command>, String> {
    translate(Purpose::Takeover(position), data)
}

/// Like [`request`], and keeps the entry's request ID and a login. etcd 3.4's plain passwords are hashed with `bcrypt_cost`.
///
/// # Errors
/// As [`request`].
pub fn request_in_transition(data: &[u8], bcrypt_cost: u32) -> Result<Option<Command>, String> {
    translate(Purpose::Transition { bcrypt_cost }, data)
}

fn translate(purpose: Purpose, data: &[u8]) -> Result<Option<Command>, String> {
    let translated = |request_id, caller, op| match purpose {
        Purpose::Takeover(_) => Command { id: CommandId::ETCD, caller, op },
        Purpose::Transition { .. } => Command { id: CommandId::of_etcd(request_id), caller, op },
    };
    let v2 = |request: pb::V2Request| {
        let id = request.id;
        v2_request(request).map(|op| op.map(|op| translated(id, Caller::Internal, op)))
    };
    if data.is_empty() {
        return Ok(None);
    }
    let mut unknown = None;
    let mut is_v2 = false;
    fields(data, |field, value| {
        if !KNOWN_FIELDS.iter().any(|known| known.contains(&field)) {
            unknown.get_or_insert(field);
        }
        is_v2 |= field == 2
            && V2_METHODS.iter().any(|method| value == cairn_core::bolt::message::Field::Bytes(method));
    })?;
    if is_v2 {
        return v2(decode(data)?);
    }
    if let Some(field) = unknown {
        return Err(format!("the entry contains field {field}, which is not defined in etcd 3.7"));
    }
    let request: pb::InternalRaftRequest = decode(data)?;
    let header = request.header.clone().unwrap_or_default();
    let user = |revision| match header.username.as_str() {
        "" => Caller::Anonymous,
        name => Caller::user(name, revision),
    };
    let translated = |caller, op| translated(header.id, caller, op);
    // A login without a simple token is for a JWT, which needs no entry.
    let login = request.authenticate.clone().filter(|login| !login.simple_token.is_empty());
    Ok(if let Some(request) = request.v2 {
        v2(request)?
    } else if let (Some(login), Purpose::Transition { .. }) = (login, purpose) {
        let issue =
            AuthOp::IssueToken { user: login.name, prefix: Secret(login.simple_token), checked: u64::MAX };
        Some(translated(Caller::Internal, Op::Auth(issue)))
    } else if let Some(op) = data_op(&request)? {
        Some(translated(user(header.auth_revision), op))
    } else if let Some(op) = auth_op(purpose, &request)? {
        // etcd checks only whether the user is an administrator, not the auth revision.
        Some(translated(user(u64::MAX), Op::Auth(op)))
    } else {
        // etcd checks these requests before proposing them, and not again when it applies them.
        other_op(request)?.map(|op| translated(Caller::Internal, op))
    })
}

/// Translates the requests that need permissions for keys.
fn data_op(request: &pb::InternalRaftRequest) -> Result<Option<Op>, String> {
    Ok(if let Some(put) = &request.put {
        Some(Op::Put(put_request(put.clone())))
    } else if let Some(delete) = &request.delete_range {
        Some(Op::DeleteRange(delete_range_request(delete.clone())))
    } else if let Some(txn) = &request.txn {
        Some(Op::Txn(txn_request(txn.clone()).map_err(|error| error.to_string())?))
    } else {
        request.lease_revoke.as_ref().map(|revoke| Op::LeaseRevoke { id: revoke.id })
    })
}

fn other_op(request: pb::InternalRaftRequest) -> Result<Option<Op>, String> {
    Ok(if let Some(compaction) = request.compaction {
        Some(Op::Compact { revision: compaction.revision })
    } else if let Some(grant) = request.lease_grant {
        Some(Op::LeaseGrant { id: grant.id, ttl: grant.ttl })
    } else if let Some(checkpoint) = request.lease_checkpoint {
        let leases = checkpoint.checkpoints.iter().map(|lease| (lease.id, lease.remaining_ttl));
        Some(Op::LeaseCheckpoint(leases.collect()))
    } else if let Some(alarm) = request.alarm {
        let alarm = alarm_request(alarm).map_err(|error| error.to_string())?;
        alarm.alarm.map(|kind| Op::Alarm { action: alarm.action, member_id: alarm.member_id, alarm: kind })
    } else if let Some(version) = request.cluster_version_set {
        Some(Op::ClusterVersion(version.ver))
    } else {
        request.cluster_member_attr_set.map(|set| {
            let attributes = set.member_attributes.unwrap_or_default();
            Op::Publish {
                member: MemberId(set.member_id),
                name: attributes.name,
                client_urls: attributes.client_urls,
            }
        })
    })
}

fn auth_op(purpose: Purpose, request: &pb::InternalRaftRequest) -> Result<Option<AuthOp>, String> {
    let (unique, cost) = match purpose {
        Purpose::Takeover(EntryPosition { cluster_id, term, index }) => {
            ([cluster_id, term.0, index.0], BCRYPT_COST)
        }
        // A proposal has no position yet.
        Purpose::Transition { bcrypt_cost } => {
            ([request.header.as_ref().map_or(0, |header| header.id), 0, 0], bcrypt_cost)
        }
    };
    let hash = |name: &str, password: &str, hashed: &str| hash_of(unique, cost, name, password, hashed);
    Ok(Some(if request.auth_enable.is_some() {
        AuthOp::Enable
    } else if request.auth_disable.is_some() {
        AuthOp::Disable
    } else if let Some(add) = &request.auth_user_add {
        let without = add.options.as_ref().is_some_and(|options| options.no_password);
        let password =
            (!without).then(|| hash(&add.name, &add.password, &add.hashed_password)).transpose()?;
        AuthOp::UserAdd { name: add.name.clone(), password }
    } else if let Some(delete) = &request.auth_user_delete {
        AuthOp::UserDelete { name: delete.name.clone() }
    } else if let Some(change) = &request.auth_user_change_password {
        // A change to the empty password leaves an empty hash, which no password matches.
        let password = match change.password.is_empty() && change.hashed_password.is_empty() {
            true => Secret(String::new()),
            false => hash(&change.name, &change.password, &change.hashed_password)?,
        };
        AuthOp::UserChangePassword { name: change.name.clone(), password }
    } else if let Some(grant) = &request.auth_user_grant_role {
        AuthOp::UserGrantRole { user: grant.user.clone(), role: grant.role.clone() }
    } else if let Some(revoke) = &request.auth_user_revoke_role {
        AuthOp::UserRevokeRole { user: revoke.name.clone(), role: revoke.role.clone() }
    } else if let Some(add) = &request.auth_role_add {
        AuthOp::RoleAdd { name: add.name.clone() }
    } else if let Some(delete) = &request.auth_role_delete {
        AuthOp::RoleDelete { name: delete.role.clone() }
    } else if let Some(grant) = &request.auth_role_grant_permission {
        let permission = permission(grant.perm.clone().unwrap_or_default())
            .map_err(|_| "the permission type is unknown")?;
        AuthOp::RoleGrantPermission { role: grant.name.clone(), permission }
    } else if let Some(revoke) = &request.auth_role_revoke_permission {
        let range = KeyRange::new(revoke.key.clone(), revoke.range_end.clone());
        AuthOp::RoleRevokePermission { role: revoke.role.clone(), range }
    } else {
        return Ok(None);
    }))
}

/// Returns the password hash for an entry. In etcd 3.5 and later, the entry contains the hash. In 3.4 it
/// contains the password, which each member hashes with its own salt. Cairn's members must all compute the
/// same hash, so the salt is derived from numbers that are `unique` to the entry. The salt need not be secret, but it must not
/// depend on the password, because it would then allow cheap guessing.
fn hash_of(unique: [u64; 3], cost: u32, name: &str, password: &str, hashed: &str) -> Result<Secret, String> {
    if !hashed.is_empty() {
        let hash = STANDARD.decode(hashed).map_err(|error| format!("invalid password hash: {error}"))?;
        return String::from_utf8(hash).map(Secret).map_err(|_| "the password hash is not UTF-8".to_owned());
    }
    let mut digest = Sha256::new();
    for number in unique {
        digest.update(number.to_be_bytes());
    }
    digest.update(name);
    let digest: [u8; 32] = digest.finalize().into();
    let mut salt = [0; 16];
    salt.copy_from_slice(&digest[..16]);
    let hash = bcrypt::hash_with_salt(password, cost, salt).map_err(|error| error.to_string())?;
    Ok(Secret(hash.format_for_version(Version::TwoA)))
}

/// Translates a request for the v2 store, which also holds the members' attributes and the cluster version.
fn v2_request(request: pb::V2Request) -> Result<Option<Op>, String> {
    let sets = request.method == "PUT" && request.prev_exist.is_none();
    if let Some(path) = request.path.strip_prefix("/0/") {
        let member = path.strip_prefix("members/").and_then(|path| path.strip_suffix("/attributes"));
        return Ok(match member.and_then(|id| u64::from_str_radix(id, 16).ok()) {
            Some(member) if sets => {
                let (name, client_urls) = read_attributes(&String::from_utf8_lossy(&request.val))?;
                Some(Op::Publish { member: MemberId(member), name, client_urls })
            }
            _ => Some(Op::ClusterVersion(String::from_utf8_lossy(&request.val).into_owned())),
        });
    }
    if request.method == "SYNC" {
        let command = V2Command::Expire { max: u32::MAX };
        return Ok(Some(Op::V2(V2Op { command, now: request.time })));
    }
    if request.method == "QGET" {
        return Ok(None);
    }
    let path = translate_path(&request.path)?
        .ok_or_else(|| format!("{} is not a path of the v2 store", request.path))?;
    // The entry contains an expiry time, whereas a command contains a TTL.
    let expires = request.expiration != 0;
    let (ttl, now) =
        if expires { (Some(1), request.expiration.saturating_sub(NANOS_PER_SECOND)) } else { (None, 0) };
    let pb::V2Request { val: value, dir, recursive, refresh, .. } = request;
    let expected = Expected { value: request.prev_value, index: request.prev_index };
    let compares = expected != Expected::default();
    let command = match (request.method.as_str(), request.prev_exist) {
        ("POST", _) => V2Command::CreateInOrder { path, dir, value, ttl },
        ("DELETE", _) if compares => V2Command::CompareAndDelete { path, expected },
        ("DELETE", _) => V2Command::Delete { path, dir, recursive },
        ("PUT", Some(false)) => V2Command::Create { path, dir, value, ttl },
        ("PUT", _) if compares => V2Command::CompareAndSwap { path, expected, value, ttl, refresh },
        ("PUT", Some(true)) => V2Command::Update { path, value, ttl, refresh },
        ("PUT", None) => V2Command::Set { path, dir, value, ttl, refresh },
        (method, _) => return Err(format!("the v2 API has no method {method}")),
    };
    Ok(Some(Op::V2(V2Op { command, now })))
}

#[cfg(test)]
#[path = "etcd_log_tests.rs"]
mod tests;
