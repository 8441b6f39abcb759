//! Users and roles in etcd's storage format: the buckets `auth`, `authUsers` and `authRoles`, keyed by name.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::api::{Permission, PermissionKind, Secret};
use crate::auth::{Role, User};
use crate::bolt::message::{Field, fields, put_bytes, put_int};
use crate::bolt::text::{bytes as raw, text};
use crate::types::KeyRange;

/// A key in the `auth` bucket. Its value is one byte: 1 if authentication is enabled.
pub const ENABLED: &[u8] = b"authEnabled";

/// Encodes a value of the `authUsers` bucket.
pub fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, &raw(name));
    if let Some(password) = &user.password {
        put_bytes(&mut out, 2, &raw(&password.0));
    }
    // etcd searches the roles in the order of their bytes.
    let roles: BTreeSet<_> = user.roles.iter().map(|role| raw(role)).collect();
    roles.iter().for_each(|role| put_bytes(&mut out, 3, role));
    let mut options = Vec::new();
    put_int(&mut options, 1, i64::from(user.password.is_none()));
    put_bytes(&mut out, 4, &options);
    out
}

/// Encodes a value of the `authRoles` bucket.
pub fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, &raw(name));
    for permission in &role.permissions {
        let end: &[u8] = match &permission.range {
            KeyRange::Single(_) => &[],
            KeyRange::HalfOpen(_, end) => end,
            KeyRange::From(_) => &[0],
        };
        let mut row = Vec::new();
        put_int(&mut row, 1, permission.kind.number());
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
    let (mut name, mut password, mut roles, mut no_password) =
        (String::new(), String::new(), BTreeSet::new(), false);
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Bytes(bytes)) => name = text(bytes),
        (2, Field::Bytes(bytes)) => password = text(bytes),
        (3, Field::Bytes(bytes)) => drop(roles.insert(text(bytes))),
        // The options message has a single field, `no_password`.
        (4, Field::Bytes(options)) => no_password = matches!(options, [0x08, 1, ..]),
        _ => {}
    })?;
    let password = (!no_password).then_some(Secret(password));
    Ok((name, User { password, roles, since }))
}

/// Decodes the output of [`encode_role`] into the name and the role.
///
/// # Errors
/// The bytes are not a valid role message.
pub fn decode_role(bytes: &[u8]) -> Result<(String, Role), String> {
    let (mut name, mut rows) = (String::new(), Vec::new());
    fields(bytes, |field, value| match (field, value) {
        (1, Field::Bytes(bytes)) => name = text(bytes),
        (2, Field::Bytes(permission)) => rows.push(permission),
        _ => {}
    })?;
    let permissions = rows.into_iter().map(decode_permission).collect();
    Ok((name, Role { permissions }))
}

fn decode_permission(bytes: &[u8]) -> Permission {
    let (mut kind, mut key, mut end) = (0, Bytes::new(), Bytes::new());
    // etcd stores the client's message. Its unknown fields come last, and may have any form.
    let _ = fields(bytes, |field, value| match (field, value) {
        (1, Field::Int(number)) => kind = number,
        (2, Field::Bytes(text)) => key = Bytes::copy_from_slice(text),
        (3, Field::Bytes(text)) => end = Bytes::copy_from_slice(text),
        _ => {}
    });
    Permission { kind: PermissionKind::of_number(kind), range: KeyRange::new(key, end) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roles_of_a_user_are_sorted_by_their_bytes() {
        let roles = BTreeSet::from([text(b"\x80"), text(b"\xc3\xa9")]);
        let encoded = encode_user("", &User { password: None, roles, since: 0 });
        assert!(encoded.windows(7).any(|part| part == b"\x1a\x01\x80\x1a\x02\xc3\xa9"));
    }

    #[test]
    fn users_and_roles_round_trip() {
        for password in [None, Some(Secret(String::new())), Some(Secret(text(b"$2a$10$\xffhash")))] {
            let user = User { password, roles: BTreeSet::from(["a".to_owned(), "b".to_owned()]), since: 5 };
            assert_eq!(decode_user(&encode_user("ann", &user), 5), Ok(("ann".to_owned(), user)));
        }
        let range = |key: &'static [u8], end: &'static [u8]| KeyRange::new(key.into(), end.into());
        let permissions = vec![
            Permission { kind: PermissionKind::Read, range: range(b"a", b"") },
            Permission { kind: PermissionKind::Write, range: range(b"b", b"c") },
            Permission { kind: PermissionKind::ReadWrite, range: range(b"d", b"\0") },
            Permission { kind: PermissionKind::Unnamed(-7), range: range(b"e", b"") },
        ];
        let role = Role { permissions };
        assert_eq!(decode_role(&encode_role("r", &role)), Ok(("r".to_owned(), role)));
    }
}
