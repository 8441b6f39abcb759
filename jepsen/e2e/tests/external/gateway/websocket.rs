//! WebSocket exchanges with the gateway, compared with etcd.

use cairn_e2e::servers::Side;
use cairn_e2e::websocket::{connect, receive};
use tungstenite::Message;

use super::comparable;

/// Sends each message and reads one response after it. An empty message is not sent; it only reads a
/// response.
fn exchange(url: &str, path: &str, messages: &[&str]) -> Vec<String> {
    let mut socket = connect(url, path);
    let next = |text: &&str| {
        if !text.is_empty() {
            socket.send(Message::text(*text)).unwrap();
        }
        comparable(&receive(&mut socket))
    };
    messages.iter().map(next).collect()
}

#[test]
fn websocket_responses_equal_etcds() {
    let clusters = Side::BOTH.map(|side| side.start(1, &[]));
    let exchanges: &[(&str, &[&str])] = &[
        ("/v3/kv/put", &[r#"{"key":"Zm9v","value":"YmFy"}"#, ""]),
        ("/v3/kv/range", &[r#"{"key":"Zm9v"}"#, ""]),
        ("/v3/kv/range", &[r#"{"key":"Zm9v","revision":99}"#, ""]),
        (
            "/v3/watch",
            &[
                r#"{"create_request":{"key":"Zm9v","start_revision":1}}"#,
                "",
                r#"{"create_request":{"key":"YQ=="}}"#,
                r#"{"cancel_request":{"watch_id":0}}"#,
            ],
        ),
        ("/v3/watch", &[r#"{"create_request":{"key":"Zm9v","filters":["NOPE"]}}"#, ""]),
        ("/v3/lease/keepalive", &[r#"{"ID":"7"}"#, r#"{"ID":"8"}"#]),
        ("/v3/nope", &["", ""]),
    ];
    for (path, messages) in exchanges {
        let [theirs, ours] = [0, 1].map(|side| exchange(&clusters[side].client_url(0), path, messages));
        assert_eq!(ours, theirs, "{path} {messages:?}");
    }
}
