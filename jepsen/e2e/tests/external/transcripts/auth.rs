//! The auth, user and role commands, before and after authentication is enabled.

use cairn_e2e::script::{Script, Step, all, await_exit, await_lines, ctl, script, spawn, stop};
use cairn_e2e::transcript::{compare, compare_clients, compare_with_recording};

/// Valid and invalid uses of every auth, user and role command.
fn commands() -> Vec<Step> {
    let mut steps = all(&[
        "auth enable",
        "auth enable x",
        "auth disable",
        "auth disable x",
        "user list",
        "role list",
        "user add root:pw",
        "user add root:pw",
        "user add :pw",
        "user add x:x",
        "user add",
        "user add np --no-password",
        "user add given --new-user-password secret",
        "user get root",
        "user get none",
        "user get",
        "user list",
        "user list x",
        "role add r1",
        "role add r1",
        "role add ''",
        "role add",
        "role get none",
        "role get r1",
        "role get",
    ]);
    steps.extend([
        ctl("user add y --interactive=false").stdin("first\n"),
        ctl("user passwd y --interactive=false").stdin("second\n"),
        ctl("user passwd none --interactive=false").stdin("second\n"),
    ]);
    steps.extend(all(&[
        "role grant-permission r1 read a",
        "role grant-permission r1 write a c",
        "role grant-permission r1 readwrite foo --prefix",
        "role grant-permission r1 readwrite zoo --from-key",
        "role grant-permission r1 read '' --prefix",
        "role grant-permission r1 write a",
        "role grant-permission r1 bad b",
        "role grant-permission r1 read",
        "role grant-permission r1 read a b --prefix",
        "role grant-permission r1 read a b --from-key",
        "role grant-permission r1 read a --from-key --prefix",
        "role grant-permission none read b",
        "role get r1",
        "role get r1 -w json",
        "role get r1 -w fields",
        "role get r1 -w table",
        "role list -w json",
        "role list -w fields",
        "user get root -w json",
        "user list -w json",
        "user list -w fields",
        "role revoke-permission r1 a",
        "role revoke-permission r1 a",
        "role revoke-permission r1 a c",
        "role revoke-permission r1 foo --prefix",
        "role revoke-permission r1 zoo --from-key",
        "role revoke-permission r1",
    ]));
    steps.extend(all(&[
        "user grant-role np r1",
        "user grant-role np r1",
        "user grant-role np none",
        "user grant-role none r1",
        "user grant-role np",
        "user get np",
        "user get np --detail",
        "user revoke-role np r1",
        "user revoke-role np r1",
        "user revoke-role np",
        "user delete x",
        "user delete x",
        "user delete",
        "role delete r1",
        "role delete r1",
        "role delete",
        "user add last:pw -w json",
        "user add last2:pw -w fields",
        "role add last -w json",
        "role delete last -w fields",
    ]));
    steps
}

/// Permission checks once authentication is enabled.
fn permissions() -> Vec<Step> {
    let mut steps = all(&[
        "user add root:pw",
        "user add ann:secret",
        "user add np --no-password",
        "role add r1",
        "role grant-permission r1 readwrite a b",
        "role grant-permission r1 read c",
        "user grant-role ann r1",
        "put c 1",
        "auth enable",
        "auth enable",
        "--user root:pw auth enable",
    ]);
    steps.extend(all(&[
        "user list",
        "get a",
        "put a 1",
        "del a",
        "watch a",
        "--user root:bad user list",
        "--user none:x get a",
        "--user np:x get a",
        "--user root:pw user list",
        "--user root --password pw user list",
        "--user ann:secret put a 1",
        "--user ann:secret put a 2 --prev-kv",
        "--user ann:secret put c 1",
        "--user ann:secret get a",
        "--user ann:secret get c",
        "--user ann:secret get a c",
        "--user ann:secret get a --from-key",
        "--user ann:secret get '' --prefix",
        "--user ann:secret del a b",
        "--user ann:secret del c",
        "--user ann:secret watch b",
    ]));
    steps.extend([
        ctl("--user ann:secret txn").stdin("val(\"a\") = \"2\"\n\nput a 3\n\nget c\n\n"),
        ctl("--user ann:secret txn").stdin("val(\"d\") = \"2\"\n\nput a 3\n\n\n"),
        ctl("--user ann:secret txn").stdin("\nput a 3\n\nput d 4\n\n"),
        spawn("w", "--user ann:secret watch a --rev=1"),
        await_lines("w", 9),
        stop("w"),
    ]);
    steps.extend(all(&[
        "--user ann:secret user get ann",
        "--user ann:secret user get root",
        "--user ann:secret role get r1",
        "--user ann:secret role get root",
        "--user ann:secret user list",
        "--user ann:secret role list",
        "--user ann:secret user add z:1",
        "--user ann:secret auth disable",
        "--user ann:secret endpoint health",
        "--user ann:secret member list",
        "--user root:pw get '' --prefix",
        "--user root:pw user get root",
        "--user root:pw user delete root",
        "--user root:pw user revoke-role root root",
        "--user root:pw role delete root",
        "--user root:pw role delete r1",
        "--user ann:secret get a",
        "--user root:pw user delete ann",
        "--user ann:secret get a",
        "--user root:pw auth disable",
        "get a",
    ]));
    steps
}

fn with_fast_hashing(script: Script) -> Script {
    script.flag("--bcrypt-cost=4")
}

#[test]
fn auth_commands() {
    compare(&with_fast_hashing(script("auth_commands", commands())));
}

#[test]
fn auth_permissions() {
    compare(&with_fast_hashing(script("auth_permissions", permissions())));
}

#[test]
fn auth_survives_a_crash() {
    let mut steps = all(&[
        "user add root:pw",
        "user add ann:secret",
        "role add r1",
        "role grant-permission r1 read a",
        "user grant-role ann r1",
        "auth enable",
    ]);
    steps.push(Step::Restart(0));
    steps.extend(all(&[
        "get a",
        "--user ann:secret get a",
        "--user ann:secret put a 1",
        "--user root:pw role revoke-permission r1 a",
        "--user ann:secret get a",
    ]));
    compare(&with_fast_hashing(script("auth_survives_a_crash", steps)));
}

#[test]
fn cairnctl_auth_commands() {
    compare_with_recording(&with_fast_hashing(script("cairnctl_auth_commands", commands())));
}

#[test]
fn cairnctl_auth_permissions() {
    compare_with_recording(&with_fast_hashing(script("cairnctl_auth_permissions", permissions())));
}

/// Unlike etcd, Cairn cancels a watcher when its user loses read permission.
#[test]
fn a_watcher_ends_with_its_permission() {
    let mut steps = all(&[
        "user add root:pw",
        "user add ann:secret",
        "role add r1",
        "role grant-permission r1 read a",
        "user grant-role ann r1",
        "put a 1",
        "auth enable",
    ]);
    steps.extend([
        spawn("w", "--user ann:secret watch a --rev=1"),
        await_lines("w", 3),
        ctl("--user root:pw role revoke-permission r1 a"),
        await_exit("w"),
    ]);
    compare_clients(&with_fast_hashing(script("a_watcher_ends_with_its_permission", steps)));
}
