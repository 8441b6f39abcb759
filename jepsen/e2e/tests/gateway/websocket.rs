//! Conversations over a WebSocket.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

use super::{Side, comparable, start};

/// How long an answer is waited for that comes in any case.
const PATIENCE: Duration = Duration::from_secs(30);

/// A connection to a server.
pub(super) fn dial(url: &str) -> TcpStream {
    let (_, address) = url.split_once("://").unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// A socket to a path of the gateway.
fn connect(url: &str, path: &str, protocols: Option<&str>) -> WebSocket<TcpStream> {
    upgrade(dial(url), url, path, protocols)
}

/// The same over a connection, which may be one of TLS.
pub(super) fn upgrade<S: Read + Write>(
    stream: S,
    url: &str,
    path: &str,
    protocols: Option<&str>,
) -> WebSocket<S> {
    let mut request = format!("{}{path}", url.replacen("http", "ws", 1)).into_client_request().unwrap();
    if let Some(protocols) = protocols {
        request.headers_mut().insert("Sec-WebSocket-Protocol", protocols.parse().unwrap());
    }
    match tungstenite::client(request, stream) {
        Ok((socket, _)) => socket,
        Err(error) => panic!("{url}{path}: {error}"),
    }
}

/// The next answer, or that there are no more.
pub(super) fn answer<S: Read + Write>(socket: &mut WebSocket<S>) -> String {
    match socket.read() {
        Ok(Message::Text(text)) => text.to_string(),
        Ok(Message::Close(_))
        | Err(tungstenite::Error::ConnectionClosed | tungstenite::Error::Protocol(_)) => "closed".to_owned(),
        other => panic!("{other:?}"),
    }
}

/// Sends the texts one by one, each after the answer to the one before, and returns the answers. An empty text
/// stands for an answer that needs no question.
fn talk(url: &str, path: &str, protocols: Option<&str>, texts: &[&str]) -> Vec<String> {
    let mut socket = connect(url, path, protocols);
    let next = |text: &&str| {
        if !text.is_empty() {
            socket.send(Message::text(*text)).unwrap();
        }
        comparable(&answer(&mut socket))
    };
    texts.iter().map(next).collect()
}

#[test]
fn conversations_are_those_of_etcd() {
    let clusters = [Side::Etcd, Side::Ours].map(start);
    let conversations: &[(&str, Option<&str>, &[&str])] = &[
        ("/v3/kv/put", None, &[r#"{"key":"Zm9v","value":"YmFy"}"#, ""]),
        ("/v3/kv/range", None, &[r#"{"key":"Zm9v"}"#, ""]),
        ("/v3/kv/range", None, &[r#"{"key":"Zm9v","revision":99}"#, ""]),
        (
            "/v3/watch",
            None,
            &[
                r#"{"create_request":{"key":"Zm9v","start_revision":1}}"#,
                "",
                r#"{"create_request":{"key":"YQ=="}}"#,
                r#"{"cancel_request":{"watch_id":0}}"#,
            ],
        ),
        ("/v3/watch", None, &[r#"{"create_request":{"key":"Zm9v","filters":["NOPE"]}}"#, ""]),
        ("/v3/lease/keepalive", None, &[r#"{"ID":"7"}"#, r#"{"ID":"8"}"#]),
        ("/v3/nope", None, &["", ""]),
    ];
    for (path, protocols, texts) in conversations {
        let [theirs, ours] = [0, 1].map(|side| talk(&clusters[side].client_url(0), path, *protocols, texts));
        assert_eq!(ours, theirs, "{path} {texts:?}");
    }
}

#[test]
fn a_document_may_come_in_parts() {
    let cluster = start(Side::Ours);
    let mut socket = connect(&cluster.client_url(0), "/v3/watch", None);
    for part in [r#"{"create_request""#, r#":{"key":"#, r#""Zm9v"}} {"create_request":{"key":"YQ=="}}"#] {
        socket.send(Message::text(part)).unwrap();
    }
    for _ in 0..2 {
        assert!(answer(&mut socket).contains(r#""created":true"#));
    }
}
