//! The commands of `ETCDCTL_API=2`.

use cairn_e2e::side_by_side::SideBySide;

#[test]
fn keys_and_members_over_http() {
    let setup = [
        "ETCDCTL_API=2 set /e/a 1",
        "ETCDCTL_API=2 set '/e/b c?' 2",
        "ETCDCTL_API=2 mkdir /e/d",
        "ETCDCTL_API=2 set /e/d/x 3",
    ];
    let clients = SideBySide::start(&["--enable-v2=true"], &setup);
    let lines = [
        "get /e/a",
        "get '/e/b c?'",
        "-o extended get /e/a",
        "-o json get /e/a",
        "get /e",
        "get",
        "get /none",
        "-o json get /none",
        "ls --sort /",
        "ls --sort -r -p /e",
        "-o json ls --sort /e",
        "mk /e/a 2",
        "mk /e/none",
        "set --swap-with-value 9 /e/a 4",
        "set --swap-with-index 1 /e/a 4",
        "update /none 1",
        "updatedir /none",
        "rm /e",
        "rm --with-value 7 /e/a",
        "rmdir /e",
        "watch --after-index 1 /e/a",
        "watch -r --after-index 1 /e",
        "watch",
        "exec-watch /e/a",
        "member list",
        "member add",
        "member remove 123",
        "member update",
        "member nonsense",
        "cluster-health",
        "--no-sync get /e/a",
        "--version",
        "nonsense",
        "--endpoints=http://{DEAD} get /e/a",
        "--endpoints=http://{DEAD},http://{EP} get /e/a",
        "--endpoints=http://{DEAD} cluster-health",
        "--endpoints=http://{DEAD} member list",
    ];
    let lines: Vec<String> = lines.iter().map(|line| format!("ETCDCTL_API=2 {line}")).collect();
    clients.expect_same(&lines.iter().map(String::as_str).collect::<Vec<_>>());
}

#[test]
fn users_and_roles_over_http() {
    let setup = [
        "ETCDCTL_API=2 user add root:p",
        "ETCDCTL_API=2 user add a:b",
        "ETCDCTL_API=2 role add r",
        "ETCDCTL_API=2 role grant r --path /x --readwrite",
        "ETCDCTL_API=2 user grant a --roles r",
    ];
    let clients = SideBySide::start(&["--enable-v2=true"], &setup);
    let lines = [
        "user list",
        "user list x",
        "user get a",
        "user get nobody",
        "user get",
        "user grant a",
        "user grant a --roles r",
        "user revoke a --roles nothing",
        "user remove nobody",
        "role list",
        "role add r",
        "role get r",
        "role get nobody",
        "role grant r",
        "role grant r --path /x",
        "role grant r --path /x --read --write",
        "auth enable x",
        "auth disable",
    ];
    let lines: Vec<String> = lines.iter().map(|line| format!("ETCDCTL_API=2 {line}")).collect();
    clients.expect_same(&lines.iter().map(String::as_str).collect::<Vec<_>>());
}
