//! Conversions of a role's permissions.

use cairn_client::proto::authpb;
use cairn_client::proto::authpb::permission::Type;
use cairn_core::api::{Permission, PermissionKind};
use cairn_core::error::Error;
use cairn_core::types::KeyRange;

/// Converts a permission. Fails if its type is unknown.
pub(crate) fn permission(wire: authpb::Permission) -> Result<Permission, Error> {
    let kind = match Type::try_from(wire.perm_type) {
        Ok(Type::Read) => PermissionKind::Read,
        Ok(Type::Write) => PermissionKind::Write,
        Ok(Type::Readwrite) => PermissionKind::ReadWrite,
        Err(_) => return Err(Error::InvalidAuthManagement),
    };
    Ok(Permission { kind, range: KeyRange::new(wire.key, wire.range_end) })
}

/// Converts a permission to its protobuf message.
pub(crate) fn wire_permission(permission: Permission) -> authpb::Permission {
    let (key, range_end) = match permission.range {
        KeyRange::Single(key) => (key, Default::default()),
        KeyRange::HalfOpen(key, end) => (key, end),
        KeyRange::From(key) => (key, vec![0].into()),
    };
    authpb::Permission { perm_type: permission.kind.number().try_into().unwrap_or(-1), key, range_end }
}
