//! Conversions of the steps of a live migration.

use cairn_client::proto::migrationpb as pb;
use cairn_core::api::{MigrationOp, MigrationStatus, SourceAuth, SourceChange, SwitchOp, V2Op};
use cairn_core::export::auth::{decode_role, decode_user};
use cairn_core::switch::Attempt;
use cairn_core::types::{KeyValue, Revision};
use cairn_core::v2;
use tonic::Status;

use crate::clock;

/// Converts a migration command to the core's operation.
///
/// # Errors
/// The command has no step, or contains an invalid user, role or path.
pub fn migration_op(command: pb::Command) -> Result<MigrationOp, Status> {
    use pb::command::Step;
    Ok(match command.step.ok_or_else(|| Status::invalid_argument("the command has no step"))? {
        Step::Begin(pb::Begin { source }) => MigrationOp::Begin { source },
        Step::Clear(pb::Clear { rows_max }) => MigrationOp::Clear { rows_max },
        Step::Copy(pb::Copy { after, changes, revision, compacted }) => {
            let after = after.map_or(Revision::default(), |after| Revision::new(after.main, after.sub));
            let changes = changes.into_iter().map(change).collect();
            // The store would record 0 as a compaction, and HashKV would report it.
            let compacted = if compacted < 1 { -1 } else { compacted };
            MigrationOp::Copy { after, changes, revision, compacted }
        }
        Step::Leases(pb::Leases { first, leases }) => {
            let leases = leases.into_iter().map(|lease| (lease.id, lease.ttl)).collect();
            MigrationOp::Leases { first, leases }
        }
        Step::V2Keys(pb::V2Keys { first, keys, .. }) => {
            let ops = keys.into_iter().map(v2_op).collect::<Result<_, _>>()?;
            MigrationOp::V2 { first, ops }
        }
        Step::Open(pb::Open { revision, auth: source }) => {
            MigrationOp::Open { revision, auth: source.map(auth).transpose()? }
        }
        Step::Switch(switch) => MigrationOp::Switch(switch_op(switch)?),
    })
}

fn switch_op(switch: pb::Switch) -> Result<SwitchOp, Status> {
    use pb::switch::Step;
    let attempt = Attempt(switch.attempt);
    Ok(match switch.step.ok_or_else(|| Status::invalid_argument("the command has no step"))? {
        Step::Start(pb::Start { token }) => SwitchOp::Start { previous: attempt, token },
        Step::Leases(pb::Leases { leases, .. }) => {
            SwitchOp::Leases { attempt, leases: leases.iter().map(|lease| (lease.id, lease.ttl)).collect() }
        }
        Step::V2Keys(pb::V2Keys { keys, index, .. }) => {
            let nodes = keys.into_iter().map(v2_node).collect::<Result<_, _>>()?;
            SwitchOp::V2 { attempt, index, nodes, now: clock::now() }
        }
        Step::Open(pb::Open { revision, auth: source }) => {
            SwitchOp::Open { attempt, revision, auth: source.map(auth).transpose()? }
        }
        Step::Abort(pb::Abort {}) => SwitchOp::Abort { attempt },
        Step::Release(pb::Release { all: true, .. }) => SwitchOp::ReleaseAll,
        Step::Release(pb::Release { leases, .. }) => SwitchOp::Release { leases },
    })
}

fn change(change: pb::Change) -> SourceChange {
    let kv = change.kv.unwrap_or_default();
    let kv = KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    };
    SourceChange { sub: change.sub, deleted: change.deleted, kv }
}

fn v2_node(key: pb::V2Key) -> Result<v2::CopiedNode, Status> {
    let path =
        v2::Path::new(&key.path).ok_or_else(|| Status::invalid_argument("a v2 path has too many levels"))?;
    let ttl = Some(key.ttl).filter(|ttl| *ttl > 0);
    let value = (!key.directory).then_some(key.value);
    Ok(v2::CopiedNode { path, value, ttl, created: key.created_index, modified: key.modified_index })
}

fn v2_op(key: pb::V2Key) -> Result<V2Op, Status> {
    let v2::CopiedNode { path, value, ttl, .. } = v2_node(key)?;
    let (dir, value) = (value.is_none(), value.unwrap_or_default());
    Ok(V2Op { command: v2::Command::Set { path, dir, value, ttl, refresh: false }, now: clock::now() })
}

fn auth(auth: pb::Auth) -> Result<SourceAuth, Status> {
    let pb::Auth { enabled, revision, users, roles } = auth;
    let users = users.iter().map(|user| decode_user(user, revision)).collect::<Result<_, _>>();
    let roles = roles.iter().map(|role| decode_role(role)).collect::<Result<_, _>>();
    let (users, roles) = (users.map_err(Status::invalid_argument)?, roles.map_err(Status::invalid_argument)?);
    let auth = SourceAuth { enabled, revision, users, roles };
    match auth.roles.iter().find(|(_, role)| role.has_unnamed_kind()) {
        Some((name, _)) => {
            Err(Status::invalid_argument(format!("the role {name:?} has a permission of an unknown kind")))
        }
        None => Ok(auth),
    }
}

/// Converts a migration target's progress to its protobuf message.
pub fn migration_status(status: MigrationStatus) -> pb::StatusResponse {
    let MigrationStatus { source, open, last, revision, is_empty, attempt, held_leases } = status;
    let last = Some(pb::Position { main: last.main, sub: last.sub });
    pb::StatusResponse {
        source,
        open,
        last,
        revision,
        empty: is_empty,
        attempt: attempt.0,
        held_leases,
        in_transition: false,
    }
}
