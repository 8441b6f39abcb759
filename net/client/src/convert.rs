//! The conversions between core types and wire types that clients need. The server's are in `cairn_net::convert`.

mod requests;

use cairn_core::api::{MigrationStatus, SwitchOp};
use cairn_core::error::Error;
use cairn_core::export::auth::{encode_role, encode_user};
use cairn_core::referral;
use cairn_core::switch::Attempt;
use cairn_core::types::Revision;
use tonic::{Code, Status};

pub use self::requests::alarm_type;
use crate::proto::migrationpb as pb;

/// Returns the gRPC status that etcd sends for `error`. Clients match on its message.
pub fn status(error: Error) -> Status {
    let message = match error {
        Error::Referred(_) => referral::NOT_SENT.to_owned(),
        _ => error.to_string(),
    };
    status_with(&error, message)
}

/// Like [`status`], but a referral names its reason. For the calls that clients repeat whatever the message is.
pub fn read_status(error: Error) -> Status {
    status_with(&error, error.to_string())
}

fn status_with(error: &Error, message: String) -> Status {
    let mut status = Status::new(Code::from_i32(error.code() as i32), message);
    if let Error::Referred(mode) = error
        && let Ok(mode) = mode.parse()
    {
        status.metadata_mut().insert(referral::HEADER, mode);
    }
    status
}

/// Encodes a step of a migration's switch.
pub fn switch_step(op: SwitchOp) -> pb::command::Step {
    use pb::switch::Step;
    let (Attempt(attempt), step) = match op {
        SwitchOp::Start { previous, token } => (previous, Step::Start(pb::Start { token })),
        SwitchOp::Leases { attempt, leases } => {
            let leases = leases.into_iter().map(|(id, ttl)| pb::Lease { id, ttl }).collect();
            (attempt, Step::Leases(pb::Leases { first: false, leases }))
        }
        SwitchOp::V2 { attempt, index, nodes, .. } => {
            let keys = nodes.into_iter().map(|node| pb::V2Key {
                path: node.path.bytes(),
                directory: node.value.is_none(),
                value: node.value.unwrap_or_default(),
                ttl: node.ttl.unwrap_or(0),
                created_index: node.created,
                modified_index: node.modified,
            });
            (attempt, Step::V2Keys(pb::V2Keys { first: false, keys: keys.collect(), index }))
        }
        SwitchOp::Open { attempt, revision, auth } => {
            let auth = auth.map(|auth| pb::Auth {
                enabled: auth.enabled,
                revision: auth.revision,
                users: auth.users.iter().map(|(name, user)| encode_user(name, user).into()).collect(),
                roles: auth.roles.iter().map(|(name, role)| encode_role(name, role).into()).collect(),
            });
            (attempt, Step::Open(pb::Open { revision, auth }))
        }
        SwitchOp::Abort { attempt } => (attempt, Step::Abort(pb::Abort {})),
        SwitchOp::Release { leases } => (Attempt::NONE, Step::Release(pb::Release { leases, all: false })),
        SwitchOp::ReleaseAll => (Attempt::NONE, Step::Release(pb::Release { leases: Vec::new(), all: true })),
    };
    pb::command::Step::Switch(pb::Switch { attempt, step: Some(step) })
}

/// Decodes the status of a migration target.
pub fn migration_status_of(response: pb::StatusResponse) -> MigrationStatus {
    let pb::StatusResponse { source, open, last, revision, empty, attempt, held_leases, .. } = response;
    let last = last.map_or(Revision::default(), |last| Revision::new(last.main, last.sub));
    MigrationStatus { source, open, last, revision, is_empty: empty, attempt: Attempt(attempt), held_leases }
}
