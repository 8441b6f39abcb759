//! The real listener on a private Unix socket, served by the calling thread, and a client that sends raw bytes.

use std::time::Duration;

use cairn_net::listener::http2::hpack::{self, Field};
use cairn_net::listener::{Listener, ListenerOptions, Serving, SocketOptions};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::runtime::Runtime;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;
/// The client's preface with an empty SETTINGS frame.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

pub(super) struct Server {
    _serving: Serving,
    runtime: Runtime,
    dir: TempDir,
}

impl Server {
    pub(super) fn start(serve: impl FnOnce(Listener, ListenerOptions) -> Serving) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let url = format!("unix://{}/socket", dir.path().display());
        let listener = Listener::bind(&url, &SocketOptions::default()).unwrap();
        let options = ListenerOptions {
            keepalive_min_time: Some(Duration::from_secs(5)),
            ..ListenerOptions::for_test()
        };
        Self { _serving: runtime.block_on(async { serve(listener, options) }), runtime, dir }
    }

    /// Sends bytes in chunks, reads until `done` accepts the response, and closes the connection. The server
    /// must then close its side. Returns everything that the server sent.
    pub(super) fn exchange(&self, bytes: &[u8], chunk: usize, done: fn(&[u8]) -> bool) -> Vec<u8> {
        let exchange = async {
            let mut stream = UnixStream::connect(self.dir.path().join("socket")).await.unwrap();
            // The server may close the connection at any time, so IO errors are expected.
            for chunk in bytes.chunks(chunk).chain([&[][..]; 4]) {
                let _ = stream.write_all(chunk).await;
                tokio::task::yield_now().await;
            }
            let mut response = Vec::with_capacity(1024);
            while !done(&response) && stream.read_buf(&mut response).await.is_ok_and(|read| read > 0) {}
            let _ = stream.shutdown().await;
            let _ = stream.read_to_end(&mut response).await;
            response
        };
        let limited = async { tokio::time::timeout(Duration::from_secs(60), exchange).await };
        self.runtime.block_on(limited).expect("the connection hangs")
    }
}

/// A frame without its length.
pub(super) fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, flags, 0, 0, 0, stream], payload].concat()
}

pub(super) fn with_length(frame: &[u8]) -> Vec<u8> {
    [&(frame.len().saturating_sub(6) as u32).to_be_bytes()[1..], frame].concat()
}

/// The kind and the flags of each frame.
pub(super) fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (u8, u8)> {
    std::iter::from_fn(move || {
        let &[high, middle, low, kind, flags] = bytes.first_chunk()?;
        bytes = bytes.get(9 + u32::from_be_bytes([0, high, middle, low]) as usize..)?;
        Some((kind, flags))
    })
}

/// The header block of a POST request.
pub(super) fn post(fields: &[(&str, &[u8])]) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for &(name, value) in fields {
        let field = Field { name: name.to_owned().into(), value: value.to_vec().into(), sensitive: false };
        hpack::encode(&field, &mut block);
    }
    block
}
