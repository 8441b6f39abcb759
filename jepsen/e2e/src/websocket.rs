//! A WebSocket client for the JSON gateway.

use std::io::{Read, Write};
use std::net::TcpStream;

use cairn_harness::TIMEOUT;
use tungstenite::{Message, WebSocket};

/// Opens a TCP connection to the host and port of `url`. Reads time out after [`TIMEOUT`].
pub fn dial(url: &str) -> TcpStream {
    let (_, address) = url.split_once("://").expect("the URL has a scheme");
    let stream = TcpStream::connect(address).expect("the server listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    stream
}

/// Opens a WebSocket to a gateway path over plain TCP.
pub fn connect(url: &str, path: &str) -> WebSocket<TcpStream> {
    upgrade(dial(url), url, path)
}

/// Opens a WebSocket over an existing connection, which may use TLS.
pub fn upgrade<S: Read + Write>(stream: S, url: &str, path: &str) -> WebSocket<S> {
    match tungstenite::client(format!("{}{path}", url.replacen("http", "ws", 1)), stream) {
        Ok((socket, _)) => socket,
        Err(error) => panic!("{url}{path}: {error}"),
    }
}

/// Returns the next text message, or "closed" if the server has closed the socket.
pub fn receive<S: Read + Write>(socket: &mut WebSocket<S>) -> String {
    match socket.read() {
        Ok(Message::Text(text)) => text.to_string(),
        Ok(Message::Close(_))
        | Err(tungstenite::Error::ConnectionClosed | tungstenite::Error::Protocol(_)) => "closed".to_owned(),
        other => panic!("{other:?}"),
    }
}
