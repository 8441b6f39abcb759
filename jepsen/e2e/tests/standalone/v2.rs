//! The v2 API. Most of its tests compare it with etcd and are in the `external` target.

use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{TIMEOUT, block_on, http};

use crate::json::send_json;

#[test]
fn a_long_poll_outlasts_the_event_history() {
    let cluster = Side::Cairn.start(1, &["--enable-v2=true", "--unsafe-no-fsync"]);
    let send = |method: &str, path: &str| {
        let request = http::Request::new(method, &format!("{}/v2/{path}", cluster.client_url(0)));
        block_on(http::send_async(&request, TIMEOUT)).unwrap().text()
    };
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| send("GET", "keys/quiet?wait=true"));
        wait_until("the poll is registered", || {
            waiter.is_finished() || send("GET", "stats/store").contains("\"watchers\":1")
        });
        for value in 0..1100 {
            send("PUT", &format!("keys/busy?value={value}"));
        }
        // The member renews a poll every ten seconds. This key expires after at least one renewal.
        send("PUT", "keys/timer?ttl=11");
        assert!(send("GET", "keys/timer?wait=true").contains("expire"));
        send("PUT", "keys/quiet?value=news");
        assert!(waiter.join().unwrap().contains("news"));
    });
}

#[test]
fn a_pattern_covers_its_directory_with_a_trailing_slash() {
    let cluster = Side::Cairn.start(1, &["--enable-v2=true", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    for (path, body) in [
        ("keys/foo/a?value=1", ""),
        ("keys/bar/a?value=1", ""),
        ("auth/roles/guest", r#"{"role":"guest"}"#),
        ("auth/roles/reader", r#"{"role":"reader","permissions":{"kv":{"read":["/foo/*"]}}}"#),
        ("auth/users/ann", r#"{"user":"ann","password":"a","roles":["reader"]}"#),
        ("auth/users/root", r#"{"user":"root","password":"r"}"#),
        ("auth/enable", ""),
    ] {
        let response = send_json(&url, "PUT", &format!("/v2/{path}"), "", body);
        assert!(response.status < 300, "{path}: {}", response.text());
    }
    for (method, path, status) in [
        ("GET", "foo/", 200),
        ("GET", "foo/?recursive=true", 200),
        ("GET", "foo", 401),
        ("GET", "foo/%2E%2E/bar/", 401),
        ("DELETE", "foo/?recursive=true", 401),
    ] {
        let response = send_json(&url, method, &format!("/v2/keys/{path}"), "ann:a", "");
        assert_eq!(response.status, status, "{method} {path}");
    }
}
