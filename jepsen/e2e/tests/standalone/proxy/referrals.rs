//! The HTTP proxy, the gateway and the v2 client avoid a member that refers requests. The members are scripted.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener};
use std::path::Path;

use cairn_core::referral::{ALTERNATIVE_HEADER, HEADER};
use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::http::{self, Request, Response};
use cairn_harness::{Process, free_port, loopback_url};

const EVENT: &str = r#"{"action":"set","node":{"key":"/k","value":"v","modifiedIndex":1,"createdIndex":1}}"#;

/// Starts a server whose response depends on the head of the request. Returns its URL.
fn member(respond: impl Fn(&str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let _ = socket.write_all(respond(&head).as_bytes());
            let _ = socket.shutdown(Shutdown::Write);
            // Unread bytes would reset the connection.
            std::thread::spawn(move || std::io::copy(&mut socket, &mut std::io::sink()));
        }
    });
    url
}

fn success(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nx-etcd-cluster-id: 1\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn serves(_: &str) -> String {
    success(EVENT)
}

fn refers(_: &str) -> String {
    format!("HTTP/1.1 503 Service Unavailable\r\n{HEADER}: far_behind\r\ncontent-length: 0\r\n\r\n")
}

fn serves_as_last_resort(head: &str) -> String {
    if head.contains(ALTERNATIVE_HEADER) { refers(head) } else { serves(head) }
}

fn http_proxy(directory: &Path, members: &[String]) -> (Process, String) {
    let list = serde_json::json!([{ "id": 1, "clientURLs": members }]).to_string();
    let (peer, url) = (member(move |_| success(&list)), loopback_url(free_port()));
    let line = format!("--proxy=on --listen-client-urls={url} --initial-cluster=m={peer}");
    let process = Side::Cairn.spawn(directory, "proxy", &line);
    wait_until("the proxy knows the members", || {
        http::get(&format!("{url}/v2/config/local/proxy")).is_ok_and(|known| known.contains(&members[0]))
    });
    (process, url)
}

fn put(url: &str) -> Response {
    http::send(&Request::new("PUT", &format!("{url}/v2/keys/k?value=v"))).unwrap()
}

#[test]
fn the_http_proxy_follows_referrals_until_a_write_is_delivered() {
    for (members, status) in [
        ([member(refers), member(serves)], 200),
        ([member(serves_as_last_resort), member(refers)], 200),
        ([member(refers), member(|_| String::new())], 502),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (_proxy, url) = http_proxy(directory.path(), &members);
        for _ in &members {
            let response = put(&url);
            assert_eq!((response.status, response.header(HEADER)), (status, None));
        }
    }
}

#[test]
fn the_gateway_uses_an_unready_member_only_as_the_last_resort() {
    for (other, status) in [(member(serves), 200), (loopback_url(free_port()), 503)] {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        let line =
            format!("gateway start --endpoints={},{other} --listen-addr=127.0.0.1:{port}", member(refers));
        let gateway = Side::Cairn.spawn(directory.path(), "gateway", &line);
        wait_until("the gateway listens", || gateway.log().contains("ready to proxy"));
        // A probe may time out on a busy machine. Members that take turns never pass this check.
        wait_until("one member gets all clients", || {
            (0..4).all(|_| put(&loopback_url(port)).status == status)
        });
    }
}

#[test]
fn the_v2_client_returns_to_a_member_that_can_serve_and_otherwise_names_the_reason() {
    let set = |first: String| {
        let endpoints = format!("{first},{}", member(refers));
        run(Tool::Cairnctl.command_at(&endpoints, "--no-sync set k v").env("ETCDCTL_API", "2")).into_result()
    };
    assert_eq!(set(member(serves_as_last_resort)).unwrap(), "v\n");
    let error = set(member(refers)).unwrap_err();
    assert!(error.contains("(far_behind)"), "{error}");
}
