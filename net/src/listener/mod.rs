//! A listening socket that serves gRPC and HTTP on the same port, as etcd does.
//!
//! After the optional TLS handshake ([`Encryption`]), the first bytes of a connection select HTTP/2 (prior
//! knowledge) or HTTP/1.1. Within HTTP/2, the content type selects gRPC or the HTTP routes. The listener
//! hands a call to the member's API to [`crate::wire::grpc`], and any other request to its router.
//!
//! Each poll of a connection's task is one *turn*, which does a bounded amount of work so that the
//! connections of a thread are served fairly (see `throttle` and `calls`).
//!
//! etcd's clients rely on the limits of Go's libraries, so the listener and the modules of `http2` replace most
//! defaults of h2 and hyper. Check them when one of those crates is upgraded. These differences from grpc-go 1.82 and
//! Go 1.26 remain with h2 0.4.20 and hyper 1.12:
//!
//! - A connection is closed with 500,000 unread small DATA frames, after the frames of each read are joined. Go has no
//!   limit.
//! - At most 65,536 streams at a time may be cancelled before the server has accepted them. Go has no limit.
//! - HTTP/2 headers may have 321 frames, which hold 5 MiB at grpc-go's frame size. Go allows 16 MiB, or 1 MiB over TLS.
//! - An HTTP/1.1 request may have 1,024 header fields, and 65,534 bytes of path and query. Go limits only their sum, to
//!   1 MiB.
//! - A folded header is not joined in a pipelined request.
//!
//! Invariant: neither a connection nor a failing `accept` stops the listener, and a connection that sends
//! nothing is closed after [`ListenerOptions::header_timeout`].

mod accept;
mod backpressure;
mod bind;
mod body;
mod calls;
mod coalesce;
mod door;
mod headers;
mod http1;
pub mod http2;
mod referrals;
mod requests;
mod running;
mod slots;
#[cfg(test)]
mod tests;
pub mod threads;
mod throttle;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_client::prefixed;
use cairn_client::tls::{Accepted, Acceptor, HANDSHAKE_FIRST_BYTE, PeerCertificate, plain_text};
use futures::stream::{FuturesUnordered, StreamExt};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tonic::transport::server::TcpConnectInfo;

use self::requests::Served;
use crate::fair::Counts;
use crate::head::Connection;
use crate::http::browsers::Browsers;
use crate::listener::http2::{authority, pings, small_frames};
use crate::listener::threads::ConnectionThreads;
use crate::refusals;
use crate::respond::budget::Budget;
use crate::routes::{Grpc, HttpRouter};

pub(crate) use accept::Dialled;
pub use accept::RawListener;
pub use bind::{BindError, SocketOptions, bind_udp};
pub use door::Door;
pub use slots::{Busy, PortHoldings, Slot, Slots, WhenFull};

/// The maximum number of streams per connection that the client has reset before the server accepted them.
/// The HTTP/2 library keeps such streams until they are accepted. The limit exceeds any normal burst of
/// cancellations; at the limit, the streams use about 60 MB.
const CANCELLED_UNSERVED_MAX: usize = 1 << 16;
/// The send buffer of one stream. Further data waits at its producer until the client reads.
const SEND_BYTES_MAX: usize = 64 << 10;

/// Whether connections are encrypted.
#[derive(Clone, Debug, Default)]
pub enum Encryption {
    /// Plain text only.
    #[default]
    Off,
    /// TLS only.
    Required(Acceptor),
    /// TLS or plain text, distinguished by a connection's first byte.
    Optional(Acceptor),
}

/// The options of a listener.
#[derive(Clone, Debug)]
pub struct ListenerOptions {
    /// Whether connections are encrypted.
    pub encryption: Encryption,
    /// `client` or `peer`, for the log of rejected connections.
    pub endpoint: &'static str,
    /// Advertised in HTTP/2 SETTINGS; etcd's `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// How long an HTTP/2 connection may be idle before it is pinged.
    pub keepalive_interval: Option<Duration>,
    /// How long to wait for the acknowledgement of a keepalive ping.
    pub keepalive_timeout: Duration,
    /// The minimum interval between the pings of an HTTP/2 client; `None` for no limit.
    pub keepalive_min_time: Option<Duration>,
    /// The timeout for the TLS handshake, for the first bytes, and for the first HTTP/1.1 request. After
    /// that, the connection may be idle indefinitely, as in etcd.
    pub header_timeout: Duration,
    /// The HTTP/2 flow-control window of one stream.
    pub stream_window_bytes: u32,
    /// The HTTP/2 flow-control window of one connection. The HTTP/2 library charges each unread frame as 256 bytes, and
    /// closes the connection when these charges reach half of this window. The window must therefore be over 100 times a
    /// stream's window, which a correct client may fill with five-byte messages.
    pub connection_window_bytes: u32,
    /// The largest HTTP/2 frame that is accepted.
    pub frame_bytes_max: u32,
    /// The connection limit.
    pub slots: Arc<Slots>,
    /// The memory for large responses. HTTP handlers find it in the extensions of their request.
    pub budget: Budget,
    /// The threads that serve connections; `None` to use the accepting runtime.
    pub threads: Option<ConnectionThreads>,
    /// Counts how often connections are throttled.
    pub throttled: Option<Arc<Counts>>,
    /// The web pages whose requests are served.
    pub browsers: Arc<Browsers>,
    /// Keeps the clients waiting until the member serves them.
    pub door: Option<Door>,
    /// If this is false, a connection that begins HTTP/2 is closed without a byte, so no gRPC client sends a call on it.
    pub serves_http2: bool,
}

impl ListenerOptions {
    /// Returns options for a test, with guards that no other listener shares.
    pub fn for_test() -> Self {
        Self::new(Slots::new(1024, WhenFull::Wait), Budget::default())
    }

    /// Returns the default options with these guards.
    pub fn new(slots: Arc<Slots>, budget: Budget) -> Self {
        Self {
            encryption: Encryption::Off,
            endpoint: "client",
            max_concurrent_streams: u32::MAX,
            keepalive_interval: Some(Duration::from_secs(2 * 60 * 60)),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: None,
            header_timeout: Duration::from_secs(10),
            stream_window_bytes: 2 << 20,
            connection_window_bytes: 256 << 20,
            frame_bytes_max: 64 << 10,
            slots,
            budget,
            threads: None,
            throttled: None,
            browsers: Arc::default(),
            door: None,
            serves_http2: true,
        }
    }
}

/// A type-erased stream, so that rare kinds of streams share one compiled copy of the serving code.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

type BoxedStream = Box<dyn Stream>;

enum Socket {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener),
    Dialled(mpsc::Receiver<Dialled>),
}

/// A bound socket that does not accept connections yet, so that all addresses can be bound before any is
/// served.
pub struct Listener {
    socket: Socket,
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listener").field("local_addr", &self.local_addr()).finish()
    }
}

impl Listener {
    /// Binds the address of a listen URL: `http://host:port` or `unix://path`.
    ///
    /// # Errors
    /// The address cannot be bound. The message matches etcd's.
    pub fn bind(url: &str, options: &SocketOptions) -> Result<Self, BindError> {
        Ok(Self { socket: bind::bind(url, options)? })
    }

    /// Creates a listener for connections that this process has dialled.
    pub(crate) fn of_dialled(connections: mpsc::Receiver<Dialled>) -> Self {
        Self { socket: Socket::Dialled(connections) }
    }

    /// Returns the bound address of a TCP socket.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(socket) => socket.local_addr().ok(),
            Socket::Unix(_) | Socket::Dialled(_) => None,
        }
    }

    /// Serves the HTTP and gRPC routes until the returned handle is shut down or dropped. Must be called
    /// inside a runtime.
    ///
    /// # Errors
    /// The runtime cannot register the socket.
    pub fn serve(
        self,
        http: impl Into<HttpRouter>,
        grpc: impl Into<Grpc>,
        options: ListenerOptions,
    ) -> io::Result<Serving> {
        self.start(http.into(), grpc.into(), options)
    }

    /// This function is not generic, so that the serving code is compiled once, in this crate.
    fn start(self, http: HttpRouter, grpc: Grpc, options: ListenerOptions) -> io::Result<Serving> {
        let (phase, phases) = watch::channel(Phase::Serving);
        let http = http.into_router();
        let (open, closed) = watch::channel(());
        let serve = Arc::new(Serve { http, grpc, options, phases, closed: ListenerClosed(closed) });
        match self.socket {
            Socket::Tcp(socket) => {
                let socket = TcpListener::from_std(socket)?;
                tokio::spawn(serve.accept(async move || {
                    let (stream, info) = accept::tcp(&socket).await?;
                    let stream = stream.into_std()?;
                    Ok((move || TcpStream::from_std(stream), info))
                }));
            }
            Socket::Unix(socket) => {
                let socket = UnixListener::from_std(socket)?;
                tokio::spawn(serve.accept(async move || {
                    let stream = socket.accept().await?.0.into_std()?;
                    let info = TcpConnectInfo { local_addr: None, remote_addr: None };
                    let open =
                        move || UnixStream::from_std(stream).map(|stream| Box::new(stream) as BoxedStream);
                    Ok((open, info))
                }));
            }
            Socket::Dialled(mut connections) => {
                tokio::spawn(serve.accept(async move || {
                    let Some(Dialled { stream, remote }) = connections.recv().await else {
                        return std::future::pending().await;
                    };
                    let info = TcpConnectInfo { local_addr: None, remote_addr: remote };
                    Ok((move || Ok(Box::new(stream) as BoxedStream), info))
                }));
            }
        }
        Ok(Serving { phase, _open: open })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    Draining,
    Closed,
}

/// The handle of a running listener. Dropping it closes all connections immediately.
pub struct Serving {
    phase: watch::Sender<Phase>,
    _open: watch::Sender<()>,
}

/// The extension of an upgrade request. An upgraded connection leaves the listener, so its owner must close it.
#[derive(Clone)]
pub(crate) struct ListenerClosed(watch::Receiver<()>);

impl ListenerClosed {
    /// Completes when the listener has shut down.
    pub(crate) async fn wait(mut self) {
        // No value is ever sent, so this completes only when the sender is dropped.
        let _ = self.0.changed().await;
    }
}

impl std::fmt::Debug for Serving {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Serving").finish_non_exhaustive()
    }
}

impl Serving {
    /// Stops accepting, waits up to `grace` for requests in progress, and then closes the remaining
    /// connections.
    pub async fn shutdown(self, grace: Duration) {
        self.phase.send_replace(Phase::Draining);
        // Each connection and the accept loop hold a receiver, so the channel closes when all of them have
        // ended.
        if tokio::time::timeout(grace, self.phase.closed()).await.is_err() {
            self.phase.send_replace(Phase::Closed);
            self.phase.closed().await;
        }
    }
}

struct Serve {
    http: axum::Router,
    grpc: Grpc,
    options: ListenerOptions,
    phases: watch::Receiver<Phase>,
    closed: ListenerClosed,
}

/// An accepted connection.
struct Client {
    info: TcpConnectInfo,
    slot: Arc<Slot>,
    is_encrypted: bool,
}

/// Completes when `phase` is reached or the handle is dropped.
async fn wait_for_phase(phases: &mut watch::Receiver<Phase>, phase: Phase) {
    let _ = phases.wait_for(|now| *now >= phase).await;
}

/// Completes after `timeout` if no request has arrived by then.
async fn no_request_within(has_request: Arc<AtomicBool>, timeout: Duration) {
    tokio::time::sleep(timeout).await;
    if has_request.load(Ordering::Relaxed) {
        std::future::pending().await
    }
}

impl Serve {
    /// Accepts connections until shutdown. `accept` returns a function that creates the stream, because a
    /// stream must be created on the runtime that serves it.
    async fn accept<S, O, A>(self: Arc<Self>, accept: A)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        O: FnOnce() -> io::Result<S> + Send + 'static,
        A: AsyncFnMut() -> io::Result<(O, TcpConnectInfo)>,
    {
        let mut phases = self.phases.clone();
        let start = |open: O, info, slot: Arc<Slot>| {
            let serve = self.clone();
            let connection = slot.source().clone().serve(async move {
                match open() {
                    Ok(stream) => serve.enter(stream, Client { info, slot, is_encrypted: false }).await,
                    Err(error) => tracing::warn!(%error, "cannot serve a connection"),
                }
            });
            match &self.options.threads {
                Some(threads) => threads.serve(connection),
                None => drop(tokio::spawn(connection)),
            }
        };
        tokio::select! {
            () = wait_for_phase(&mut phases, Phase::Draining) => {}
            () = accept::run(&self.options.slots, accept, start) => {}
        }
    }

    fn closed_door(&self) -> Option<&Door> {
        self.options.door.as_ref().filter(|door| !door.is_open())
    }

    /// Waits for `work`; `None` if the listener shuts down first.
    async fn unless_draining<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut phases = self.phases.clone();
        tokio::select! {
            () = wait_for_phase(&mut phases, Phase::Draining) => None,
            done = work => Some(done),
        }
    }

    /// Serves a connection as soon as the door lets it through.
    async fn enter<S>(self: Arc<Self>, stream: S, client: Client)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(door) = self.closed_door() else { return self.secure(stream, client).await };
        if let Some(Some(stream)) = Box::pin(self.unless_draining(door.hold_connection(stream))).await {
            Box::pin(self.secure(Box::new(stream) as BoxedStream, client)).await;
        }
    }

    /// Performs the TLS handshake if TLS is configured, and serves the connection.
    async fn secure<S>(self: Arc<Self>, stream: S, client: Client)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (tls, plain) = match &self.options.encryption {
            Encryption::Off => return self.connection(stream, client, None).await,
            Encryption::Required(tls) => (tls.clone(), false),
            Encryption::Optional(tls) => (tls.clone(), true),
        };
        // Boxed, to keep the task of a plain connection small.
        Box::pin(self.handshake(tls, plain, stream, client)).await;
    }

    async fn handshake<S>(self: Arc<Self>, tls: Acceptor, plain: bool, stream: S, client: Client)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut phases = self.phases.clone();
        let is_full = || self.options.slots.is_awaited();
        let timeout = self.options.header_timeout;
        let accepted = tokio::select! {
            () = wait_for_phase(&mut phases, Phase::Draining) => return,
            accepted = tls.accept(stream, client.info.remote_addr, timeout, is_full) => accepted,
        };
        let client = Client { is_encrypted: matches!(accepted, Ok(Accepted::Tls(..))), ..client };
        let (stream, certificate): (BoxedStream, _) = match accepted {
            Ok(Accepted::Tls(stream, certificate)) => (stream, certificate),
            Ok(Accepted::Plain(stream)) if plain => (Box::new(stream), None),
            Ok(Accepted::Plain(stream)) => {
                return plain_text(stream.ahead()).log(self.options.endpoint, client.info.remote_addr);
            }
            Err(rejection) => return rejection.log(self.options.endpoint, client.info.remote_addr),
        };
        self.connection(stream, client, certificate).await;
    }

    async fn connection<S>(self: Arc<Self>, stream: S, client: Client, certificate: Option<PeerCertificate>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut phases = self.phases.clone();
        // hyper's own detection of the protocol would wait for the first byte without a timeout.
        let prefixed = tokio::select! {
            () = wait_for_phase(&mut phases, Phase::Draining) => return,
            prefixed = tokio::time::timeout(self.options.header_timeout, prefixed::read(stream)) => prefixed,
        };
        let Ok(Ok(stream)) = prefixed else { return };
        let is_http2 = stream.is_http2();
        if is_http2 && !self.options.serves_http2 {
            return;
        }
        let Client { info, slot, is_encrypted } = client;
        if stream.ahead().first() == Some(&HANDSHAKE_FIRST_BYTE) {
            refusals::connection(
                self.options.endpoint,
                "a TLS handshake on a port without TLS",
                info.remote_addr,
            );
        }
        // Only a connection that began before the door opened needs a check for each request.
        let is_early = self.closed_door().is_some();
        let source = slot.source().clone();
        let name = certificate.as_ref().map(|certificate| certificate.common_name().to_owned());
        source.describe(info.remote_addr.map_or(0, |address| address.port()), name);
        source.charge(crate::respond::meter::connection_cost(is_encrypted));
        // `FuturesUnordered` polls the future only when it was woken, rather than on every read.
        let mut draining: FuturesUnordered<_> =
            std::iter::once(wait_for_phase(&mut phases, Phase::Draining)).collect();
        let has_request = Arc::new(AtomicBool::new(false));
        let mut silent: FuturesUnordered<_> = (!is_http2)
            .then(|| no_request_within(has_request.clone(), self.options.header_timeout))
            .into_iter()
            .collect();
        let mut closing = self.phases.clone();
        let stream = throttle::ThrottledStream::new(stream, source.clone(), self.options.throttled.clone());
        let stream = pings::PingLimited::new(
            backpressure::Backpressure::new(stream, Some(slot.clone())),
            self.options.keepalive_min_time.filter(|_| is_http2),
        );
        let stream = small_frames::JoinedStream::new(stream, is_http2);
        let stream = http1::LenientStream::new(stream, (!is_http2).then(|| slot.clone()));
        let stream =
            coalesce::CoalescedStream::new(authority::RepairedStream::new(stream, is_http2), is_http2);
        let out = stream.clone();
        let executor = calls::Executor::default();
        let connection = Connection { address: info.remote_addr, certificate, source: Some(source.clone()) };
        let served = Arc::new(Served {
            serve: self.clone(),
            connection,
            info,
            slot,
            is_http2,
            is_encrypted,
            is_early,
        });
        let service = {
            let executor = executor.clone();
            hyper::service::service_fn(move |request| {
                has_request.store(true, Ordering::Relaxed);
                served.clone().start(request, &executor)
            })
        };
        let api = if let Grpc::Api(api) = &self.grpc { Some(api.clone()) } else { None };
        let builder = self.builder(executor.clone());
        let builder = if is_http2 { builder } else { builder.http1_only() };
        let mut calls = calls::Calls::new(executor, api, source.clone());
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let must_drain = async {
            tokio::select! {
                biased;
                _ = draining.next() => {}
                // An HTTP/1.1 response announces the end of its connection itself.
                () = source.draining(), if is_http2 => {}
            }
        };
        let ended = tokio::select! {
            biased;
            ended = poll_fn(|cx| turn(&mut calls, &out, connection.as_mut(), cx)) => ended,
            Some(()) = silent.next() => Ok(()),
            () = must_drain => {
                connection.as_mut().graceful_shutdown();
                tokio::select! {
                    ended = poll_fn(|cx| turn(&mut calls, &out, connection.as_mut(), cx)) => ended,
                    () = wait_for_phase(&mut closing, Phase::Closed) => Ok(()),
                }
            }
        };
        if let Err(error) = ended {
            tracing::debug!(error, "a connection ended with an error");
        }
    }

    fn builder(&self, executor: calls::Executor) -> auto::Builder<calls::Executor> {
        let options = &self.options;
        let mut builder = auto::Builder::new(executor);
        // Some tools expect Go's capitalization of headers. hyper's header timeout would also close idle
        // connections, so `no_request_within` replaces it.
        builder
            .http1()
            .title_case_headers(true)
            .header_read_timeout(None)
            .max_headers(headers::HTTP1_FIELDS_MAX)
            .max_buf_size(headers::HTTP1_BYTES_MAX);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(options.max_concurrent_streams)
            .initial_stream_window_size(options.stream_window_bytes)
            .initial_connection_window_size(options.connection_window_bytes)
            .max_frame_size(options.frame_bytes_max)
            .max_send_buf_size(SEND_BYTES_MAX)
            .max_header_list_size(headers::BYTES_MAX)
            // Exceeding either of the next two limits closes the connection with all its watches and
            // keepalives. `max_local_error_reset_streams` is disabled, because it counts over the
            // connection's lifetime and well-behaved clients would eventually reach any value. `backpressure`
            // limits abusive clients instead.
            .max_pending_accept_reset_streams(CANCELLED_UNSERVED_MAX)
            .max_local_error_reset_streams(None)
            .keep_alive_interval(options.keepalive_interval)
            .keep_alive_timeout(options.keepalive_timeout)
            // gRPC does not use the `Date` header, and etcd does not send it.
            .auto_date_header(false);
        builder
    }
}

/// Runs one turn of a connection and its calls, and then flushes their output.
fn turn<C: Future>(
    calls: &mut calls::Calls,
    out: &coalesce::CoalescedStream<impl AsyncWrite + Unpin>,
    mut connection: Pin<&mut C>,
    cx: &mut Context<'_>,
) -> Poll<C::Output> {
    let ended = calls.poll(cx, |cx| connection.as_mut().poll(cx));
    out.flush(cx);
    ended
}
