//! Every gateway path, with valid and invalid requests.

use cairn_e2e::servers::Side;

use super::{comparable, curl};

/// Paths and bodies. The order matters, because each request builds on the earlier ones. Byte fields are
/// base64.
const REQUESTS: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
    ("kv/range", r#"{"key":"Zm9v"}"#),
    ("kv/range", r#"{"key":"Zm9v","nope":1}"#),
    ("kv/range", r#"{"key":"AA==","rangeEnd":"AA==","sort_order":"DESCEND","sortTarget":"VERSION"}"#),
    ("kv/range", r#"{"key":"Zm9v","sort_order":"NOPE"}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":99}"#),
    ("kv/range", ""),
    ("kv/range", "{"),
    (
        "kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":"VALUE","value":"YmF6"}],"success":[{"requestRange":{"key":"Zm9v"}}]}"#,
    ),
    ("kv/txn", r#"{"compare":[{"key":"Zm9v","target":"NOPE"}]}"#),
    ("kv/txn", r#"{"failure":[{"request_put":{"key":"Zm9v"}},{"request_put":{"key":"Zm9v"}}]}"#),
    ("kv/deleterange", r#"{"key":"Zm9v","prev_kv":true}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("lease/grant", r#"{"TTL":"100","ID":7}"#),
    ("lease/grant", r#"{"TTL":"100","ID":7}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"7"}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"x"}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"#),
    ("lease/timetolive", r#"{"ID":"9"}"#),
    ("kv/lease/timetolive", r#"{"ID":"9","keys":true}"#),
    ("lease/leases", "{}"),
    ("kv/lease/leases", "{}"),
    ("lease/revoke", r#"{"ID":99}"#),
    ("kv/lease/revoke", r#"{"ID":7}"#),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/update", r#"{"ID":"1","peerURLs":["http://127.0.0.1:1"]}"#),
    ("cluster/member/remove", r#"{"ID":"1"}"#),
    ("cluster/member/promote", r#"{"ID":"1"}"#),
    ("maintenance/alarm", r#"{"action":"NOPE"}"#),
    ("maintenance/status", "{}"),
    ("maintenance/defragment", "{}"),
    ("maintenance/transfer-leadership", r#"{"targetID":"1"}"#),
    ("auth/role/add", r#"{"name":"reader"}"#),
    ("auth/role/add", r#"{"name":"reader"}"#),
    ("auth/role/grant", r#"{"name":"reader","perm":{"permType":"READ","key":"YQ==","range_end":"Yg=="}}"#),
    ("auth/role/get", r#"{"role":"reader"}"#),
    ("auth/role/list", "{}"),
    ("auth/user/add", r#"{"name":"alice","password":"secret"}"#),
    ("auth/user/grant", r#"{"user":"alice","role":"reader"}"#),
    ("auth/user/get", r#"{"name":"alice"}"#),
    ("auth/user/list", "{}"),
    ("auth/user/changepw", r#"{"name":"alice","password":"changed"}"#),
    ("auth/authenticate", r#"{"name":"alice","password":"changed"}"#),
    ("auth/enable", "{}"),
    ("auth/user/revoke", r#"{"name":"alice","role":"reader"}"#),
    ("auth/role/revoke", r#"{"role":"reader","key":"YQ==","range_end":"Yg=="}"#),
    ("auth/user/delete", r#"{"name":"alice"}"#),
    ("auth/role/delete", r#"{"role":"reader"}"#),
    ("auth/disable", "{}"),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"99"}"#),
    ("lock/unlock", r#"{"key":"bG9jaw=="}"#),
    ("election/leader", r#"{"name":"bm9ib2R5"}"#),
    ("election/campaign", r#"{"name":"bmFtZQ==","value":"bWU=","lease":"99"}"#),
    ("nope", "{}"),
];

#[test]
fn every_path_responds_as_in_etcd() {
    let clusters = Side::BOTH.map(|side| side.start(1, &[]));
    let mut differ = Vec::new();
    let mut compare = |method: &str, prefix: &str, path: &str, body: &str| {
        let [theirs, ours] = [0, 1].map(|side| {
            let url = format!("{}{prefix}{path}", clusters[side].client_url(0));
            comparable(&curl(&["-X", method, "-w", " %{http_code} %{content_type}", "-d", body, &url]))
        });
        if theirs != ours {
            differ.push(format!("{method} {prefix}{path} {body}\n  etcd:  {theirs}\n  cairn: {ours}"));
        }
    };
    for (path, body) in REQUESTS {
        compare("POST", "/v3/", path, body);
    }
    compare("POST", "/v3beta/", "kv/range", r#"{"key":"Zm9v"}"#);
    compare("PUT", "/v3/", "kv/put", "{}");
    assert!(differ.is_empty(), "{}", differ.join("\n"));
}

#[test]
fn the_log_level_changes_while_the_server_runs() {
    let quiet = ["--log-level=error"];
    let clusters = Side::BOTH.map(|side| side.start(1, &quiet));
    for (method, body) in [
        ("PUT", r#"{"Level":"NOPE"}"#),
        ("PUT", "{"),
        ("PUT", "{}"),
        ("GET", ""),
        ("PUT", r#"{"Level":"DEBUG"}"#),
        ("PUT", r#"{"level":"INFO"}"#),
    ] {
        let [theirs, ours] = [0, 1].map(|side| {
            let url = format!("{}/config/local/log", clusters[side].client_url(0));
            curl(&["-X", method, "-w", " %{http_code} %{content_type}", "-d", body, &url])
        });
        assert_eq!(ours, theirs, "{method} {body}");
    }
    let log = clusters[1].log_tails();
    assert!(
        log.contains("changing the log level to debug") && log.contains("changing the log level to info"),
        "{log}"
    );
}
