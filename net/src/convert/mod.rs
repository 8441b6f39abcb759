//! Conversions between protobuf messages and the core's types.
//!
//! This module converts requests from protobuf, and responses to protobuf; `cairn_client::convert` has the
//! opposite direction. A conversion moves bytes without copying them and applies no policy. It validates only
//! what the core's types cannot represent: unknown enum values and unset oneofs.
//!
//! Invariant: converting a request to protobuf and back yields the same request.

mod auth;
mod cluster;
mod kv;
mod lease;
mod maintenance;
mod migration;
mod watch;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::Header;
use cairn_core::error::Error;
use tonic::Status;

pub(crate) use self::auth::{permission, wire_permission};
pub use self::cluster::{member, members};
pub use self::kv::{
    compare, delete_range_request, delete_range_response, key_value, put_request, put_response,
    range_request, range_response, request_op, txn_request, txn_response,
};
pub use self::lease::leases;
pub use self::maintenance::{alarm_members, alarm_request, status_response};
pub use self::migration::{migration_op, migration_status};
pub use self::watch::{event, watch_create_request, watch_response_flags};

/// Returns the status that a member sends for `error`.
pub(crate) fn status(error: Error) -> Status {
    caused_by(cairn_client::convert::status(error.clone()), error)
}

/// Like [`status`], but a referral names its reason.
pub(crate) fn read_status(error: Error) -> Status {
    caused_by(cairn_client::convert::read_status(error.clone()), error)
}

/// Attaches the error behind a status, so that the later stages need not read the status's text. No client gets it.
pub(crate) fn caused_by(mut status: Status, error: Error) -> Status {
    status.set_source(Arc::new(error));
    status
}

/// Converts a response header to its protobuf message.
pub fn header(header: Header) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: header.cluster_id,
        member_id: header.member_id.0,
        revision: header.revision,
        raft_term: header.raft_term.0,
    }
}
