//! Tests of the permission rules. The end-to-end tests compare whole sessions with etcd.

use super::security::*;
use super::*;

fn security(users: &[(&str, &[&str])], roles: &[(&str, &str)]) -> Security {
    let user = |(name, roles): &(&str, &[&str])| {
        let roles = Some(roles.iter().map(|role| (*role).to_owned()).collect());
        (
            String::from(*name),
            User { user: String::from(*name), password: "x".to_owned(), roles, ..User::default() },
        )
    };
    let role = |(name, permissions): &(&str, &str)| {
        let text = format!(r#"{{"role":"{name}","permissions":{{"kv":{permissions}}}}}"#);
        (String::from(*name), serde_json::from_str(&text).expect("a valid role"))
    };
    Security {
        enabled: true,
        users: users.iter().map(user).collect(),
        roles: roles.iter().map(role).collect(),
    }
}

#[test]
fn patterns_control_access_to_keys_and_their_children() {
    let roles = [("reader", r#"{"read":["/a/*","/b"]}"#), ("writer", r#"{"write":["/c*"]}"#)];
    let security = security(&[("alice", &["reader", "writer", "gone"]), ("root", &[])], &roles);
    let may = |user: Option<&str>, key: &str, writes: bool, recursive: bool| {
        security.allows(user, Access { key, writes, recursive })
    };
    let alice = Some("alice");
    for (key, writes, recursive, expected) in [
        ("/a/x", false, false, true),
        ("/a", false, false, false),
        ("/a/x", false, true, true),
        ("/b", false, false, true),
        // An exact pattern does not cover the keys below it.
        ("/b", false, true, false),
        ("/a/x", true, false, false),
        ("/cc", true, true, true),
        ("/cc", false, false, false),
    ] {
        assert_eq!(may(alice, key, writes, recursive), expected, "{key} {writes} {recursive}");
    }
    assert!(may(Some("root"), "/anything", true, true));
    assert!(!may(None, "/a/x", false, false), "there is no role for guests");
    assert!(!may(Some("nobody"), "/a/x", false, false));
    assert!(security.is_root(Some("root")) && !security.is_root(alice) && !security.is_root(None));
}

#[test]
fn no_client_reaches_the_records() {
    let path = |text: &[u8]| cairn_core::v2::Path::new(text).expect("a short path");
    assert!(is_reserved(&path(b"/_\0auth")) && is_reserved(&path(b"/x/../_\0auth/users")));
    assert!(
        !is_reserved(&path(b"/_auth")) && !is_reserved(&path(b"/_\0authors")) && !is_reserved(&path(b"/"))
    );
}
