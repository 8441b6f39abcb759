//! The JSON gateway over a WebSocket.

use cairn_e2e::servers::Side;
use cairn_e2e::websocket::{connect, receive};
use tungstenite::Message;

#[test]
fn a_request_may_span_several_messages() {
    let cluster = Side::Cairn.start(1, &[]);
    let mut socket = connect(&cluster.client_url(0), "/v3/watch");
    for part in [r#"{"create_request""#, r#":{"key":"#, r#""Zm9v"}} {"create_request":{"key":"YQ=="}}"#] {
        socket.send(Message::text(part)).unwrap();
    }
    for _ in 0..2 {
        assert!(receive(&mut socket).contains(r#""created":true"#));
    }
}
