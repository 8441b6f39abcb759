//! Help texts, invalid flags, environment variables and connection failures.

use cairn_e2e::clients::Client;
use cairn_e2e::side_by_side::SideBySide;

/// All `etcdctl` commands except `migrate`, which reads etcd's own files.
const COMMANDS: &str = "put|get|del|txn|compaction|alarm|alarm list|alarm disarm|defrag|endpoint|endpoint health|\
    endpoint status|endpoint hashkv|move-leader|watch|version|lease|lease grant|lease revoke|lease timetolive|lease list|\
    lease keep-alive|member|member add|member remove|member update|member list|member promote|snapshot|snapshot save|\
    snapshot status|snapshot restore|make-mirror|lock|elect|auth|auth enable|auth disable|user|user add|user delete|\
    user get|user list|user passwd|user grant-role|user revoke-role|role|role add|role delete|role get|role list|\
    role grant-permission|role revoke-permission|check|check perf|check datascale|help";

#[test]
fn help_and_usage_errors() {
    let clients = SideBySide::start(&[], &[]);
    let mut lines: Vec<String> = COMMANDS.split('|').map(|command| format!("help {command}")).collect();
    let others = [
        "put --help",
        "member",
        "member nonsense",
        "lease gr --help",
        "nonsense",
        "pt",
        "ver",
        "help put nonsense",
        "put -x",
        "put a -1",
        "put --nonsense a b",
        "get --rev",
        "get -w",
        "get --rev=x a",
        "get --limit 99999999999999999999 a",
        "get --prefix=maybe a",
        "--dial-timeout=5 get a",
        "--dial-timeout x get a",
        "lock --ttl=x a",
        "version x",
    ];
    lines.extend(others.map(str::to_owned));
    clients.expect_same(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    // etcdctl's top-level help also lists `migrate`.
    let help = |client| {
        clients
            .run(client, "help")
            .replace("out| \tmigrate\t\t\tMigrates keys in a v2 store to a mvcc store\n", "")
    };
    assert_eq!(help(&Client::cairnctl(None)), help(&Client::installed()));
}

#[test]
fn global_flags_and_variables() {
    let clients = SideBySide::start(&[], &["put a 1"]);
    clients.expect_same(&[
        "ETCDCTL_WRITE_OUT=json get a",
        "ETCDCTL_HEX=true get a",
        "ETCDCTL_HEX=true get a --hex",
        "ETCDCTL_ENDPOINTS={EP} get a",
        "ETCDCTL_ENDPOINTS={DEAD} get a --endpoints={EP}",
        "ETCDCTL_NONSENSE=1 get a",
        "ETCDCTL_NONSENSE=1 version",
        "ETCDCTL_CERT= get a",
        "ETCDCTL_API=4 get a",
        "ETCDCTL_COMMAND_TIMEOUT=3s get a",
        "ETCDCTL_USER=u:p get a",
        "ETCDCTL_CLUSTER=true endpoint hashkv",
        "--consistency s get a",
        "--prefix=true --keys-only=true get a",
        "--limit 1 -wjson get a",
        "--sort-by get get a",
        "--keys-only=true get a --keys-only=false",
        "--cluster=true endpoint hashkv",
        "lease --keys=true timetolive 1",
        "--nonsense=1 get a",
        "get a -w nonsense",
        "get -w nonsense",
        "get a --cert=",
        "get a --key=",
        "get a --cacert=",
        "get a --insecure-skip-tls-verify",
        "get a --insecure-discovery=false",
        "get a --keepalive-time=1s --keepalive-timeout=1s",
        "get a --endpoints=http://{EP}",
        "get a --endpoints={DEAD},{EP}",
        "get a --endpoints={EP},{DEAD}",
        "get a --endpoints={DEAD} --endpoints={EP}",
    ]);
    // The lines of one call run concurrently, so these writes would change the results above.
    clients.expect_same(&[
        "put a 1 --endpoints={DEAD},{EP}",
        "put a 1 --endpoints={MUTE},{EP} --dial-timeout=2s",
    ]);
}
