//! Single requests beyond a limit. A port that lacks the request's API must say so instead.

use std::io::Read as _;
use std::time::Duration;

use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use cairn_e2e::wait::wait_until;
use cairn_harness::block_on;
use cairn_harness::grpc;
use tonic::Code;

use super::site::{Port, Site};
use crate::dns_client::{query, send};
use crate::grpc_limits::nested;
use crate::http2::{Connection, field, metadata};

pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";

/// Stores 8 MB under the prefix `l`, half of them in the keys of lease 1, and aliases that all list each other.
pub(super) fn fill(member: &Port) {
    block_on(async {
        let channel = grpc::connect(&member.url()).await.unwrap();
        LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { id: 1, ttl: 9000 }).await.unwrap();
        for n in 0..400 {
            let (key, value) = (format!("l{n:-<9999}").into(), vec![0; 10_000].into());
            KvClient::new(channel.clone())
                .put(PutRequest { key, value, lease: 1, ..Default::default() })
                .await
                .unwrap();
            let (name, target) = (n / 20, n % 20);
            let (key, alias) =
                (format!("/skydns/test/n{name}/{target}"), format!(r#"{{"host":"n{target}.test"}}"#));
            grpc::put(&channel, &key, &alias).await.unwrap();
        }
    });
}

fn expect_grpc(port: &Port, path: &str, message: &[u8], code: Code) {
    let expected = if port.has_grpc { code } else { Code::Unimplemented };
    assert_eq!(Connection::open(port.number).call(path, message).status(), expected);
}

fn expect_json(port: &Port, path: &str, body: &str, status: u16, text: &str) {
    let (found, response) = port.post(path, body);
    assert!(
        if port.has_json { found == status && response.contains(text) } else { found == 404 },
        "{found} {response}"
    );
}

fn put(port: &Port, value: &str) -> Result<(), tonic::Status> {
    block_on(async { grpc::put(&grpc::connect(&port.url()).await.unwrap(), "k", value).await.map(drop) })
}

fn http1_status(port: &Port, path: &str, headers: &str) -> u16 {
    let mut line = [0; 12];
    port.send(format!("GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n").as_bytes())
        .read_exact(&mut line)
        .unwrap();
    String::from_utf8_lossy(&line[9..]).parse().unwrap()
}

pub(super) fn size(_: &Site, port: &Port) {
    let mut huge = Connection::open(port.number);
    let status = huge.begin("POST", PUT, &[]).data(1, 0, &[0, 0x7f, 0, 0, 0]).status();
    assert_eq!(status, if port.has_grpc { Code::ResourceExhausted } else { Code::Unimplemented });
    if port.has_grpc {
        assert_eq!(
            put(port, &"v".repeat(1_600_000)).unwrap_err().message(),
            "etcdserver: request is too large"
        );
        assert_eq!(put(port, &"v".repeat(3_000_000)).unwrap_err().code(), Code::ResourceExhausted);
    }
    if port.has_json {
        let body = format!(r#"{{"key":"aw==","value":"{}"}}"#, "A".repeat(2_200_000));
        expect_json(port, "/v3/kv/put", &body, 400, "request is too large");
    }
}

pub(super) fn operations(_: &Site, port: &Port) {
    let read = field(2, &field(1, &field(1, b"k")));
    expect_grpc(port, TXN, &read.repeat(300), Code::Ok);
    expect_grpc(port, TXN, &read.repeat(301), Code::InvalidArgument);
    let body = format!(r#"{{"success":[{}]}}"#, [r#"{"request_range":{"key":"aw=="}}"#; 301].join(","));
    expect_json(port, "/v3/kv/txn", &body, 400, "too many operations");
}

pub(super) fn nested_transactions(_: &Site, port: &Port) {
    expect_grpc(port, TXN, &nested(256), Code::Ok);
    expect_grpc(port, TXN, &nested(257), Code::InvalidArgument);
}

pub(super) fn nested_message(_: &Site, port: &Port) {
    expect_grpc(port, PUT, &[b'{'; 60_000], Code::Internal);
}

pub(super) fn nested_json(_: &Site, port: &Port) {
    let body = |levels| format!(r#"{{"key":"aw==","x":{}{}}}"#, "[".repeat(levels), "]".repeat(levels));
    expect_json(port, "/v3/kv/range", &body(126), 200, "");
    expect_json(port, "/v3/kv/range", &body(127), 400, "");
}

pub(super) fn nested_key(_: &Site, port: &Port) {
    expect_json(port, &format!("/v2/keys{}", "/a".repeat(199)), "", 201, "");
    expect_json(port, &format!("/v2/keys{}", "/a".repeat(201)), "", 400, "");
}

pub(super) fn headers(_: &Site, port: &Port) {
    let status = Connection::open(port.number).call_with(PUT, &metadata(4097), b"", &[]).status();
    assert_eq!(status, Code::ResourceExhausted);
    let status =
        |count, bytes| http1_status(port, "/none", &format!("X: {}\r\n", "v".repeat(bytes)).repeat(count));
    assert_eq!(
        [status(1000, 1), status(1024, 1), status(1, 1_000_000), status(1, 2_200_000)],
        [404, 431, 404, 431]
    );
}

pub(super) fn path(_: &Site, port: &Port) {
    assert_eq!(
        [65_000, 65_535].map(|bytes| http1_status(port, &format!("/{}", "a".repeat(bytes)), "")),
        [404, 414]
    );
}

pub(super) fn text(site: &Site, port: &Port) {
    expect_grpc(port, "/etcdserverpb.Auth/RoleDelete", &field(1, &[1; 60_000]), Code::FailedPrecondition);
    if port.has_json {
        port.post("/v3/auth/role/delete", &format!(r#"{{"role":"{}"}}"#, "r".repeat(60_000)));
        wait_until("the audit log has the call", || site.file("audit.log").contains("rrrr"));
    }
    for name in ["audit.log", port.role] {
        assert!(site.file(name).lines().all(|line| line.len() < 30_000), "{name}");
    }
}

pub(super) fn aliases(_: &Site, port: &Port) {
    let code = |name, kind| send(port.number, &query(name, kind), Duration::from_secs(60)).unwrap()[3] & 15;
    wait_until("the last alias is known", || code("19.n19.test", 5) == 0);
    assert_eq!(code("n0.test", 1), 2, "SERVFAIL");
}

pub(super) fn quota(site: &Site, port: &Port) {
    let value = cairn_harness::random_text(1_000_000);
    for member in site.members() {
        assert!((0..100).any(|_| put(member, &value).is_err()));
        wait_until("the alarm is active", || put(member, "v").is_err());
    }
    expect_grpc(port, PUT, &field(1, b"k"), Code::ResourceExhausted);
    expect_json(port, "/v3/kv/put", r#"{"key":"aw=="}"#, 429, "database space exceeded");
}
