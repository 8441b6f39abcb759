//! Encodes Cairn's commands as the data of etcd's log entries, for a member in a transition. `etcd_log` translates in the
//! other direction.
//!
//! Invariant: no entry has a form that crashes a release that can belong to the cluster.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cairn_client::proto::{authpb, etcdserverpb as pb};
use cairn_core::api::{AlarmRequest, AuthOp, Member, Permission, RequestOp, Secret, TxnRequest};
use cairn_core::auth::ROOT;
use cairn_core::bolt::rows::encode_member;
use cairn_core::caller::Caller;
use cairn_core::command::{MemberChange, Op};
use cairn_core::error::Error;
use cairn_core::node::unsupported_in_transition as unsupported;
use prost::Message as _;
use serde_json::json;

use super::etcd_log::OWN_V2_TIME;
use crate::convert::wire_permission;
use pb::conf_change::ConfChangeType;

/// The first release whose entries contain the hash of a password instead of the password.
const HASHES_SINCE: u64 = 5;
/// The first release that publishes attributes with a v3 request. 3.4 lacks the v3 form, and 3.7 the v2 form.
const PUBLISHES_IN_V3: u64 = 6;
/// A lower cluster version says nothing about the members' releases.
const DECIDED_SINCE: u64 = 4;

/// etcd crashes on a longer name of a user or role, because the name is a key in its database.
const NAME_BYTES_MAX: usize = 32 << 10;

/// Encodes a membership change.
pub fn conf_change(change: &MemberChange, id: u64) -> Vec<u8> {
    let (kind, node_id, context) = match change {
        MemberChange::Add(member) if member.is_learner => {
            (ConfChangeType::AddLearnerNode, member.id, encode_member(member))
        }
        MemberChange::Add(member) => (ConfChangeType::AddNode, member.id, encode_member(member)),
        MemberChange::Remove(id) => (ConfChangeType::RemoveNode, *id, Vec::new()),
        MemberChange::Update(id, peer_urls) => {
            let member = Member { id: *id, peer_urls: peer_urls.clone(), ..Member::default() };
            (ConfChangeType::UpdateNode, *id, encode_member(&member))
        }
        MemberChange::Promote(id) => {
            (ConfChangeType::AddNode, *id, json!({ "id": id, "isPromote": true }).to_string().into())
        }
    };
    pb::ConfChange { id, r#type: kind.into(), node_id: node_id.0, context: context.into() }.encode_to_vec()
}

/// Encodes any other operation, for a cluster of etcd 3.`minor`.
///
/// # Errors
/// That release has no such entry.
pub fn request(caller: &Caller, op: Op, id: u64, minor: u64) -> Result<Vec<u8>, Error> {
    let (username, auth_revision) = match caller {
        // etcd's own members also act as root.
        Caller::Internal => (ROOT.to_owned(), u64::MAX),
        Caller::Anonymous => (String::new(), 0),
        Caller::User(user) => (user.name.clone(), user.auth_revision),
    };
    let header = Some(pb::RequestHeader { id, username, auth_revision });
    let mut request = pb::InternalRaftRequest { id, header, ..Default::default() };
    match op {
        Op::Put(put) => request.put = Some(put.into()),
        Op::DeleteRange(delete) => request.delete_range = Some(delete.into()),
        Op::Txn(txn) if may_need_deleted_key(&txn, &mut Vec::new()) => {
            return Err(unsupported("a transaction that deletes a key and also keeps its value or lease"));
        }
        Op::Txn(txn) => request.txn = Some(txn.into()),
        Op::Compact { revision } => {
            request.compaction = Some(pb::CompactionRequest { revision, physical: false })
        }
        Op::LeaseGrant { id, ttl } => request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl }),
        Op::LeaseRevoke { id } => request.lease_revoke = Some(pb::LeaseRevokeRequest { id }),
        Op::LeaseCheckpoint(leases) => {
            let checkpoints =
                leases.into_iter().map(|(id, remaining_ttl)| pb::LeaseCheckpoint { id, remaining_ttl });
            request.lease_checkpoint =
                Some(pb::LeaseCheckpointRequest { checkpoints: checkpoints.collect() });
        }
        Op::Alarm { action, member_id, alarm } => {
            request.alarm = Some(AlarmRequest { action, member_id, alarm: Some(alarm) }.into());
        }
        Op::Publish { .. } if minor < DECIDED_SINCE => {
            return Err(unsupported("publishing without a cluster version"));
        }
        Op::Publish { member, name, client_urls } if minor < PUBLISHES_IN_V3 => {
            let path = format!("/0/members/{member:x}/attributes");
            let val = json!({ "name": name, "clientURLs": client_urls }).to_string().into();
            return Ok(pb::V2Request {
                id,
                method: "PUT".into(),
                path,
                val,
                time: OWN_V2_TIME,
                ..Default::default()
            }
            .encode_to_vec());
        }
        Op::Publish { member: member_id, name, client_urls } => {
            let member_attributes = Some(pb::MemberAttributes { name, client_urls });
            request.cluster_member_attr_set =
                Some(pb::ClusterMemberAttrSetRequest { member_id: member_id.0, member_attributes });
        }
        Op::Auth(op) => set_auth(&mut request, op, minor)?,
        Op::V2(_) => return Err(unsupported("a write to the v2 API")),
        Op::Prefix(_) => return Err(unsupported("a limit or a hold of a prefix")),
        Op::Cluster(_) => return Err(unsupported("a downgrade")),
        Op::Migrate(_) | Op::EnableFeature(_) | Op::Member(_) => return Err(unsupported("this request")),
    }
    Ok(request.encode_to_vec())
}

/// Returns whether a put may need a key that an earlier operation deletes, on which etcd crashes. The check for duplicate
/// keys misses a deletion without an end. `deleted` collects the starts of such deletions.
fn may_need_deleted_key(txn: &TxnRequest, deleted: &mut Vec<Bytes>) -> bool {
    let before = deleted.len();
    let mut of_other_branch = Vec::new();
    let found = [&txn.success, &txn.failure].into_iter().any(|branch| {
        of_other_branch.extend(deleted.drain(before..));
        branch.iter().any(|op| match op {
            RequestOp::Put(put) => {
                (put.ignore_value || put.ignore_lease) && deleted.iter().any(|start| *start <= put.key)
            }
            RequestOp::DeleteRange(delete) => {
                deleted.extend((*delete.range_end == [0]).then(|| delete.key.clone()));
                false
            }
            RequestOp::Txn(nested) => may_need_deleted_key(nested, deleted),
            RequestOp::Range(_) => false,
        })
    });
    deleted.append(&mut of_other_branch);
    found
}

fn set_auth(request: &mut pb::InternalRaftRequest, op: AuthOp, minor: u64) -> Result<(), Error> {
    let hashed = |Secret(hash)| match minor {
        HASHES_SINCE.. => Ok(STANDARD.encode(hash)),
        _ => Err(unsupported("setting a password in a cluster of etcd 3.4")),
    };
    match op {
        AuthOp::UserAdd { name, .. } | AuthOp::RoleAdd { name } if name.len() > NAME_BYTES_MAX => {
            return Err(unsupported("a name of more than 32 KiB"));
        }
        AuthOp::Enable => request.auth_enable = Some(pb::AuthEnableRequest {}),
        AuthOp::Disable => request.auth_disable = Some(pb::AuthDisableRequest {}),
        AuthOp::UserAdd { name, password } => {
            let options = Some(authpb::UserAddOptions { no_password: password.is_none() });
            let hashed_password = password.map(hashed).transpose()?.unwrap_or_default();
            request.auth_user_add =
                Some(pb::AuthUserAddRequest { name, options, hashed_password, ..Default::default() });
        }
        AuthOp::UserDelete { name } => request.auth_user_delete = Some(pb::AuthUserDeleteRequest { name }),
        AuthOp::UserChangePassword { name, password } => {
            let change = pb::AuthUserChangePasswordRequest {
                name,
                hashed_password: hashed(password)?,
                ..Default::default()
            };
            request.auth_user_change_password = Some(change);
        }
        AuthOp::UserGrantRole { user, role } => {
            request.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user, role });
        }
        AuthOp::UserRevokeRole { user: name, role } => {
            request.auth_user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role });
        }
        AuthOp::RoleAdd { name } => request.auth_role_add = Some(pb::AuthRoleAddRequest { name }),
        AuthOp::RoleDelete { name: role } => {
            request.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role })
        }
        AuthOp::RoleGrantPermission { role: name, permission } => {
            let perm = Some(wire_permission(permission));
            request.auth_role_grant_permission = Some(pb::AuthRoleGrantPermissionRequest { name, perm });
        }
        AuthOp::RoleRevokePermission { role, range } => {
            let authpb::Permission { key, range_end, .. } =
                wire_permission(Permission { kind: Default::default(), range });
            request.auth_role_revoke_permission =
                Some(pb::AuthRoleRevokePermissionRequest { role, key, range_end });
        }
        AuthOp::IssueToken { user: name, prefix: Secret(simple_token), .. } => {
            request.authenticate = Some(pb::InternalAuthenticateRequest { name, simple_token });
        }
    }
    Ok(())
}
