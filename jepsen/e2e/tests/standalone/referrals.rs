//! What a member that is cut off does with the requests of clients that cannot move.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_e2e::websocket::dial;
use cairn_harness::http::{self, Request};
use cairn_harness::{Cluster, Signal};

/// Pauses or resumes all members but the first.
fn signal_peers(cluster: &mut Cluster, signal: Signal) {
    cluster.members[1..].iter_mut().for_each(|member| member.process().signal(signal));
}

#[test]
fn v2_polls_outlast_a_cut() {
    let mut cluster = Side::Cairn.start(3, &["--enable-v2"]);
    let url = cluster.client_url(0);
    let mut poll = dial(&url);
    poll.write_all(b"GET /v2/keys/k?wait=true HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut status = [0; 12];
    poll.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let mut late_poll = dial(&url);
    late_poll.write_all(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut version = Vec::new();
    BufReader::new(&mut late_poll).read_until(b'}', &mut version).unwrap();

    signal_peers(&mut cluster, Signal::STOP);
    let put = Request::new("PUT", &format!("{url}/v2/keys/k?value=new"));
    wait_until("the member is cut off", || {
        http::metric(&url, r#"cairn_server_mode{mode="cut_off"}"#).is_ok_and(|value| value == 1.0)
    });
    // A new request waits too, and its client is asked to reconnect.
    late_poll.write_all(b"GET /v2/keys/k?wait=true&waitIndex=1 HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    late_poll.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    signal_peers(&mut cluster, Signal::CONT);
    wait_until("the member accepts a write", || http::send(&put).is_ok_and(|it| it.text().contains("new")));

    for poll in [poll, late_poll] {
        let response = std::io::read_to_string(poll).unwrap();
        assert!(
            response.contains(r#""value":"new""#) && response.contains("Connection: close"),
            "{response}"
        );
    }
}
