//! A minimal HTTP/2 client for gRPC calls with one request that costs a fraction of a general client.
//!
//! The generator shares the machine's cores with the server. With `tonic`, a get costs the generator more CPU
//! time than the server, which would hide most of a faster server's advantage. Here, one task per connection
//! writes all queued requests together and wakes the callers with their responses. Headers are sent as
//! references to the server's HPACK table, as Go's client sends them.
//!
//! Invariant: requests are written in the order in which their header blocks were encoded.
//!
//! The client assumes a server that conforms to HTTP/2 and has the default HPACK table size. It is not
//! hardened against other servers.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use cairn_net::listener::http2::hpack::{Decoder, Field};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tonic::Status;

use crate::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_HEADER_BYTES, GOAWAY, HEADERS, PADDED, PING,
    PREFACE, PREFIX_BYTES, PRIORITY, RST_STREAM, SETTINGS, WINDOW_BYTES, WINDOW_UPDATE, frame, grpc_message,
};

const HEADER_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;
/// The largest frame that every server accepts.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The receive window. It is so large that no response waits for flow control.
const RECEIVE_WINDOW_BYTES: u32 = i32::MAX as u32;
/// The connection's receive window is replenished after this many bytes.
const WINDOW_UPDATE_BYTES: u32 = 1 << 29;
/// The size of the server's HPACK table, and the overhead of an entry.
const TABLE_BYTES: usize = 4096;
const ENTRY_BYTES: usize = 32;
/// The number of entries in HPACK's static table.
const STATIC_ENTRIES: usize = 61;
/// The identifiers of SETTINGS_HEADER_TABLE_SIZE and SETTINGS_INITIAL_WINDOW_SIZE.
const SETTING_TABLE: u16 = 1;
const SETTING_WINDOW: u16 = 4;

/// A connection. Clones share the connection, which closes when the last clone is dropped.
#[derive(Clone)]
pub struct UnaryClient(Arc<Callers>);

struct Callers(Arc<Mutex<Shared>>);

impl Drop for Callers {
    fn drop(&mut self) {
        let mut shared = lock(&self.0);
        shared.closed.get_or_insert_with(|| Status::cancelled("the client was dropped"));
        shared.wake();
    }
}

impl std::fmt::Debug for UnaryClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UnaryClient").finish_non_exhaustive()
    }
}

type Response = Result<Bytes, Status>;

struct Shared {
    /// The headers of every request, except the path.
    fields: Vec<(&'static str, String)>,
    /// A copy of the server's HPACK table, oldest entry first.
    table: Vec<(&'static str, String)>,
    table_bytes: usize,
    https: bool,
    next_stream: u32,
    out: Vec<u8>,
    /// Request bodies that are not completely sent.
    sending: VecDeque<PendingBody>,
    window: i64,
    stream_window: i64,
    waiting: HashMap<u32, PendingCall>,
    /// Wakes the connection's task.
    task: Option<Waker>,
    /// The reason why the connection has closed.
    closed: Option<Status>,
}

struct PendingBody {
    stream: u32,
    body: Vec<u8>,
    sent: usize,
    window: i64,
    /// The flags of the last frame.
    last_flags: u8,
}

struct PendingCall {
    message: Vec<u8>,
    responder: oneshot::Sender<Response>,
    subscriber: Option<Subscriber>,
}

/// The consumer of a call that has many responses.
struct Subscriber {
    handle: Box<dyn FnMut(Bytes) + Send>,
    /// Bytes received since the stream's last window update.
    taken: u32,
}

impl Subscriber {
    /// Hands over the complete messages in `received`, and leaves the rest there.
    fn deliver(&mut self, received: &mut Vec<u8>) {
        let mut rest = &received[..];
        while let Some(([_, len @ ..], after)) = rest.split_first_chunk::<PREFIX_BYTES>()
            && let Some((message, after)) = after.split_at_checked(u32::from_be_bytes(*len) as usize)
        {
            (self.handle)(Bytes::copy_from_slice(message));
            rest = after;
        }
        received.drain(..received.len() - rest.len());
    }
}

/// Appends an HPACK string literal: the length as an integer with a 7-bit prefix, then the bytes.
fn string_literal(block: &mut Vec<u8>, text: &[u8]) {
    match text.len() {
        len @ ..127 => block.push(len as u8),
        len => {
            let mut rest = len - 127;
            block.push(127);
            while rest >= 128 {
                block.push((rest % 128) as u8 | 128);
                rest /= 128;
            }
            block.push(rest as u8);
        }
    }
    block.extend_from_slice(text);
}

impl UnaryClient {
    /// Takes over a new connection and runs it on the current runtime.
    pub fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        authority: &str,
        https: bool,
        token: Option<&HeaderValue>,
    ) -> Self {
        let mut fields = vec![
            (":authority", authority.to_owned()),
            ("content-type", "application/grpc".to_owned()),
            ("te", "trailers".to_owned()),
        ];
        let token = token.map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned());
        fields.extend(token.map(|token| ("token", token)));
        let mut out = PREFACE.to_vec();
        let window = [&SETTING_WINDOW.to_be_bytes()[..], &RECEIVE_WINDOW_BYTES.to_be_bytes()].concat();
        frame(&mut out, SETTINGS, 0, 0, &window);
        frame(&mut out, WINDOW_UPDATE, 0, 0, &(RECEIVE_WINDOW_BYTES - WINDOW_BYTES as u32).to_be_bytes());
        let shared = Arc::new(Mutex::new(Shared {
            fields,
            table: Vec::new(),
            table_bytes: 0,
            https,
            next_stream: 1,
            out,
            sending: VecDeque::new(),
            window: WINDOW_BYTES,
            stream_window: WINDOW_BYTES,
            waiting: HashMap::new(),
            task: None,
            closed: None,
        }));
        tokio::spawn(serve(shared.clone(), stream));
        Self(Arc::new(Callers(shared)))
    }

    /// Calls the method at `path` and returns the encoded response message.
    ///
    /// # Errors
    /// The server returns an error, or the connection has closed.
    pub async fn call(&self, path: &'static str, request: &impl Message) -> Response {
        self.call_framed(path, grpc_message(request)).await
    }

    /// Like [`Self::call`], for a message that has its gRPC prefix.
    pub(crate) async fn call_framed(&self, path: &'static str, body: Vec<u8>) -> Response {
        let (responder, response) = oneshot::channel();
        lock(&self.0.0).send(path, body, PendingCall { message: Vec::new(), responder, subscriber: None })?;
        response.await.unwrap_or_else(|_| Err(Status::unavailable("the connection has closed")))
    }

    /// Like [`Self::call`], and decodes the response.
    ///
    /// # Errors
    /// As [`Self::call`], or the response is malformed.
    pub async fn request<M: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<M, Status> {
        M::decode(self.call(path, request).await?).map_err(|error| Status::internal(error.to_string()))
    }

    /// Opens a stream with one request, and passes each encoded response to `handle`. The stream stays open as
    /// long as the connection. The returned receiver yields a value when the server ends the stream.
    ///
    /// `handle` runs in the connection's task, so it must neither block nor use this client.
    ///
    /// # Errors
    /// The connection has closed.
    pub fn subscribe(
        &self,
        path: &'static str,
        request: &impl Message,
        handle: impl FnMut(Bytes) + Send + 'static,
    ) -> Result<oneshot::Receiver<Response>, Status> {
        self.subscribe_framed(path, grpc_message(request), handle)
    }

    /// Like [`Self::subscribe`], for any number of messages that have their gRPC prefixes.
    pub(crate) fn subscribe_framed(
        &self,
        path: &'static str,
        body: Vec<u8>,
        handle: impl FnMut(Bytes) + Send + 'static,
    ) -> Result<oneshot::Receiver<Response>, Status> {
        let (responder, ended) = oneshot::channel();
        let subscriber = Some(Subscriber { handle: Box::new(handle), taken: 0 });
        let call = PendingCall { message: Vec::new(), responder, subscriber };
        lock(&self.0.0).send(path, body, call)?;
        Ok(ended)
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn send(&mut self, path: &'static str, body: Vec<u8>, call: PendingCall) -> Result<(), Status> {
        if let Some(closed) = &self.closed {
            return Err(closed.clone());
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        // The static table's entries for POST and for the scheme.
        let mut block = vec![0x83, if self.https { 0x87 } else { 0x86 }];
        self.field(&mut block, ":path", path);
        let fields = std::mem::take(&mut self.fields);
        fields.iter().for_each(|(name, value)| self.field(&mut block, name, value));
        self.fields = fields;
        frame(&mut self.out, HEADERS, END_HEADERS, stream, &block);
        let last_flags = if call.subscriber.is_some() { 0 } else { END_STREAM };
        self.sending.push_back(PendingBody { stream, body, sent: 0, window: self.stream_window, last_flags });
        self.waiting.insert(stream, call);
        self.send_bodies();
        self.wake();
        Ok(())
    }

    fn wake(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }

    /// Encodes a header. The first use adds the header to the server's table, and later uses refer to that
    /// entry.
    fn field(&mut self, block: &mut Vec<u8>, name: &'static str, value: &str) {
        if let Some(at) = self.table.iter().position(|entry| entry.0 == name && entry.1 == value) {
            let index = STATIC_ENTRIES + self.table.len() - at;
            block.push(0x80 | u8::try_from(index).expect("the table has few entries"));
            return;
        }
        let bytes = self.table_bytes + name.len() + value.len() + ENTRY_BYTES;
        let fits = bytes <= TABLE_BYTES;
        block.push(if fits { 0x40 } else { 0 });
        string_literal(block, name.as_bytes());
        string_literal(block, value.as_bytes());
        if fits {
            self.table_bytes = bytes;
            self.table.push((name, value.to_owned()));
        }
    }

    /// Queues as much of the request bodies as the flow-control windows allow.
    fn send_bodies(&mut self) {
        let (out, window) = (&mut self.out, &mut self.window);
        self.sending.retain_mut(|sending| {
            loop {
                let left = sending.body.len() - sending.sent;
                let granted = usize::try_from((*window).min(sending.window)).unwrap_or(0);
                let len = left.min(granted).min(FRAME_BYTES_MAX);
                if len == 0 {
                    return true;
                }
                let flags = if len == left { sending.last_flags } else { 0 };
                frame(out, DATA, flags, sending.stream, &sending.body[sending.sent..][..len]);
                sending.sent += len;
                *window -= len as i64;
                sending.window -= len as i64;
                if len == left {
                    return false;
                }
            }
        });
    }

    fn end(&mut self, reason: Status) {
        for (_, waiting) in self.waiting.drain() {
            let _ = waiting.responder.send(Err(reason.clone()));
        }
        self.closed.get_or_insert(reason);
    }
}

/// The state of the connection's receiving side.
struct FrameReader {
    bytes: Vec<u8>,
    headers: Decoder,
    /// A header block that may continue in the next frame.
    block: Vec<u8>,
    ends_stream: bool,
    /// Bytes received since the last window update.
    taken: u32,
}

/// Runs a connection until it fails or the last [`UnaryClient`] handle is dropped.
async fn serve(connection: Arc<Mutex<Shared>>, stream: impl AsyncRead + AsyncWrite) {
    let mut stream = pin!(stream);
    let mut incoming = FrameReader {
        bytes: Vec::new(),
        headers: Decoder::default(),
        block: Vec::new(),
        ends_stream: false,
        taken: 0,
    };
    let (mut buffer, mut writing, mut written) = (vec![0; READ_BYTES], Vec::new(), 0);
    let reason = poll_fn(|cx| {
        loop {
            let was_read = match read(stream.as_mut(), cx, &mut buffer) {
                Poll::Ready(Ok(0)) => return Poll::Ready("the server has closed the connection".to_owned()),
                Poll::Ready(Ok(len)) => {
                    incoming.bytes.extend_from_slice(&buffer[..len]);
                    if let Err(reason) = incoming.take(&mut lock(&connection)) {
                        return Poll::Ready(reason);
                    }
                    true
                }
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Pending => false,
            };
            if written == writing.len() {
                writing.clear();
                written = 0;
                let mut shared = lock(&connection);
                std::mem::swap(&mut writing, &mut shared.out);
                // Register the waker only while idle, so that callers do not wake a task that is already
                // writing.
                shared.task = writing.is_empty().then(|| cx.waker().clone());
                if writing.is_empty() && !was_read {
                    return match &shared.closed {
                        Some(closed) => Poll::Ready(closed.message().to_owned()),
                        None => Poll::Pending,
                    };
                }
            }
            while written < writing.len() {
                match stream.as_mut().poll_write(cx, &writing[written..]) {
                    Poll::Ready(Ok(len)) => written += len,
                    Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                    Poll::Pending if was_read => break,
                    Poll::Pending => return Poll::Pending,
                }
            }
            if stream.as_mut().poll_flush(cx).is_pending() && !was_read {
                return Poll::Pending;
            }
        }
    })
    .await;
    lock(&connection).end(Status::unavailable(reason));
}

fn read(
    stream: std::pin::Pin<&mut impl AsyncRead>,
    cx: &mut Context<'_>,
    buffer: &mut [u8],
) -> Poll<io::Result<usize>> {
    let mut buffer = ReadBuf::new(buffer);
    stream.poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().len())
}

impl FrameReader {
    /// Processes all complete frames.
    fn take(&mut self, shared: &mut Shared) -> Result<(), String> {
        let mut bytes = std::mem::take(&mut self.bytes);
        let mut rest = &bytes[..];
        while let Some((head, after)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>() {
            let [a, b, c, kind, flags, stream @ ..] = *head;
            let len = u32::from_be_bytes([0, a, b, c]) as usize;
            let Some((payload, after)) = after.split_at_checked(len) else { break };
            self.frame(shared, kind, flags, u32::from_be_bytes(stream), payload)?;
            rest = after;
        }
        bytes.drain(..bytes.len() - rest.len());
        self.bytes = bytes;
        Ok(())
    }

    fn frame(
        &mut self,
        shared: &mut Shared,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<(), String> {
        let number = |at: usize| {
            let bytes = payload.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
            bytes.map(u32::from_be_bytes).ok_or("a frame is truncated".to_owned())
        };
        match kind {
            DATA => {
                self.taken += payload.len() as u32;
                if self.taken >= WINDOW_UPDATE_BYTES {
                    frame(
                        &mut shared.out,
                        WINDOW_UPDATE,
                        0,
                        0,
                        &std::mem::take(&mut self.taken).to_be_bytes(),
                    );
                }
                if let Some(waiting) = shared.waiting.get_mut(&stream) {
                    let data = unpadded(flags, payload)?;
                    if let ([], &[_, a, b, c, d, ..]) = (&waiting.message[..], data) {
                        waiting
                            .message
                            .reserve_exact(PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize);
                    }
                    waiting.message.extend_from_slice(data);
                    if let Some(subscriber) = &mut waiting.subscriber {
                        subscriber.deliver(&mut waiting.message);
                        subscriber.taken += payload.len() as u32;
                        if subscriber.taken >= WINDOW_UPDATE_BYTES {
                            let taken = std::mem::take(&mut subscriber.taken);
                            frame(&mut shared.out, WINDOW_UPDATE, 0, stream, &taken.to_be_bytes());
                        }
                    }
                }
            }
            HEADERS => {
                let block = unpadded(flags, payload)?;
                let priority = if flags & PRIORITY == 0 { 0 } else { 5 };
                self.block = block.get(priority..).ok_or("a frame is truncated")?.to_vec();
                self.ends_stream = flags & END_STREAM != 0;
                if flags & END_HEADERS != 0 {
                    self.headers(shared, stream)?;
                }
            }
            CONTINUATION => {
                self.block.extend_from_slice(payload);
                if flags & END_HEADERS != 0 {
                    self.headers(shared, stream)?;
                }
            }
            RST_STREAM => {
                if let Some(waiting) = shared.waiting.remove(&stream) {
                    let _ =
                        waiting.responder.send(Err(Status::unavailable("the server has reset the stream")));
                }
            }
            SETTINGS if flags & ACK == 0 => {
                for setting in payload.as_chunks::<6>().0.iter() {
                    let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
                    match u16::from_be_bytes([setting[0], setting[1]]) {
                        SETTING_WINDOW => {
                            let change = i64::from(value) - shared.stream_window;
                            shared.stream_window += change;
                            shared.sending.iter_mut().for_each(|sending| sending.window += change);
                        }
                        SETTING_TABLE if (value as usize) < TABLE_BYTES => {
                            return Err("the server's HPACK table is smaller than the default".to_owned());
                        }
                        _ => {}
                    }
                }
                frame(&mut shared.out, SETTINGS, ACK, 0, &[]);
                shared.send_bodies();
            }
            PING if flags & ACK == 0 => frame(&mut shared.out, PING, ACK, 0, payload),
            GOAWAY => return Err("the server sent GOAWAY".to_owned()),
            WINDOW_UPDATE => {
                let more = i64::from(number(0)?);
                if stream == 0 {
                    shared.window += more;
                } else if let Some(sending) =
                    shared.sending.iter_mut().find(|sending| sending.stream == stream)
                {
                    sending.window += more;
                }
                shared.send_bodies();
            }
            _ => {}
        }
        Ok(())
    }

    /// Handles a complete header block. Trailers finish the call.
    fn headers(&mut self, shared: &mut Shared, stream: u32) -> Result<(), String> {
        let fields = self.headers.decode(&self.block, HEADER_BYTES_MAX);
        let fields = fields.map_err(|error| error.to_string())?;
        let ok = fields.iter().any(|field| &*field.name == b"grpc-status" && &*field.value == b"0");
        if self.ends_stream
            && let Some(waiting) = shared.waiting.remove(&stream)
        {
            let response = match waiting.message.len() {
                _ if !ok => Err(error_status(&fields)),
                ..PREFIX_BYTES => Err(Status::internal("the response has no message")),
                _ => {
                    let mut message = Bytes::from(waiting.message);
                    message.advance(PREFIX_BYTES);
                    Ok(message)
                }
            };
            let _ = waiting.responder.send(response);
        }
        Ok(())
    }
}

/// Converts the trailers of a failed call to a status.
fn error_status(fields: &[Field]) -> Status {
    let pairs = fields.iter().filter_map(|field| {
        let name = HeaderName::from_bytes(&field.name).ok()?;
        Some((name, HeaderValue::from_bytes(&field.value).ok()?))
    });
    let status = Status::from_header_map(&HeaderMap::from_iter(pairs));
    status.unwrap_or_else(|| Status::unknown("the response has no status"))
}

fn unpadded(flags: u8, payload: &[u8]) -> Result<&[u8], String> {
    if flags & PADDED == 0 {
        return Ok(payload);
    }
    let (padding, rest) = payload.split_first().ok_or("a frame is truncated")?;
    let len = rest.len().checked_sub(usize::from(*padding)).ok_or("a frame is truncated")?;
    Ok(&rest[..len])
}
