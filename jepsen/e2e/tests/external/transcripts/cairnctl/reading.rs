//! Read-only command lines in every output format, and command lines that are rejected.

use cairn_e2e::clients::Client;
use cairn_e2e::side_by_side::SideBySide;

/// Returns each line once for each output format.
fn in_all_formats(lines: &[&str]) -> Vec<String> {
    let formats = ["simple", "fields", "json", "protobuf", "table"];
    lines.iter().flat_map(|line| formats.map(|format| format!("{line} -w {format}"))).collect()
}

fn expect_same(clients: &SideBySide, lines: &[String]) {
    clients.expect_same(&lines.iter().map(String::as_str).collect::<Vec<_>>());
}

#[test]
fn keys_members_and_files() {
    let clients = SideBySide::start(
        &[],
        &[
            "put a 1",
            "put a 2",
            "put b 3",
            "put c 4",
            "del c",
            "snapshot save {DIR}/saved.db",
            "lease grant 1000",
        ],
    );
    let formats = in_all_formats(&[
        "get a",
        "get '' --prefix --hex",
        "get nokey",
        "get a --rev=1000",
        "del nokey --prev-kv",
        "member list",
        "endpoint hashkv",
        "endpoint health",
        "alarm list",
        "user list",
        "role list",
        "snapshot status {DIR}/saved.db",
        "move-leader 1",
    ]);
    expect_same(&clients, &formats);
    clients.expect_same(&[
        "get a b --prefix",
        "get a --from-key --prefix",
        "get a c --keys-only",
        "get a c --order=DESCEND --sort-by=create",
        "get a c --order=x",
        "get a c --sort-by=x",
        "get a c --sort-by=value",
        "get a --consistency=x",
        "get a --consistency=s",
        "get a --limit=1 --from-key -w json",
        "get a --print-value-only",
        "get a --rev=-1",
        "put",
        "put a",
        "put a <<< ",
        "put a 1 --lease=xyz",
        "put a 1 --lease=123",
        "put --ignore-value a b",
        "put --ignore-value nokey",
        "put --ignore-lease nokey 5",
        "put '' b",
        "del a b c",
        "del a b --prefix",
        "del a --from-key --prefix",
        "compaction x",
        "compaction 100000",
        "lease grant 0",
        "lease grant x",
        "lease revoke xyz",
        "lease timetolive 123",
        "member add",
        "member add a b",
        "ETCDCTL_API=3 member add a http://{DEAD}",
        "member add a --peer-urls=nonsense",
        "member remove zz",
        "member remove 99999999999999999999",
        "endpoint status --endpoints={DEAD} --command-timeout=300ms",
        "endpoint health --endpoints={DEAD} --command-timeout=300ms",
        "defrag --endpoints={DEAD} --command-timeout=300ms",
        "alarm disarm",
        "move-leader zz",
        "snapshot save",
        "snapshot save {DIR}/no/a",
        "snapshot status {DIR}/nothing",
        "snapshot restore",
        "make-mirror",
        "make-mirror a b",
        "check perf --load=x",
        "check datascale --load=x",
        "elect a",
        "elect -l a b",
    ]);
}

#[test]
fn transactions_and_watches_from_the_input() {
    let clients = SideBySide::start(&[], &["put a 1", "put b 1", "put a 2", "compaction 3"]);
    clients.expect_same(&[
        "txn <<< mod(\"a\") > \"0\"\n\nget a\nget \"b\"\n\n\n",
        "txn -i <<< \nget a\n\n\n",
        "txn <<< mod(\"a\") > 0\n\n\n\n",
        "txn <<< mod(a) > \"0\"\n\n\n\n",
        "txn <<< mod(\"a\")>\"0\"\n\n\n\n",
        "txn <<< nonsense(\"a\") > \"0\"\n\n\n\n",
        "txn <<< ver(\"a\") > \"x\"\n\n\n\n",
        "txn <<< \nget a b --prefix\n\n\n",
        "txn <<< \nput a 1 --lease=zz\n\n\n",
        "txn <<< \nput a\n\n\n",
        "txn <<< ",
        "txn x",
        "watch",
        "watch a b --prefix",
        "watch a --",
        "watch a --rev=1",
        "watch a --rev=1 -w json",
        "watch a --rev=4 -- false",
        "watch a --rev=4 -- sh -c 'echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE; exit 3'",
        "ETCDCTL_WATCH_KEY=a watch a",
        "ETCDCTL_WATCH_KEY=a watch a -- echo x",
        "ETCDCTL_WATCH_KEY=a watch --rev=4 -- false",
        "ETCDCTL_WATCH_RANGE_END=a watch a",
        "watch -i",
        "watch -i <<< watch\nnonsense\n\n",
        "watch -i <<< watch a b --prefix\n",
        "watch -i <<< watch a --nonsense\n",
        "watch -i <<< watch a --\n",
    ]);
}

#[test]
fn users_and_roles() {
    let setup = [
        "role add r",
        "role grant-permission r read a",
        "role grant-permission r write a b",
        "role grant-permission r readwrite p --prefix",
        "role grant-permission r readwrite q --from-key",
        "user add u:p",
        "user grant-role u r",
        "user add root:r",
        "put a 1",
    ];
    let clients = SideBySide::start(&["--bcrypt-cost=4"], &setup);
    expect_same(&clients, &in_all_formats(&["role get r", "user get u", "role list", "user list"]));
    clients.expect_same(&[
        "user get --detail u",
        "user add u:p",
        "user add :p",
        "user add",
        "user add z <<< ",
        "user delete nobody",
        "user passwd nobody --interactive=false <<< p2\n",
        "user grant-role u nothing",
        "user revoke-role u",
        "role get nobody",
        "role grant-permission r read",
        "role grant-permission r nonsense a",
        "role grant-permission r readwrite q r --from-key",
        "role grant-permission r readwrite q r --prefix",
        "role grant-permission r readwrite q --from-key --prefix",
        "role revoke-permission r nothing",
        "role revoke-permission",
        "auth enable x",
    ]);
    let client = Client::installed();
    assert!(clients.run(&client, "auth enable").ends_with("exit 0\n"));
    clients.expect_same(&[
        "get a",
        "get a --user=root:r",
        "get a --user=root --password=r",
        "get a --user=root:x",
        "get a --user=nobody:x",
        "get a --user=u:p",
        "get zz --user=u:p -w json",
        "get 0 --user=u:p",
        "put 0 1 --user=u:p",
        "endpoint health --user=u:p",
        "endpoint health",
        "member list",
        "ETCDCTL_USER=u:p get a",
    ]);
}
