//! Requests beyond the documented limits get an error, and the process keeps serving.

use cairn_client::nesting::TXN_DEPTH_MAX;
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_harness::Ports;
use tonic::Code;

use crate::http2::{Connection, field, metadata};

const TXN: &str = "/etcdserverpb.KV/Txn";

/// Encodes a put of the key `k` inside `levels` nested transactions.
pub(crate) fn nested(levels: usize) -> Vec<u8> {
    let put = [field(1, b"k"), field(2, levels.to_string().as_bytes())].concat();
    (1..levels).fold(field(2, &field(2, &put)), |inner, _| field(2, &field(4, &inner)))
}

#[test]
fn nesting_is_limited_at_a_member_and_at_a_proxy() {
    let ports = Ports::free();
    let mut cluster = Side::Cairn.start_on(&[ports], &["--max-txn-ops=100000"]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &["--namespace=n/"]);
    for port in [ports.client, proxy.port] {
        let status = |path: &str, message: &[u8]| Connection::open(port).call(path, message).status();
        for levels in [128, TXN_DEPTH_MAX] {
            assert_eq!(status(TXN, &nested(levels)), Code::Ok, "{levels} levels");
        }
        // These messages take one frame, and several.
        for levels in [TXN_DEPTH_MAX + 1, 2500, 7000] {
            assert_eq!(status(TXN, &nested(levels)), Code::InvalidArgument, "{levels} levels");
        }
        for method in
            ["KV/Put", "Auth/Authenticate", "Lease/LeaseKeepAlive", "Maintenance/Status", "Watch/Watch"]
        {
            assert_eq!(
                status(&format!("/etcdserverpb.{method}"), &[b'{'; 60_000]),
                Code::Internal,
                "{method}"
            );
        }
    }
    cluster.members[0].restart().unwrap();
    assert_eq!(ctl(&ports.client_url(), "get k"), format!("k\n{TXN_DEPTH_MAX}\n"));
}

#[test]
fn header_fields_are_limited_on_every_port() {
    let ports = Ports::free();
    let cluster = Side::Cairn.start_on(&[ports], &[]);
    let proxy = Side::Cairn.grpc_proxy(&cluster, "proxy", &[]);
    let status = |port, headers, trailers| {
        let path = "/etcdserverpb.Cluster/MemberList";
        Connection::open(port).call_with(path, &metadata(headers), b"", &metadata(trailers)).status()
    };
    for port in [ports.client, ports.peer, proxy.port] {
        assert_eq!(status(port, 24_575, 0), Code::ResourceExhausted);
    }
    for port in [ports.client, proxy.port] {
        assert_eq!(status(port, 4000, 0), Code::Ok);
        assert_eq!(status(port, 0, 24_576), Code::Ok, "trailers are ignored");
    }
}

#[test]
fn the_largest_version_number_is_no_downgrade_target() {
    let ports = Ports::free();
    let _cluster = Side::Cairn.start_on(&[ports], &[]);
    for action in [0, 1] {
        let request = [vec![8, action], field(2, format!("3.{}", u64::MAX).as_bytes())].concat();
        let status =
            Connection::open(ports.client).call("/etcdserverpb.Maintenance/Downgrade", &request).status();
        assert_eq!(status, Code::InvalidArgument);
    }
}
