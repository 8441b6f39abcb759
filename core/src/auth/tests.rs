//! Users, roles and permissions, one rule per test. The model test is in `proptests`.

use super::access::{Need, put_needs, txn_needs};
use super::{Auth, ROOT};
use crate::api::{
    AuthOp, DeleteRangeRequest, Permission, PermissionKind, PutRequest, RequestOp, Secret, TxnRequest,
};
use crate::error::Error;
use crate::types::KeyRange;

fn range(key: &'static str, end: &'static str) -> KeyRange {
    KeyRange::new(key.into(), end.into())
}

fn add_user(name: &str) -> AuthOp {
    AuthOp::UserAdd { name: name.to_owned(), password: Some(Secret("$2a$04$hash".to_owned())) }
}

fn grant_role(user: &str, role: &str) -> AuthOp {
    AuthOp::UserGrantRole { user: user.to_owned(), role: role.to_owned() }
}

fn grant(kind: PermissionKind, range: KeyRange) -> AuthOp {
    AuthOp::RoleGrantPermission { role: "reader".to_owned(), permission: Permission { kind, range } }
}

/// Returns two users, `root` and `ann`, who may read the range from `a` to `c`. Authentication is disabled.
fn with_ann() -> Auth {
    let mut auth = Auth::default();
    let role = AuthOp::RoleAdd { name: "reader".to_owned() };
    let read = grant(PermissionKind::Read, range("a", "c"));
    for op in
        [add_user(ROOT), grant_role(ROOT, ROOT), add_user("ann"), role, read, grant_role("ann", "reader")]
    {
        auth.apply(&op).unwrap();
    }
    auth
}

#[test]
fn enabling_needs_root_with_its_role() {
    let mut auth = Auth::default();
    assert_eq!(auth.apply(&AuthOp::Enable), Err(Error::RootUserNotExist));
    auth.apply(&add_user(ROOT)).unwrap();
    assert_eq!(auth.apply(&AuthOp::Enable), Err(Error::RootRoleNotExist));
    auth.apply(&grant_role(ROOT, ROOT)).unwrap();
    let revision = auth.revision();
    assert_eq!(auth.apply(&AuthOp::Enable).unwrap().len(), 1);
    assert_eq!(auth.apply(&AuthOp::Enable), Ok(Vec::new()), "a second enable changes nothing");
    assert_eq!(auth.revision(), revision, "enabling does not change the auth revision");
}

#[test]
fn root_cannot_be_removed_while_authentication_is_enabled() {
    let mut auth = with_ann();
    auth.apply(&AuthOp::RoleAdd { name: ROOT.to_owned() }).unwrap();
    auth.apply(&AuthOp::Enable).unwrap();
    let name = || ROOT.to_owned();
    let refused = [
        AuthOp::UserDelete { name: name() },
        AuthOp::UserRevokeRole { user: name(), role: name() },
        AuthOp::RoleDelete { name: name() },
    ];
    for op in &refused {
        assert_eq!(auth.apply(op), Err(Error::InvalidAuthManagement), "{op:?}");
    }
    auth.apply(&AuthOp::Disable).unwrap();
    auth.apply(&refused[1]).unwrap();
    auth.apply(&refused[0]).unwrap();
    assert_eq!(auth.apply(&AuthOp::Enable), Err(Error::RootUserNotExist));
}

#[test]
fn only_valid_ranges_are_granted() {
    let mut auth = with_ann();
    for invalid in [range("", ""), range("", "\0"), range("b", "a"), range("b", "b")] {
        assert_eq!(auth.apply(&grant(PermissionKind::Read, invalid)), Err(Error::InvalidAuthManagement));
    }
    auth.apply(&grant(PermissionKind::Write, range("a", "c"))).unwrap();
    auth.apply(&grant(PermissionKind::Read, range("a", "b"))).unwrap();
    auth.apply(&grant(PermissionKind::Read, range("a", "c"))).unwrap();
    let ranges: Vec<KeyRange> =
        auth.permissions("reader").unwrap().into_iter().map(|permission| permission.range).collect();
    assert_eq!(ranges, [range("a", "c"), range("a", "b")], "a range that is granted again is replaced");
}

#[test]
fn an_identity_becomes_invalid_when_the_password_changes() {
    let mut auth = with_ann();
    auth.apply(&AuthOp::Enable).unwrap();
    let revision = auth.revision();
    assert!(auth.access(Some(("ann", revision))).is_ok());
    auth.apply(&add_user("bob")).unwrap();
    assert!(auth.access(Some(("ann", revision))).is_ok(), "changes to other users do not matter");
    let password = Secret("$2a$04$other".to_owned());
    auth.apply(&AuthOp::UserChangePassword { name: "ann".to_owned(), password }).unwrap();
    assert_eq!(auth.access(Some(("ann", revision))).unwrap_err(), Error::AuthOldRevision);
    auth.apply(&AuthOp::UserDelete { name: "ann".to_owned() }).unwrap();
    assert_eq!(auth.access(Some(("ann", revision))).unwrap_err(), Error::PermissionDenied);
    auth.apply(&add_user("ann")).unwrap();
    assert_eq!(
        auth.access(Some(("ann", revision))).unwrap_err(),
        Error::AuthOldRevision,
        "a new user with the same name"
    );
}

#[test]
fn users_see_themselves_and_their_roles() {
    let mut auth = with_ann();
    auth.apply(&AuthOp::RoleAdd { name: "other".to_owned() }).unwrap();
    assert_eq!(auth.check_may_view_user(None, ROOT), Ok(()), "while authentication is off");
    auth.apply(&AuthOp::Enable).unwrap();
    let ann = Some(("ann", auth.revision()));
    assert_eq!(auth.check_may_view_user(ann, "ann"), Ok(()));
    assert_eq!(auth.check_may_view_user(ann, ROOT), Err(Error::PermissionDenied));
    assert_eq!(auth.check_may_view_role(ann, "reader"), Ok(()));
    assert_eq!(auth.check_may_view_role(ann, "other"), Err(Error::PermissionDenied));
    assert_eq!(auth.check_root(ann), Err(Error::PermissionDenied));
    assert_eq!(
        (auth.check_authenticated(ann), auth.check_authenticated(None)),
        (Ok(()), Err(Error::UserEmpty))
    );
    assert_eq!(auth.check_root(Some((ROOT, auth.revision()))), Ok(()));
}

#[test]
fn every_field_that_accesses_data_needs_a_permission() {
    let put = PutRequest { key: "k".into(), lease: 7, prev_kv: true, ..PutRequest::default() };
    let mut needs = Vec::new();
    put_needs(&put, &mut needs);
    let put_needs = [Need::Read(range("k", "")), Need::Write(range("k", "")), Need::WriteAttached(7)];
    assert_eq!(needs, put_needs);
    let delete = DeleteRangeRequest { key: "x".into(), range_end: "\0".into(), prev_kv: true };
    let inner = TxnRequest { failure: vec![RequestOp::DeleteRange(delete)], ..TxnRequest::default() };
    let outer =
        TxnRequest { success: vec![RequestOp::Put(put), RequestOp::Txn(inner)], ..Default::default() };
    needs.clear();
    txn_needs(&outer, &mut needs);
    let delete_needs = [Need::Read(range("x", "\0")), Need::Write(range("x", "\0"))];
    assert_eq!(needs, [put_needs.as_slice(), &delete_needs].concat());
}

#[test]
fn hashes_are_never_printed() {
    let auth = with_ann();
    let printed = format!("{auth:?} {:?}", add_user("ann"));
    assert!(!printed.contains("$2a$"), "{printed}");
}
