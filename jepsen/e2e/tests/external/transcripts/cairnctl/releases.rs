//! The commands, flags and outputs that etcd's releases after 3.4 added or changed.

use cairn_e2e::script::{Step, Until, all, await_exit, await_lines, ctl, script, spawn, stop};
use cairn_e2e::transcript::{compare_clients, compare_with_recording};

/// Masks the hash and the size of a snapshot, which depend on the members' IDs.
fn status(line: &str) -> Step {
    ctl(line)
        .replace(r"(?m)^[0-9a-f]{1,8}, ", "<hash>, ")
        .replace(r#""(hash|totalSize|Hash|Size)" ?: ?\d+"#, r#""$1":<n>"#)
        .replace(r"(?m)^\| [0-9a-f]{1,8} \|", "| <hash> |")
}

#[test]
fn formats_and_usage() {
    let mut steps = vec![ctl("lease grant 1000").capture("L", 0, 1)];
    steps.extend(all(&[
        "put a 1 --lease={L}",
        "get a -w fields --hex",
        "lease keep-alive {L} --once -w fields --hex",
        "lease list -w fields --hex",
        "lease list -w json --hex",
        "member list -w json --hex",
        "member list -w fields --hex",
        "member update {ID0} --peer-urls={PEER0} -w json --hex",
        "endpoint status -w table",
        "endpoint status -w fields --hex",
        "endpoint health -w json",
        "role add root",
        "role get root",
        "role grant-permission root read '' --from-key",
        "role get root",
        "lock l -- sh -c 'kill -9 $$'",
        "pt",
        "get --nonsense",
        "help nonsense",
        "ETCDCTL_NONSENSE=1 get a",
        "ETCDCTL_API=4 get a",
        "ETCDCTL_HEX=true get a --hex",
        "ETCDCTL_HEX=maybe get a",
        "watch -i",
    ]));
    steps.extend([
        ctl("txn -w json").stdin("\nput t 1\nget t\ndel u\n\n\n"),
        ctl("put big").stdin("v".repeat(2_100_000)),
        ctl("member add n --learner --peer-urls={SPARE} -w json --hex"),
        ctl("member list -w json --hex"),
        spawn("w", "watch a --rev=1 -w json"),
        await_lines("w", 1),
        stop("w"),
    ]);
    let unreachable = "--endpoints={SPARE_EP} --dial-timeout=100ms --command-timeout=100ms";
    for line in
        ["endpoint status -w json", "endpoint hashkv -w table", "watch a --user=a:b", "get a --user=a:b"]
    {
        steps.push(ctl(&format!("{line} {unreachable}")));
    }
    compare_with_recording(&script("formats_and_usage", steps).since(5));
}

#[test]
fn additions_of_3_5() {
    let mut steps = all(&[
        "put a 1",
        "put b 2",
        "put c 3",
        "get a --from-key --count-only -w fields",
        "get a --count-only",
        "get a --count-only --keys-only",
        "del b c --range",
        "auth status",
        "auth status -w json",
        "snapshot save {DIR}/s.db",
        "etcdutl version",
        "etcdutl nonsense",
        "etcdutl defrag",
        "etcdutl defrag --data-dir={DIR}/none",
        "etcdutl snapshot status --nonsense",
        "etcdutl snapshot restore {DIR}/s.db --data-dir={DIR}/r --mark-compacted",
        "etcdutl snapshot restore {DIR}/s.db --data-dir={DIR}/r --initial-memory-map-size=9000000",
        "etcdutl defrag --data-dir={DIR}/r",
    ]);
    for format in ["simple", "json", "fields", "table", "protobuf"] {
        steps.push(status(&format!("etcdutl snapshot status {{DIR}}/s.db -w {format}")));
    }
    compare_with_recording(&script("additions_of_3_5", steps).since(5));
}

#[test]
fn additions_of_3_6() {
    let mut steps = all(&[
        "put a 1",
        "put b 2",
        "put a 3",
        "get a c --min-mod-rev=4",
        "get a c --max-mod-rev=3",
        "get a c --min-create-rev=3",
        "get a c --max-create-rev=2",
        "get a c --min-mod-rev=3 --max-mod-rev=2",
        "get a c --min-create-rev=3 --max-create-rev=2",
        "member list --consistency=s",
        "put a 12345678 --max-request-bytes=12",
        "put c 12345678 --max-request-bytes=13",
        "ETCDCTL_API=2 get a",
        "downgrade validate",
        "downgrade cancel",
        "snapshot save {DIR}/s.db",
        "etcdutl hashkv",
        "etcdutl hashkv {DIR}/none",
        "etcdutl hashkv {DIR}/s.db --rev=3 -w json",
        "etcdutl migrate",
        "etcdutl migrate --data-dir={DIR}/none --target-version=3",
        "etcdutl migrate --data-dir={DIR}/none --target-version=3.4",
        "etcdutl migrate --data-dir={DIR}/none --target-version=3.6",
    ]);
    let received = |step: Step| step.replace(r"\(\d+ vs", "(<n> vs");
    steps.extend([
        ctl("txn").stdin("\nget a c --min-mod-rev=4\n\n\n"),
        received(ctl("get a --max-recv-bytes=5")),
        received(ctl("ETCDCTL_MAX_RECV_BYTES=5 member list")),
        ctl("get a --max-recv-bytes=500"),
        spawn("mirror", "make-mirror {MIRROR} --rev=4 --max-txn-ops=1"),
        ctl("get a z --endpoints={MIRROR}").until(Until::Lines(4)),
        stop("mirror"),
        ctl("del a b"),
    ]);
    compare_with_recording(&script("additions_of_3_6", steps).since(6).mirror());
}

#[test]
fn additions_of_3_7() {
    let steps = all(&[
        "put a 1",
        "put b 2",
        "get a c --stream -w json",
        "get a c --stream --limit=1 -w fields",
        "get a c --stream --order=DESCEND",
        "get a c --stream --rev=99",
        "etcdutl snapshot status {DIR}/none --timeout=1s",
        "user add root:pw",
        "auth enable",
        "get a --auth-jwt-token=wrong",
        "get a --auth-jwt-token=wrong --user=root:pw",
        "ETCDCTL_AUTH_JWT_TOKEN=wrong get a",
    ]);
    compare_with_recording(&script("additions_of_3_7", steps).since(7).flag("--bcrypt-cost=4"));
}

/// The results that `cairnctl` 0.1.1 got wrong, also without a compatibility mode.
#[test]
fn corrected_faults() {
    let mut steps = vec![ctl("lease grant 1000").capture("L", 0, 1)];
    steps.extend(all(&["put a 1 --lease={L}", "put aa 2", "put a 3 --lease={L}", "get a --rev=0x2"]));
    steps.extend([
        ctl("get a --endpoints=HTTP://{ADDR0}"),
        spawn("surplus", "watch a b echo event --rev=1"),
        await_lines("surplus", 6),
        stop("surplus"),
    ]);
    steps.extend(all(&[
        "user add root:pw",
        "user add ann:secret",
        "auth enable",
        "--user ann:secret lease timetolive {L} --keys",
        "--user ann:secret lease keep-alive {L} --once",
        "--user ann:secret snapshot save {DIR}/s.db",
    ]));
    compare_clients(&script("corrected_faults", steps).flag("--bcrypt-cost=4"));
}

#[test]
fn a_failed_login_ends_each_command() {
    let mut steps = all(&["user add root:pw", "auth enable"]);
    for line in
        ["endpoint status", "endpoint health -w json", "defrag", "snapshot save {DIR}/s.db", "lease list"]
    {
        steps.push(ctl(&format!("{line} --user=root:wrong")));
    }
    steps.extend([spawn("w", "watch a --user=root:wrong"), await_exit("w")]);
    compare_with_recording(&script("failed_login", steps).since(5).flag("--bcrypt-cost=4"));
}
