//! Tests of two transports connected over loopback.

mod paths;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::types::MemberId;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::service::Routes;

use super::*;
use crate::listener::{Listener, ListenerOptions, Serving, SocketOptions};

const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);
const C: MemberId = MemberId(3);

#[derive(Debug, PartialEq)]
enum Event {
    Message(MemberId, Bytes),
    Unreachable(MemberId),
    Lost(MemberId),
    Connected(MemberId),
    Removed,
    Snapshot(Vec<Bytes>),
    SinkDropped,
}

struct Member {
    events: mpsc::UnboundedSender<Event>,
    removed: Mutex<BTreeSet<MemberId>>,
    /// Closes the listener when this chunk is stored, to interrupt a transfer.
    cut_at: Mutex<Option<(u64, Serving)>>,
    offers: Mutex<u32>,
}

struct Sink {
    member: Arc<Member>,
    runtime: Handle,
    chunks: Vec<Bytes>,
}

impl SnapshotSink for Sink {
    fn resume_at(&self) -> u64 {
        self.chunks.len() as u64
    }

    fn chunk(&mut self, seq: u64, payload: Bytes) -> Result<(), String> {
        assert_eq!(seq, self.resume_at());
        self.chunks.push(payload);
        let cut = self.member.cut_at.lock().unwrap().take_if(|(at, _)| *at == seq);
        if let Some((_, serving)) = cut {
            self.runtime.block_on(serving.shutdown(Duration::ZERO));
        }
        Ok(())
    }

    fn finish(self: Box<Self>, total_crc: u32) -> Result<(), String> {
        if crc32fast::hash(&self.chunks.concat()) != total_crc {
            return Err("bad total checksum".to_owned());
        }
        let _ = self.member.events.send(Event::Snapshot(self.chunks.clone()));
        Ok(())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let _ = self.member.events.send(Event::SinkDropped);
    }
}

struct Shared(Arc<Member>);

impl PeerEvents for Shared {
    fn messages(&self, from: MemberId, messages: Vec<Bytes>) {
        for bytes in messages {
            let _ = self.0.events.send(Event::Message(from, bytes));
        }
    }
    fn unreachable(&self, to: MemberId) {
        let _ = self.0.events.send(Event::Unreachable(to));
    }
    fn lost(&self, peer: MemberId) {
        let _ = self.0.events.send(Event::Lost(peer));
    }
    fn connected(&self, to: MemberId) {
        let _ = self.0.events.send(Event::Connected(to));
    }
    fn removed(&self) {
        let _ = self.0.events.send(Event::Removed);
    }
    fn is_removed(&self, id: MemberId) -> bool {
        self.0.removed.lock().unwrap().contains(&id)
    }
    fn begin_snapshot(&self, _: MemberId, _: Bytes) -> Result<Box<dyn SnapshotSink>, String> {
        *self.0.offers.lock().unwrap() += 1;
        Ok(Box::new(Sink { member: self.0.clone(), runtime: Handle::current(), chunks: Vec::new() }))
    }
    fn call(&self, from: MemberId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async move { Ok(Bytes::from([&[from.0 as u8], &body[..]].concat())) })
    }
}

struct Node {
    member: Arc<Member>,
    events: mpsc::UnboundedReceiver<Event>,
    transport: Transport,
}

fn node_with(config: PeerConfig) -> Node {
    let (sender, events) = mpsc::unbounded_channel();
    let member = Arc::new(Member {
        events: sender,
        removed: Mutex::default(),
        cut_at: Mutex::default(),
        offers: Mutex::default(),
    });
    let transport = Transport::new(config, Arc::new(Shared(member.clone())), Handle::current());
    Node { member, events, transport }
}

fn node(id: MemberId) -> Node {
    node_with(PeerConfig::new(7, id))
}

impl Node {
    /// Serves on `url`, and returns the URL with the actual port.
    fn serve(&self, url: &str) -> (Serving, String) {
        self.serve_with(
            url,
            axum::Router::new().route(MESSAGES_PATH, self.transport.service().into_upgrade_handler()),
        )
    }

    fn serve_with(&self, url: &str, http: axum::Router) -> (Serving, String) {
        let listener = Listener::bind(url, &SocketOptions::default()).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let routes = Routes::new(self.transport.service().into_server());
        let serving = listener.serve(http, routes, ListenerOptions::for_test()).unwrap();
        (serving, url)
    }

    fn send(&self, to: MemberId, message: Bytes) {
        self.transport.send(to, message);
        self.transport.flush();
    }

    async fn until(&mut self, wanted: impl Fn(&Event) -> bool) -> Event {
        let wait = async {
            loop {
                let event = self.events.recv().await.expect("the member is running");
                if wanted(&event) {
                    return event;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), wait).await.expect("the event arrives in time")
    }
}

const ANY: &str = "http://127.0.0.1:0";

#[tokio::test]
async fn messages_arrive_in_order_and_calls_get_responses() {
    let (mut a, mut b) = (node(A), node(B));
    let (_serving, url) = b.serve(ANY);
    // The first URL refuses connections, so the second is tried.
    a.transport.set_peer(B, vec!["http://127.0.0.1:1".to_owned(), url]);
    a.until(|event| *event == Event::Connected(B)).await;
    for number in 0..1000u32 {
        a.send(B, Bytes::copy_from_slice(&number.to_be_bytes()));
    }
    for number in 0..1000u32 {
        let event = b.until(|_| true).await;
        assert_eq!(event, Event::Message(A, Bytes::copy_from_slice(&number.to_be_bytes())));
    }
    a.transport.send_urgent(B, Bytes::from_static(b"urgent"));
    a.transport.flush();
    b.until(|event| *event == Event::Message(A, Bytes::from_static(b"urgent"))).await;
    let response = a.transport.call(B, Bytes::from_static(b"?"), Duration::from_secs(5)).await.unwrap();
    assert_eq!(&response[..], [1, b'?']);
    a.transport.remove_peer(B);
    assert!(a.transport.call(B, Bytes::from_static(b"?"), Duration::from_secs(5)).await.is_err());
}

/// Large messages fill the socket, so inline writes and the writes of the peer's task alternate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_all_sizes_keep_their_order_in_both_protocols() {
    for is_framed in [true, false] {
        let (mut a, mut b) = (node(A), node(B));
        let (_serving, url) = if is_framed { b.serve(ANY) } else { b.serve_with(ANY, axum::Router::new()) };
        a.transport.set_peer(B, vec![url]);
        a.until(|event| *event == Event::Connected(B)).await;
        let message = |number: usize| {
            let len = if number % 100 == 50 { 3 << 20 } else { number * 37 % 40_000 };
            Bytes::from(vec![number as u8; len])
        };
        (0..1500).for_each(|number| a.send(B, message(number)));
        for number in 0..1500 {
            assert!(b.until(|_| true).await == Event::Message(A, message(number)), "message {number}");
        }
    }
}

#[tokio::test]
async fn an_upgrade_that_timed_out_is_repeated_once_the_peer_responds() {
    let mut a = node_with(PeerConfig { dial_timeout: Duration::from_millis(500), ..PeerConfig::new(7, A) });
    let b = node(B);
    let requests = Arc::new(Mutex::new(0));
    let counted = requests.clone();
    let ignore_first_two = move |request: axum::extract::Request, next: axum::middleware::Next| {
        let mut count = counted.lock().unwrap();
        *count += 1;
        let is_ignored = *count <= 2;
        async move { if is_ignored { std::future::pending().await } else { next.run(request).await } }
    };
    let upgrade =
        b.transport.service().into_upgrade_handler().layer(axum::middleware::from_fn(ignore_first_two));
    let (_serving, url) = b.serve_with(ANY, axum::Router::new().route(MESSAGES_PATH, upgrade));
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    assert_eq!(*requests.lock().unwrap(), 4, "two attempts for each lane");
}

#[tokio::test]
async fn a_framed_stream_breaks_if_its_pings_are_not_acknowledged() {
    let keepalive_interval = Duration::from_millis(20);
    let config = PeerConfig {
        keepalive_interval,
        keepalive_timeout: 20 * keepalive_interval,
        ..PeerConfig::new(7, A)
    };
    let mut a = node_with(config);
    let ignore_input = async |request: axum::extract::Request| {
        tokio::spawn(async move {
            let mut stream = hyper_util::rt::TokioIo::new(hyper::upgrade::on(request).await.unwrap());
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        });
        let mut metadata = tonic::metadata::MetadataMap::new();
        route::add_protocol(&mut metadata);
        let upgrade = [("connection", "upgrade"), ("upgrade", wire::PROTOCOL)];
        (http::StatusCode::SWITCHING_PROTOCOLS, metadata.into_headers(), upgrade)
    };
    let http = axum::Router::new().route(MESSAGES_PATH, axum::routing::get(ignore_input));
    let b = node(B);
    let (_serving, url) = b.serve_with(ANY, http);
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    a.until(|event| *event == Event::Unreachable(B)).await;
}

#[tokio::test]
async fn an_unknown_member_gets_responses_until_it_disconnects() {
    for named_later in [false, true] {
        let (mut a, mut b) = (node(A), node(B));
        let (to_a, url_a) = a.serve(ANY);
        let (_to_b, url_b) = b.serve(ANY);
        a.transport.set_own_urls(vec![url_a.clone()]);
        a.transport.set_peer(B, vec![url_b]);
        a.send(B, Bytes::from_static(b"append"));
        b.until(|event| *event == Event::Message(A, Bytes::from_static(b"append"))).await;
        // Sent immediately: the response to a first message is queued until the connection is open.
        b.send(A, Bytes::from_static(b"appended"));
        a.until(|event| *event == Event::Message(B, Bytes::from_static(b"appended"))).await;

        if named_later {
            b.transport.set_peer(A, vec![url_a]);
        }
        a.transport.stop();
        drop(to_a);
        b.until(|event| *event == Event::Lost(A)).await;
        if named_later {
            // It is redialled indefinitely, like any member.
            b.until(|event| *event == Event::Unreachable(A)).await;
            b.until(|event| *event == Event::Unreachable(A)).await;
            continue;
        }
        let (done, mut outcome) = mpsc::unbounded_channel();
        let forgotten = async {
            loop {
                let done = done.clone();
                let report = Box::new(move |result| done.send(result).unwrap());
                b.transport.send_snapshot(A, Bytes::new(), Box::new(std::iter::empty()), report);
                if outcome.recv().await.unwrap() == Err("member 1 is not a peer".to_owned()) {
                    return;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), forgotten).await.expect("the peer is dropped");
    }
}

#[tokio::test]
async fn messages_from_a_sender_without_urls_are_delivered() {
    let mut b = node(B);
    let (_serving, url) = b.serve(ANY);
    let config = PeerConfig::new(7, A);
    let channel = connect::dial(&config, &url).await.unwrap();
    let batch = proto::MessageBatch { messages: vec![Bytes::from_static(b"x")] };
    let stream = futures::StreamExt::chain(futures::stream::iter([batch]), futures::stream::pending());
    let mut request = route::routed(&config, B, stream);
    route::add_protocol(request.metadata_mut());
    let _open = connect::client(channel).messages(request).await.unwrap();
    b.until(|event| *event == Event::Message(A, Bytes::from_static(b"x"))).await;
}

#[test]
fn invalid_announced_urls_are_ignored() {
    let mut request = route::routed(&PeerConfig::new(7, A), B, ());
    assert_eq!(route::urls(request.metadata()), [""; 0]);
    let urls = ["http://10.0.0.1:2380", "", "no url", "https://m:2380"].map(str::to_owned);
    route::add_urls(&mut request, &urls);
    assert_eq!(route::urls(request.metadata()), ["http://10.0.0.1:2380", "https://m:2380"]);
}

#[tokio::test]
async fn queued_messages_are_sent_after_the_peer_is_removed() {
    let (mut a, mut b) = (node(A), node(B));
    let (_serving, url) = b.serve(ANY);
    for round in 0..30u8 {
        a.transport.set_peer(B, vec![url.clone()]);
        a.until(|event| *event == Event::Connected(B)).await;
        a.transport.send_urgent(B, Bytes::copy_from_slice(&[round]));
        a.transport.remove_peer(B);
        b.until(|event| *event == Event::Message(A, Bytes::copy_from_slice(&[round]))).await;
    }
}

#[tokio::test]
async fn reconnects_when_the_server_side_restarts() {
    let (mut a, mut b) = (node(A), node(B));
    let (serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url.clone()]);
    a.until(|event| *event == Event::Connected(B)).await;
    serving.shutdown(Duration::ZERO).await;
    a.until(|event| *event == Event::Unreachable(B)).await;
    let (_serving, _) = b.serve(&url);
    a.until(|event| *event == Event::Connected(B)).await;
    a.send(B, Bytes::from_static(b"again"));
    b.until(|event| *event == Event::Message(A, Bytes::from_static(b"again"))).await;
}

#[tokio::test]
async fn a_broken_connection_is_redialled_without_backoff() {
    let long = Duration::from_secs(600);
    let mut a = node_with(PeerConfig { backoff_min: long, backoff_max: long, ..PeerConfig::new(7, A) });
    let b = node(B);
    a.transport.set_peer(B, vec!["http://127.0.0.1:1".to_owned()]);
    a.until(|event| *event == Event::Unreachable(B)).await;
    let (serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    serving.shutdown(Duration::ZERO).await;
    // One event for the broken connection, and one for the failed reconnect.
    a.until(|event| *event == Event::Unreachable(B)).await;
    a.until(|event| *event == Event::Unreachable(B)).await;
}

#[tokio::test]
async fn a_peer_that_comes_back_is_dialled_as_soon_as_it_dials() {
    let long = Duration::from_secs(600);
    let mut a = node_with(PeerConfig { backoff_min: long, backoff_max: long, ..PeerConfig::new(7, A) });
    let b = node(B);
    let (_to_a, url_a) = a.serve(ANY);
    let (down, url_b) = b.serve(ANY);
    down.shutdown(Duration::ZERO).await;
    a.transport.set_peer(B, vec![url_b.clone()]);
    a.until(|event| *event == Event::Unreachable(B)).await;
    let (_to_b, _) = b.serve(&url_b);
    b.transport.set_peer(A, vec![url_a]);
    a.until(|event| *event == Event::Connected(B)).await;
}

#[tokio::test]
async fn a_peer_is_lost_when_both_directions_are_down() {
    let (mut a, mut b) = (node(A), node(B));
    let (from_b, url_a) = a.serve(ANY);
    let (from_a, url_b) = b.serve(ANY);
    a.transport.set_peer(B, vec![url_b]);
    b.transport.set_peer(A, vec![url_a]);
    a.until(|event| *event == Event::Connected(B)).await;
    b.until(|event| *event == Event::Connected(A)).await;

    // Our connection breaks and cannot be reopened, but the peer's connection stays open.
    from_a.shutdown(Duration::ZERO).await;
    a.until(|event| *event == Event::Unreachable(B)).await;
    a.until(|event| *event == Event::Unreachable(B)).await;
    b.send(A, Bytes::from_static(b"alive"));
    a.until(|event| match event {
        Event::Lost(_) => panic!("the peer is still connected"),
        event => *event == Event::Message(B, Bytes::from_static(b"alive")),
    })
    .await;
    b.transport.stop();
    a.until(|event| *event == Event::Lost(B)).await;
    from_b.shutdown(Duration::ZERO).await;
}

#[tokio::test]
async fn a_message_larger_than_the_queue_arrives() {
    let (mut a, mut b) =
        (node_with(PeerConfig { queue_bytes_max: 1 << 20, ..PeerConfig::new(7, A) }), node(B));
    let (_serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    let large = Bytes::from(vec![7; 3 << 20]);
    a.send(B, large.clone());
    b.until(|event| matches!(event, Event::Message(A, message) if *message == large)).await;
}

#[tokio::test]
async fn overflow_drops_and_reports() {
    let mut a = node_with(PeerConfig { queue_messages_max: 2, ..PeerConfig::new(7, A) });
    // Without a URL nothing is dialled, so only the full queue can cause "unreachable".
    a.transport.set_peer(B, Vec::new());
    for _ in 0..2 {
        a.send(B, Bytes::from_static(b"x"));
    }
    assert!(a.events.try_recv().is_err());
    a.send(B, Bytes::from_static(b"x"));
    assert_eq!(a.events.try_recv().unwrap(), Event::Unreachable(B));
    let oversize = Bytes::from(vec![0; MESSAGE_BYTES_MAX + 1]);
    a.transport.send_urgent(B, oversize);
    assert_eq!(a.events.try_recv().unwrap(), Event::Unreachable(B));
}

#[tokio::test]
async fn other_clusters_and_members_are_rejected() {
    let b = node(B);
    let (_serving, url) = b.serve(ANY);
    for (config, to, text) in [
        (PeerConfig::new(8, A), 2, "cluster ID mismatch"),
        (PeerConfig::new(7, A), 3, "member ID mismatch"),
        (PeerConfig { undone_at: 1, ..PeerConfig::new(7, A) }, 2, "member 2 missed the takeover undo"),
        (PeerConfig::new(7, B), 2, "is not a valid sender ID"),
    ] {
        let channel = connect::dial(&config, &url).await.unwrap();
        let request = route::routed(&config, MemberId(to), futures::stream::pending());
        let status = connect::client(channel).messages(request).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::FailedPrecondition);
        assert!(status.message().contains(text), "{status}");
    }
    let mut stranger = node_with(PeerConfig::new(8, A));
    stranger.transport.set_peer(B, vec![url]);
    let first = stranger.until(|event| !matches!(event, Event::Message(..))).await;
    assert_eq!(first, Event::Unreachable(B));
}

#[tokio::test]
async fn a_removed_member_is_notified_even_on_an_open_stream() {
    let (mut a, b) = (node(A), node(B));
    let (_serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    a.until(|event| *event == Event::Connected(B)).await;
    b.member.removed.lock().unwrap().insert(A);
    a.send(B, Bytes::from_static(b"x"));
    a.until(|event| *event == Event::Removed).await;
}

#[tokio::test]
async fn a_removed_member_is_notified_by_the_successor_of_its_peer() {
    let (mut a, b) = (node(A), node(B));
    let (_serving, url) = b.serve(ANY);
    b.member.removed.lock().unwrap().insert(A);
    a.transport.set_peer(MemberId(3), vec![url]);
    a.until(|event| *event == Event::Removed).await;
}

fn pieces(count: u8) -> Vec<Bytes> {
    (0..count).map(|number| Bytes::from(vec![number; 100_000])).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_resumes_after_an_interruption() {
    let (a, mut b) = (node(A), node(B));
    let (serving, url) = b.serve(ANY);
    *b.member.cut_at.lock().unwrap() = Some((13, serving));
    a.transport.set_peer(B, vec![url.clone()]);
    let (done, mut outcome) = mpsc::unbounded_channel();
    let report = Box::new(move |result| done.send(result).unwrap());
    let source = Box::new(pieces(40).into_iter().map(Ok));
    a.transport.send_snapshot(B, Bytes::from_static(b"header"), source, report);
    // The receiver listens on the same port again once its old listener has closed.
    let service = b.transport.service().into_server();
    let restart = async {
        loop {
            let cut = b.member.cut_at.lock().unwrap().is_none();
            if cut && let Ok(listener) = Listener::bind(&url, &SocketOptions::default()) {
                let http = axum::Router::new();
                return listener.serve(http, Routes::new(service), ListenerOptions::for_test()).unwrap();
            }
            tokio::task::yield_now().await;
        }
    };
    let _serving = tokio::time::timeout(Duration::from_secs(20), restart).await.unwrap();
    let result = tokio::time::timeout(Duration::from_secs(20), outcome.recv()).await.unwrap();
    assert_eq!(result.unwrap(), Ok(()));
    let event = b.until(|event| matches!(event, Event::Snapshot(_))).await;
    assert_eq!(event, Event::Snapshot(pieces(40)));
    assert_eq!(*b.member.offers.lock().unwrap(), 1, "the sink of the first attempt was resumed");
}

#[tokio::test]
async fn the_sink_of_a_transfer_that_is_not_resumed_is_dropped() {
    let (a, mut b) =
        (node(A), node_with(PeerConfig { resume_timeout: Duration::ZERO, ..PeerConfig::new(7, B) }));
    let (_serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    // The sender has read this far only after the receiver has stored a chunk.
    let source = pieces(20).into_iter().map(Ok).chain([Err("the source failed".to_owned())]);
    a.transport.send_snapshot(B, Bytes::new(), Box::new(source), Box::new(drop));
    b.until(|event| *event == Event::SinkDropped).await;
}

#[tokio::test]
async fn a_snapshot_is_delivered_and_a_bad_source_is_reported() {
    let (a, mut b) = (node(A), node(B));
    let (_serving, url) = b.serve(ANY);
    a.transport.set_peer(B, vec![url]);
    let (done, mut outcome) = mpsc::unbounded_channel();
    for (source, expected) in [
        (pieces(20).into_iter().map(Ok).collect::<Vec<_>>(), Ok(())),
        (vec![Ok(Bytes::new()), Err("disk".to_owned())], Err("disk".to_owned())),
        (
            vec![Ok(Bytes::from(vec![0; CHUNK_BYTES_MAX + 1]))],
            Err("snapshot chunk 0 is too large".to_owned()),
        ),
    ] {
        let done = done.clone();
        let report = Box::new(move |result| done.send(result).unwrap());
        a.transport.send_snapshot(B, Bytes::from_static(b"h"), Box::new(source.into_iter()), report);
        assert_eq!(outcome.recv().await.unwrap(), expected);
    }
    let event = b.until(|event| matches!(event, Event::Snapshot(_))).await;
    assert_eq!(event, Event::Snapshot(pieces(20)));
    let unknown_peer = Box::new(move |result| done.send(result).unwrap());
    a.transport.send_snapshot(MemberId(9), Bytes::new(), Box::new(std::iter::empty()), unknown_peer);
    assert_eq!(outcome.recv().await.unwrap(), Err("member 9 is not a peer".to_owned()));
}

/// Returns a sender, a relay and a recipient. The sender's URL for the recipient accepts connections and stays silent.
async fn behind_a_relay() -> ([Node; 3], impl Sized) {
    let (mut a, mut b, c) = (node(A), node(B), node(C));
    let ((to_b, url_b), (to_c, url_c)) = (b.serve(ANY), c.serve(ANY));
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    a.transport.set_peer(B, vec![url_b]);
    a.transport.set_peer(C, vec![format!("http://{}", silent.local_addr().unwrap())]);
    b.transport.set_peer(C, vec![url_c]);
    a.until(|event| *event == Event::Connected(B)).await;
    b.until(|event| *event == Event::Connected(C)).await;
    ([a, b, c], (to_b, to_c, silent))
}

#[tokio::test]
async fn a_relayed_call_is_checked_by_the_relay_and_by_its_recipient() {
    let ([a, b, c], _listeners) = behind_a_relay().await;
    let call = || a.transport.call(C, Bytes::from_static(b"?"), Duration::from_secs(20));
    a.transport.set_relay(C, Some(B));
    assert_eq!(&call().await.unwrap()[..], [1, b'?']);
    for checker in [&b, &c] {
        checker.member.removed.lock().unwrap().insert(A);
        assert!(route::is_removed_error(&call().await.unwrap_err()));
        checker.member.removed.lock().unwrap().clear();
    }
    b.transport.remove_peer(C);
    assert_eq!(call().await.unwrap_err().message(), "the relay has no connection to member 3");
}

#[tokio::test]
async fn a_snapshot_moves_to_a_new_path_in_the_middle_of_a_read() {
    let ([a, b, mut c], _listeners) = behind_a_relay().await;
    let (_to_c, url_c) = c.serve(ANY);
    let chunks: Vec<Bytes> = (0..30u8).map(|number| vec![number; 1000].into()).collect();
    // The source holds back one chunk until the path has changed.
    let (reached, mut is_reached) = mpsc::unbounded_channel();
    let (proceed, may_proceed) = std::sync::mpsc::channel::<()>();
    let source = chunks.clone().into_iter().enumerate().map(move |(number, chunk)| {
        if number == 20 {
            reached.send(()).unwrap();
            let _ = may_proceed.recv();
        }
        Ok(chunk)
    });
    let (done, outcome) = tokio::sync::oneshot::channel();
    a.transport.send_snapshot(
        C,
        Bytes::new(),
        Box::new(source),
        Box::new(|result| done.send(result).unwrap()),
    );
    a.transport.set_relay(C, Some(B));
    is_reached.recv().await.unwrap();
    a.transport.set_peer(C, vec![url_c]);
    a.transport.set_relay(C, None);
    b.transport.stop();
    tokio::task::yield_now().await;
    drop(proceed);
    assert_eq!(outcome.await.unwrap(), Ok(()));
    assert_eq!(c.until(|event| matches!(event, Event::Snapshot(_))).await, Event::Snapshot(chunks));
    assert_eq!(*c.member.offers.lock().unwrap(), 1, "the transfer was resumed");
    assert_eq!(*b.member.offers.lock().unwrap(), 0);
}
