//! Cairn rejects invalid command lines with the same first error line and exit code as etcd 3.4.

use cairn_e2e::servers::Side;
use cairn_harness::{Process, free_port, loopback_url, programs};

/// The flags and environment of a start that must fail.
type Case = (&'static [&'static str], &'static [(&'static str, &'static str)]);

const CASES: &[Case] = &[
    (&["--foo"], &[]),
    (&["foo"], &[]),
    (&["-"], &[]),
    (&["--", "a"], &[]),
    (&["--=x"], &[]),
    (&["---x"], &[]),
    (&["--name"], &[]),
    (&["--ca-file", "x"], &[]),
    (&["--pre-vote", "false"], &[]),
    (&["--pre-vote=maybe"], &[]),
    (&["--heartbeat-interval=abc"], &[]),
    (&["--heartbeat-interval=99999999999999999999"], &[]),
    (&["--grpc-keepalive-min-time=5"], &[]),
    (&["--max-concurrent-streams=-1"], &[]),
    (&["--max-concurrent-streams=99999999999"], &[]),
    (&["--initial-cluster-state", "foo"], &[]),
    (&["--proxy", "x"], &[]),
    (&["--discovery-fallback", "x"], &[]),
    (&["--listen-client-urls", "foo"], &[]),
    (&["--listen-client-urls", "http://a"], &[]),
    (&["--listen-client-urls", "http://a:b"], &[]),
    (&["--listen-client-urls", "http://127.0.0.1:1/path"], &[]),
    (&["--listen-client-urls", "http://127.0.0.1:1 # x"], &[]),
    (&["--listen-client-urls", "\"http://127.0.0.1:1\""], &[]),
    (&["--listen-client-urls", "http://127.0.0.1:1,"], &[]),
    (&["--listen-client-urls", "http://[::1"], &[]),
    (&["--listen-client-urls", "http://a b:1"], &[]),
    (&["--listen-client-urls", "http://127.0.0.1:%31"], &[]),
    (&["--listen-client-urls", "http://127.0.0.1:1"], &[]),
    (&["--listen-client-urls", "http://foo:1", "--advertise-client-urls", "http://foo:1"], &[]),
    (&["--listen-peer-urls", "http://foo:1"], &[]),
    (&["--listen-metrics-urls", "http://foo:1"], &[]),
    (&["--advertise-client-urls", "http://:1"], &[]),
    (&["--initial-advertise-peer-urls", "http://:1"], &[]),
    (&["--cors", ":"], &[]),
    (&["--cors", "a b"], &[]),
    (&["--heartbeat-interval=0"], &[]),
    (&["--election-timeout=0"], &[]),
    (&["--election-timeout=400"], &[]),
    (&["--election-timeout=60000"], &[]),
    (&["--auto-compaction-mode=x"], &[]),
    (&["--auto-compaction-retention=x"], &[]),
    (&["--auto-compaction-retention=5x"], &[]),
    (&["--logger=foo"], &[]),
    (&["--config-file", "/nonexistent"], &[]),
    (&["--name", "b"], &[("ETCD_NAME", "a")]),
    (&[], &[("ETCD_PRE_VOTE", "maybe")]),
    (&[], &[("ETCD_HEARTBEAT_INTERVAL", "x")]),
    (&[], &[("ETCD_MAX_CONCURRENT_STREAMS", "-1")]),
    (&[], &[("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1 // x")]),
    (&[], &[("ETCD_INITIAL_CLUSTER_STATE", "foo")]),
];

/// Returns the first error line, without its time, level and package.
fn first_error(stderr: &str) -> String {
    for line in stderr.lines() {
        let line = match line.split_once(" | ") {
            // "date time LEVEL | package: text"
            Some((head, rest)) if head.starts_with("20") => {
                if !head.ends_with(" E") && !head.ends_with(" C") {
                    continue;
                }
                rest.split_once(": ").map_or(rest, |(_, text)| text)
            }
            _ if line.starts_with("[WARNING]") => continue,
            _ => line,
        };
        return line.to_owned();
    }
    String::new()
}

/// Runs a server with a case's flags and environment. Returns its exit code and first error line.
fn start_error(side: Side, (args, variables): &Case) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = programs::command(side.binary());
    // etcd binds its ports before it checks some flags, and the default ports may be in use.
    let sets_urls = args.iter().any(|arg| arg.ends_with("-urls"))
        || variables.iter().any(|(name, _)| name.ends_with("_URLS"));
    if !sets_urls {
        let (client, peer) = (loopback_url(free_port()), loopback_url(free_port()));
        command.args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
            "--listen-peer-urls",
            &peer,
        ]);
    }
    command.args(*args).envs(variables.iter().copied()).current_dir(&directory);
    let mut process = Process::spawn(&mut command, &directory.path().join("log")).unwrap();
    (process.wait_exit().unwrap().code(), first_error(&process.log()))
}

#[test]
fn start_errors_equal_etcds() {
    let mut differences = Vec::new();
    for case in CASES {
        let [etcd, cairn] = Side::BOTH.map(|side| start_error(side, case));
        if etcd != cairn {
            differences.push(format!("{case:?}\n  etcd:  {etcd:?}\n  cairn: {cairn:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
