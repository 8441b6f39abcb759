//! Keeps the clients of a starting member waiting, and lets requests for its status through.
//!
//! Invariant: until the door opens, an ordinary client receives no byte, as if its connection were in the backlog. It gets
//! neither a TLS handshake nor HTTP/2's settings, from which it would conclude that the member serves.

use std::time::Duration;

use cairn_client::prefixed::{PREFACE, Prefixed};
use cairn_client::tls::{HANDSHAKE_FIRST_BYTE, STATUS_PROTOCOL};
use http::{Method, Request, Uri};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// An ordinary start takes less time. A request for the status waits that long, so that it finds a leader.
const START_TIME: Duration = Duration::from_secs(3);
/// The most bytes that are read from a waiting connection; a TLS record of the largest size.
const AHEAD_BYTES_MAX: usize = 17 << 10;

/// The state that the client ports of a member share. Clones refer to the same door.
#[derive(Clone, Debug)]
pub struct Door {
    is_open: watch::Sender<bool>,
    status_from: Instant,
    is_status: fn(&Uri) -> bool,
}

impl Door {
    /// Creates a closed door, which lets a `GET` through if `is_status` accepts its URI.
    pub fn closed(is_status: fn(&Uri) -> bool) -> Self {
        Self { is_open: watch::Sender::new(false), status_from: Instant::now() + START_TIME, is_status }
    }

    /// Lets all clients through.
    pub fn open(&self) {
        self.is_open.send_replace(true);
    }

    pub(super) fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }

    /// Returns the future for which a request must wait.
    pub(super) fn hold_request<B>(&self, request: &Request<B>) -> impl Future<Output = ()> + use<B> {
        let is_status = request.method() == Method::GET && (self.is_status)(request.uri());
        let door = self.clone();
        async move {
            tokio::select! {
                () = door.opened() => {}
                () = sleep_until(door.status_from), if is_status => {}
            }
        }
    }

    /// Waits until the door opens, or until the connection turns out to use HTTP/1.1, whose requests wait one by one.
    /// Returns `None` if the client leaves first.
    pub(super) async fn hold_connection<S: AsyncRead + Unpin>(&self, mut stream: S) -> Option<Prefixed<S>> {
        let mut ahead = Vec::new();
        while !may_ask_for_status(&ahead) {
            tokio::select! {
                () = self.opened() => break,
                read = stream.read_buf(&mut ahead), if ahead.len() < AHEAD_BYTES_MAX => {
                    read.ok().filter(|count| *count > 0)?;
                }
            }
        }
        Some(Prefixed::new(ahead, stream))
    }

    async fn opened(&self) {
        // The wait cannot fail, because `self` holds a sender.
        let _ = self.is_open.subscribe().wait_for(|is_open| *is_open).await;
    }
}

fn may_ask_for_status(ahead: &[u8]) -> bool {
    match ahead.first() {
        // The offered protocols are plain text in the first message of a handshake.
        Some(&HANDSHAKE_FIRST_BYTE) => ahead.windows(STATUS_PROTOCOL.len()).any(|it| it == STATUS_PROTOCOL),
        _ => !PREFACE.starts_with(ahead) && !ahead.starts_with(PREFACE),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::timeout;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn only_a_request_for_the_status_passes_a_closed_door() {
        let door = Door::closed(|uri| uri == "/status");
        let hold =
            |method, uri| door.hold_request(&Request::builder().method(method).uri(uri).body(()).unwrap());
        assert!(hold("GET", "/status").now_or_never().is_none());
        assert!(timeout(LONG, hold("GET", "/status")).await.is_ok());
        assert!(timeout(LONG, hold("POST", "/status")).await.is_err());
        assert!(timeout(LONG, hold("GET", "/health")).await.is_err());
        let waiting = hold("GET", "/health");
        door.open();
        assert!(timeout(LONG, waiting).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_waits_with_its_bytes_unless_it_can_ask_for_the_status() {
        let marked = [b"\x16\x03\x01", STATUS_PROTOCOL].concat();
        let cases: [(&[u8], bool); 4] =
            [(PREFACE, true), (b"\x16\x03\x01http/1.1", true), (&marked, false), (b"GET /", false)];
        for (sent, waits) in cases {
            let door = Door::closed(|_| true);
            let (mut client, server) = duplex(64);
            client.write_all(sent).await.unwrap();
            let mut held = Box::pin(door.hold_connection(server));
            let early = timeout(LONG, &mut held).await.ok();
            assert_eq!(early.is_none(), waits, "{sent:?}");
            door.open();
            let passed = if let Some(passed) = early { passed } else { held.await };
            drop(client);
            let mut received = Vec::new();
            passed.unwrap().read_to_end(&mut received).await.unwrap();
            assert_eq!(received, sent);
        }
        let (client, server) = duplex(64);
        drop(client);
        assert!(Door::closed(|_| true).hold_connection(server).await.is_none());
    }
}
