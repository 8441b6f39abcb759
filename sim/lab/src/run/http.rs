//! The lab's own HTTP client. With HTTP/1.0, a response has no chunks, and ends with its connection.

use std::io;

use cairn_machine::{Machine, Stream};

use crate::fault::Host;
use crate::lab;

/// A response whose body is still arriving.
pub(super) struct Response {
    pub(super) status: u16,
    stream: Stream,
    unread: Vec<u8>,
}

/// Sends a request, and waits for the head of the response. An empty body makes the request a GET.
pub(super) async fn send(machine: &Machine, member: Host, path: &str, body: &str) -> io::Result<Response> {
    let address = lab::client_address(member);
    let method = if body.is_empty() { "GET" } else { "POST" };
    let head = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    let stream = Stream::connect(machine, address)?;
    stream.write(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut response = Response { status: 0, stream, unread: Vec::new() };
    let first = response.line().await?;
    response.status = first.split(' ').nth(1).and_then(|digits| digits.parse().ok()).unwrap_or(0);
    while !response.line().await?.trim().is_empty() {}
    Ok(response)
}

impl Response {
    pub(super) async fn line(&mut self) -> io::Result<String> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                let rest = self.unread.split_off(searched + end + 1);
                let line = std::mem::replace(&mut self.unread, rest);
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
            searched = self.unread.len();
            if !self.read().await? {
                return Err(io::Error::other("the response is incomplete"));
            }
        }
    }

    pub(super) async fn rest(mut self) -> io::Result<String> {
        while self.read().await? {}
        Ok(String::from_utf8_lossy(&self.unread).into_owned())
    }

    /// Returns false at the end of the response.
    async fn read(&mut self) -> io::Result<bool> {
        let bytes = self.stream.read().await?;
        self.unread.extend(&bytes);
        Ok(!bytes.is_empty())
    }
}
