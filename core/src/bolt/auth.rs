//! Users and roles in etcd's storage format: the buckets `auth`, `authUsers` and `authRoles`, keyed by name.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::message::{Field, fields, put_bytes, put_int};
use crate::api::{Permission, PermissionKind, Secret};
use crate::auth::{Role, User};
use crate::types::KeyRange;

/// A key in the `auth` bucket. Its value is one byte: 1 if authentication is enabled.
pub const ENABLED: &[u8] = b"authEnabled";

/// Encodes a value of the `authUsers` bucket.
pub fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, name.as_bytes());
    if let Some(password) = &user.password {
        put_bytes(&mut out, 2, password.0.as_bytes());
    }
    user.roles.iter().for_each(|role| put_bytes(&mut out, 3, role.as_bytes()));
    let mut options = Vec::new();
    put_int(&mut options, 1, i64::from(user.password.is_none()));
    put_bytes(&mut out, 4, &options);
    out
}

/// Encodes a value of the `authRoles` bucket.
pub fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, name.as_bytes());
    for permission in &role.permissions {
        let end: &[u8] = match &permission.range {
            KeyRange::Single(_) => &[],
            KeyRange::HalfOpen(_, end) => end,
            KeyRange::From(_) => &[0],
        };
        let mut row = Vec::new();
        put_int(&mut row, 1, permission.kind as i64);
        put_bytes(&mut row, 2, permission.range.start());
        put_bytes(&mut row, 3, end);
        put_bytes(&mut out, 2, &row);
    }
    out
}

/// Decodes the output of [`encode_user`] into the name and the user. etcd does not store the revision of the
/// last password change, so the caller supplies it as `since`.
///
/// # Errors
/// The bytes are not a valid user message.
pub fn decode_user(bytes: &[u8], since: u64) -> Result<(String, User), String> {
    let (mut name, mut password, mut roles, mut no_password) = (Vec::new(), Vec::new(), Vec::new(), false);
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Bytes(text)) => name = text.to_vec(),
        (2, Field::Bytes(text)) => password = text.to_vec(),
        (3, Field::Bytes(text)) => roles.push(text.to_vec()),
        // The options message has a single field, `no_password`.
        (4, Field::Bytes(options)) => no_password = matches!(options, [0x08, 1, ..]),
        _ => {}
    })?;
    let password = Some(text(password)?).filter(|_| !no_password).map(Secret);
    let roles = roles.into_iter().map(text).collect::<Result<BTreeSet<_>, _>>()?;
    Ok((text(name)?, User { password, roles, since }))
}

/// Decodes the output of [`encode_role`] into the name and the role.
///
/// # Errors
/// The bytes are not a valid role message.
pub fn decode_role(bytes: &[u8]) -> Result<(String, Role), String> {
    let (mut name, mut rows) = (Vec::new(), Vec::new());
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Bytes(text)) => name = text.to_vec(),
        (2, Field::Bytes(permission)) => rows.push(permission),
        _ => {}
    })?;
    let permissions = rows.into_iter().map(decode_permission).collect::<Result<_, _>>()?;
    Ok((text(name)?, Role { permissions }))
}

fn decode_permission(bytes: &[u8]) -> Result<Permission, String> {
    let (mut kind, mut key, mut end) = (0, Bytes::new(), Bytes::new());
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Int(number)) => kind = number,
        (2, Field::Bytes(text)) => key = Bytes::copy_from_slice(text),
        (3, Field::Bytes(text)) => end = Bytes::copy_from_slice(text),
        _ => {}
    })?;
    let kind = match kind {
        0 => PermissionKind::Read,
        1 => PermissionKind::Write,
        2 => PermissionKind::ReadWrite,
        other => return Err(format!("unknown permission kind {other}")),
    };
    Ok(Permission { kind, range: KeyRange::new(key, end) })
}

fn text(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|error| format!("a name is not UTF-8: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_roles_round_trip() {
        for password in [None, Some(Secret(String::new())), Some(Secret("$2a$10$hash".to_owned()))] {
            let user = User { password, roles: BTreeSet::from(["a".to_owned(), "b".to_owned()]), since: 5 };
            assert_eq!(decode_user(&encode_user("ann", &user), 5), Ok(("ann".to_owned(), user)));
        }
        let range = |key: &'static [u8], end: &'static [u8]| KeyRange::new(key.into(), end.into());
        let permissions = vec![
            Permission { kind: PermissionKind::Read, range: range(b"a", b"") },
            Permission { kind: PermissionKind::Write, range: range(b"b", b"c") },
            Permission { kind: PermissionKind::ReadWrite, range: range(b"d", b"\0") },
        ];
        let role = Role { permissions };
        assert_eq!(decode_role(&encode_role("r", &role)), Ok(("r".to_owned(), role)));
        assert!(decode_role(b"\x12\x02\x08\x07").is_err(), "an unknown kind of permission");
    }
}
