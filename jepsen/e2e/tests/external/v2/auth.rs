//! `/v2/auth`: users, roles and permissions.

use super::run::Step::{self, Ctl, Curl};
use super::run::compare;

const REQUESTS: &[&str] = &[
    "/v2/auth/enable",
    "/v2/auth/users",
    "/v2/auth/roles",
    "/v2/auth/roles/guest",
    "/v2/auth/roles/root",
    "/v2/auth/users/root",
    "/v2/auth/enable -XPUT",
    r#"/v2/auth/users/root -XPUT -d '{"user":"root","password":"secret"}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"alice","password":"secret"}'"#,
    "/v2/auth/users/bob -XPUT -d {",
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob"}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob","password":"x"}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob","password":"x","roles":["a"],"grant":["b"]}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob","password":"x","roles":["a"]}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob","revoke":["a"]}'"#,
    r#"/v2/auth/users/bob -XPUT -d '{"user":"bob","grant":["gone"]}'"#,
    "/v2/auth/users/bob",
    "/v2/auth/users",
    r#"/v2/auth/users/carol -XPUT -d '{"user":"carol","grant":["b"]}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader","permissions":{"kv":{"read":["/a/*"]}}}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader"}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader","grant":{"kv":{"read":["/b"],"write":["/c/*"]}}}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader","grant":{"kv":{"read":["/b"]}}}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader","revoke":{"kv":{"read":["/b"]}}}'"#,
    r#"/v2/auth/roles/reader -XPUT -d '{"role":"reader","revoke":{"kv":{"read":["/zz"]}}}'"#,
    r#"/v2/auth/roles/root -XPUT -d '{"role":"root"}'"#,
    r#"/v2/auth/roles/x -XPUT -d '{"role":"y"}'"#,
    r#"/v2/auth/users/alice -XPUT -d '{"user":"alice","password":"new","roles":["reader"]}'"#,
    r#"/v2/auth/users/alice -XPUT -d '{"user":"alice"}'"#,
    "/v2/auth/users/alice",
    "/v2/auth/roles",
    "/v2/auth/users/a%2Fb",
    "/v2/auth/enable -XPOST",
    "/v2/auth/users -XPUT",
    "/v2/auth",
    "/v2/auth/enable -XPUT",
    "/v2/auth/enable",
    "/v2/auth/users",
    "/v2/auth/enable -XPUT -u root:secret",
    "/v2/auth/users -u alice:new",
    "/v2/auth/users/alice -u root:secret",
    "/v2/keys/a/x -u alice:bad",
    "/v2/keys/a/x -u alice:new -XPUT -d value=2",
    "/v2/keys/?recursive=true -u alice:new",
    "/v2/keys/a?recursive=true -u alice:new",
    r#"/v2/auth/roles/guest -u root:secret -XPUT -d '{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}'"#,
    "/v2/keys/a/x",
    "/v2/keys/a/x -XPUT -d value=3",
    "/v2/members -XPOST -u alice:new",
    "/v2/auth/users/root -u root:secret -XDELETE",
    "/v2/auth/roles/root -u root:secret -XDELETE",
    "/v2/auth/roles/guest -u root:secret -XDELETE",
    "/v2/auth/roles/nobody -u root:secret -XDELETE",
    "/v2/auth/users/nobody -u root:secret -XDELETE",
    "/v2/auth/enable -u alice:new -XDELETE",
    "/v2/auth/enable -u root:secret -XDELETE",
    "/v2/auth/enable -XDELETE",
    "/v2/auth/users/alice -XDELETE",
];

#[test]
fn users_and_roles() {
    let steps: Vec<Step> = REQUESTS.iter().map(|line| Curl(line)).collect();
    compare("v2_auth", 1, super::keys::V2, &steps);
}

#[test]
fn users_and_roles_with_etcdctl() {
    let steps = [
        "role list",
        "role add reader",
        "role add reader",
        "role grant reader --path /a/* --readwrite",
        "role get reader",
        "role revoke reader --path /a/* --write",
        "role get reader",
        "user list",
        "user get bob",
        "auth enable",
        "auth disable",
        "role remove reader",
        "role remove reader",
    ];
    compare("v2_auth_etcdctl", 1, &["--enable-v2=true"], &steps.map(Ctl));
}
