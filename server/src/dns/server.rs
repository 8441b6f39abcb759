//! The DNS server's sockets and its handling of packets.
//!
//! A query that the in-memory table can answer is handled by the task that read it. Other queries get their
//! own tasks, whose number is bounded. A packet that is not a valid query gets an error response, or is
//! ignored if it could itself be a response.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::fair::Source;
use cairn_net::listener::{BindError, RawListener, Slot};
use futures::FutureExt as _;
use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Record};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::answer::{Answer, Item, Zones};
use super::forwarder::Forwarder;
use super::options::Transport;
use super::udp;
use crate::guards::Guards;

/// The idle timeout of a TCP connection.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The timeout for all upstream lookups of one section of an answer.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest UDP payload that avoids fragmentation. Larger sizes that clients offer are not used.
const UDP_BYTES_MAX: u16 = 1232;
/// The length of a header.
const HEADER_BYTES: usize = 12;

/// Bound sockets.
#[derive(Debug)]
pub(super) struct Sockets {
    udp: Vec<std::net::UdpSocket>,
    tcp: Vec<RawListener>,
}

/// The state that all listeners share.
#[derive(Debug)]
struct Server {
    zones: Arc<Zones>,
    forwarder: Arc<Forwarder>,
    forwarded: Arc<Semaphore>,
}

/// The next step in handling a packet.
enum NextStep {
    Ignore,
    Send(Vec<u8>),
    /// Other name servers are needed to complete the answer to this query.
    Complete(Box<Message>, Box<Answer>),
    Forward,
}

impl Sockets {
    pub(super) fn bind(addresses: &[(Transport, SocketAddr)]) -> Result<Self, BindError> {
        let mut sockets = Self { udp: Vec::new(), tcp: Vec::new() };
        for (transport, address) in addresses {
            let bound = match transport {
                Transport::Udp => udp::bind(address).map(|socket| sockets.udp.push(socket)),
                Transport::Tcp => RawListener::bind(&address.to_string())
                    .map(|socket| sockets.tcp.push(socket))
                    .map_err(|error| io::Error::new(error.kind, error)),
            };
            bound.map_err(|error| BindError {
                kind: error.kind(),
                message: format!("cannot listen for DNS queries on {address}: {error}"),
            })?;
        }
        Ok(sockets)
    }

    pub(super) fn serve(
        self,
        zones: Arc<Zones>,
        forwarder: Arc<Forwarder>,
        guards: &Guards,
        tasks: &mut JoinSet<()>,
    ) -> Result<(), String> {
        let forwarded = Arc::new(Semaphore::new(guards.dns_forwarded));
        let server = Arc::new(Server { zones, forwarder, forwarded });
        let wrong = |error: io::Error| error.to_string();
        for socket in self.udp {
            let address = socket.local_addr().map_err(wrong)?;
            let socket = Arc::new(udp::Socket::new(socket).map_err(wrong)?);
            tracing::info!(%address, "answering DNS queries over UDP");
            // Several tasks share the socket, so that one can receive while another responds.
            for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
                tasks.spawn(server.clone().serve_udp(socket.clone()));
            }
        }
        for socket in self.tcp {
            let address = socket.local_addr().map_err(wrong)?;
            tracing::info!(%address, "answering DNS queries over TCP");
            let server = server.clone();
            // An error means that the client disconnected or timed out.
            let serve = move |stream, slot| server.clone().serve_connection(stream, slot).map(drop);
            tasks.spawn(socket.serve(guards.dns.clone(), serve).map_err(wrong)?);
        }
        Ok(())
    }
}

impl Server {
    async fn serve_udp(self: Arc<Self>, socket: Arc<udp::Socket>) {
        let mut buffer = vec![0; 65_535];
        loop {
            let Ok((len, route)) = socket.receive(&mut buffer).await else { continue };
            let (packet, source) = (&buffer[..len], Source::new(route.client()));
            match source.catch_panic(|| self.next(packet, true)).unwrap_or(NextStep::Ignore) {
                NextStep::Ignore => {}
                NextStep::Send(answer) => socket.respond(&answer, &route).await,
                next => {
                    let Ok(permit) = self.forwarded.clone().try_acquire_owned() else { continue };
                    let (server, socket, packet) = (self.clone(), socket.clone(), packet.to_vec());
                    tokio::spawn(source.serve(async move {
                        let _permit = permit;
                        if let Some(answer) = server.finish(next, &packet, true).await {
                            socket.respond(&answer, &route).await;
                        }
                    }));
                }
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TcpStream, slot: Arc<Slot>) -> io::Result<()> {
        loop {
            let packet = async {
                let mut packet = vec![0; stream.read_u16().await?.into()];
                stream.read_exact(&mut packet).await?;
                Ok::<_, io::Error>(packet)
            };
            let packet = timeout(IDLE_MAX, packet).await.map_err(io::Error::other)??;
            let busy = slot.clone().busy();
            let next = self.next(&packet, false);
            let Some(answer) = self.finish(next, &packet, false).await else { return Ok(()) };
            drop(busy);
            let len = u16::try_from(answer.len()).map_err(io::Error::other)?;
            let framed = [&len.to_be_bytes(), &answer[..]].concat();
            timeout(IDLE_MAX, stream.write_all(&framed)).await.map_err(io::Error::other)??;
        }
    }

    /// Parses a packet, and builds the response if no upstream lookup is needed.
    fn next(&self, packet: &[u8], over_udp: bool) -> NextStep {
        // Responding to a response could cause an endless loop.
        if packet.len() < HEADER_BYTES || packet[2] & 0x80 != 0 {
            return NextStep::Ignore;
        }
        let Ok(query) = Message::from_vec(packet) else {
            let id = u16::from_be_bytes([packet[0], packet[1]]);
            return refuse(Metadata::new(id, MessageType::Query, OpCode::Query), ResponseCode::FormErr);
        };
        if query.metadata.op_code != OpCode::Query {
            return refuse(query.metadata, ResponseCode::NotImp);
        }
        let [question] = &query.queries[..] else { return refuse(query.metadata, ResponseCode::FormErr) };
        // RFC 6891, section 6.1.3.
        if query.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return refuse_question(&query, ResponseCode::BADVERS, over_udp);
        }
        let class = question.query_class;
        match self.zones.zone(&question.name) {
            Some(zone) if matches!(class, DNSClass::IN | DNSClass::ANY) => {
                let answer = self.zones.answer(zone, &question.name, question.query_type);
                let mut parts = answer.answers.iter().chain(&answer.additionals);
                if parts.all(|item| matches!(item, Item::Record(_))) {
                    let records = |items: Vec<Item>| items.into_iter().filter_map(record).collect();
                    let (answers, additionals) = (records(answer.answers), records(answer.additionals));
                    return encode(&query, answer.code, answers, additionals, answer.authority, over_udp);
                }
                NextStep::Complete(Box::new(query), Box::new(answer))
            }
            _ if self.forwarder.is_empty() => refuse_question(&query, ResponseCode::Refused, over_udp),
            _ => NextStep::Forward,
        }
    }

    /// Performs any upstream lookups and returns the response to send.
    async fn finish(&self, next: NextStep, packet: &[u8], over_udp: bool) -> Option<Vec<u8>> {
        match next {
            NextStep::Ignore => None,
            NextStep::Send(answer) => Some(answer),
            NextStep::Forward => match self.forwarder.pass(packet, !over_udp).await {
                Some(answer) => Some(answer),
                None => {
                    let query = Message::from_vec(packet).ok()?;
                    sent(refuse_question(&query, ResponseCode::ServFail, over_udp))
                }
            },
            NextStep::Complete(query, answer) => {
                let Ok(answers) = timeout(LOOKUPS_TIMEOUT, self.complete(answer.answers)).await else {
                    return sent(refuse_question(&query, ResponseCode::ServFail, over_udp));
                };
                let additionals =
                    timeout(LOOKUPS_TIMEOUT, self.complete(answer.additionals)).await.unwrap_or_default();
                sent(encode(&query, answer.code, answers, additionals, answer.authority, over_udp))
            }
        }
    }

    /// Resolves the items that refer to external names.
    async fn complete(&self, items: Vec<Item>) -> Vec<Record> {
        let mut records = Vec::new();
        for item in items {
            match item {
                Item::Record(record) => records.push(record),
                // Without a forwarder the client resolves the target itself.
                Item::Alias(alias, _, _) if self.forwarder.is_empty() => records.push(alias),
                Item::Alias(alias, target, kind) => {
                    if let Some(found) = self.forwarder.look_up(&target, kind).await {
                        records.push(alias);
                        records.extend(found);
                    }
                }
                Item::Lookup(name, kind) if !self.forwarder.is_empty() => {
                    records.extend(self.forwarder.look_up(&name, kind).await.unwrap_or_default());
                }
                Item::Lookup(..) => {}
            }
        }
        records
    }
}

fn record(item: Item) -> Option<Record> {
    if let Item::Record(record) = item { Some(record) } else { None }
}

fn sent(next: NextStep) -> Option<Vec<u8>> {
    if let NextStep::Send(answer) = next { Some(answer) } else { None }
}

/// Builds an error response without the question section.
fn refuse(query: Metadata, code: ResponseCode) -> NextStep {
    let mut response = Message::response(query.id, query.op_code);
    response.metadata = Metadata::response_from_request(&query);
    response.metadata.response_code = code;
    response.to_vec().map_or(NextStep::Ignore, NextStep::Send)
}

fn refuse_question(query: &Message, code: ResponseCode, over_udp: bool) -> NextStep {
    encode(query, code, Vec::new(), Vec::new(), None, over_udp)
}

/// Encodes the response, truncated to the size that the client accepts.
fn encode(
    query: &Message,
    code: ResponseCode,
    answers: Vec<Record>,
    additionals: Vec<Record>,
    authority: Option<Record>,
    over_udp: bool,
) -> NextStep {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata = Metadata::response_from_request(&query.metadata);
    response.metadata.response_code = code;
    response.metadata.authoritative =
        !matches!(code, ResponseCode::Refused | ResponseCode::ServFail | ResponseCode::BADVERS);
    response.metadata.recursion_available = true;
    response.queries = query.queries.clone();
    response.answers = answers;
    response.additionals = additionals;
    response.authorities = authority.into_iter().collect();
    if query.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        response.edns = Some(edns);
    }
    let max = if over_udp { query.max_payload().min(UDP_BYTES_MAX).into() } else { usize::from(u16::MAX) };
    let fits = |response: &Message| response.to_vec().ok().filter(|bytes| bytes.len() <= max);
    if let Some(bytes) = fits(&response) {
        return NextStep::Send(bytes);
    }
    // The additional section is optional, so it is dropped first.
    response.additionals.clear();
    match fits(&response).or_else(|| fits(&response.truncate())) {
        Some(bytes) => NextStep::Send(bytes),
        None => refuse(query.metadata, ResponseCode::ServFail),
    }
}
