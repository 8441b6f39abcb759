//! Requests between members outside Raft: a round-trip probe, the hash of the keys at a revision, a
//! member's status report, and the counts of `cairnctl top`.
//!
//! A request consists of a format byte, a kind byte and the arguments. An unknown or failed request gets an
//! error, so a failure cannot be mistaken for a result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use cairn_core::api::{Request, ResponseBody};
use cairn_core::caller::Caller;
use cairn_core::mvcc::HASH_METHOD;
use cairn_core::node::Status;
use cairn_core::types::MemberId;
use cairn_net::dispatch::handle::{Call, Handle};
use cairn_net::fair::InFlight;
use cairn_net::peer::Transport;
use cairn_net::respond::reply::Reply;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{oneshot, watch};

use super::Peers;
use crate::metrics::Metrics;

/// How often each peer is probed, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The timeout for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const FORMAT: u8 = 1;
const PROBE: u8 = 1;
const HASH: u8 = 2;
const REPORT: u8 = 3;
const TOP: u8 = 4;
/// The hash method of release 0.1.0, which is implied when a request names none.
const FIRST_METHOD: u8 = 1;

/// The error for a kind of request that a member does not know.
const UNKNOWN_REQUEST: &str = "unknown request; this member may run an older version";

/// Handles the argument of a peer's [`top_request`].
pub(crate) type TopHandler =
    Box<dyn Fn(MemberId, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// A member's hash of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hash {
    /// The hash of the history up to `hash_revision`.
    pub(crate) hash: u32,
    /// The member's compact revision.
    pub(crate) compact_revision: i64,
    /// The requested revision.
    pub(crate) hash_revision: i64,
    /// The revision of the member's last write.
    pub(crate) revision: i64,
}

impl Hash {
    const BYTES: usize = 29;

    fn of(reply: &Reply) -> Option<Self> {
        match reply.response.body {
            ResponseBody::HashKv { hash, compact_revision, hash_revision } => {
                Some(Self { hash, compact_revision, hash_revision, revision: reply.response.header.revision })
            }
            _ => None,
        }
    }

    fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(Self::BYTES);
        out.put_u8(FORMAT);
        out.put_u32(self.hash);
        out.put_i64(self.compact_revision);
        out.put_i64(self.hash_revision);
        out.put_i64(self.revision);
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.len() != Self::BYTES || bytes.get_u8() != FORMAT {
            return None;
        }
        let hash = bytes.get_u32();
        let (compact_revision, hash_revision) = (bytes.get_i64(), bytes.get_i64());
        Some(Self { hash, compact_revision, hash_revision, revision: bytes.get_i64() })
    }
}

/// Handles a peer's request. `submit` sends a call to the local node and returns whether the node is running.
/// `report` describes this member in JSON.
pub(crate) fn handle_request(
    submit: impl FnOnce(Call) -> bool + Send + 'static,
    report: impl FnOnce() -> Value + Send + 'static,
    mut body: Bytes,
) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(async move {
        let kind = (body.remaining() >= 2 && body.get_u8() == FORMAT).then(|| body.get_u8());
        match (kind, body.remaining()) {
            (Some(PROBE), 0) => Ok(Bytes::new()),
            (Some(REPORT), 0) => Ok(report().to_string().into()),
            (Some(HASH), 8 | 9) => {
                let request = Request::HashKv { revision: body.get_i64() };
                let method = if body.has_remaining() { body.get_u8() } else { FIRST_METHOD };
                if method != HASH_METHOD {
                    return Err("this member uses a different hash method".to_owned());
                }
                let (reply, response) = oneshot::channel();
                let stopped = "this member is stopping";
                let (caller, reply) = (Caller::Internal, reply.into());
                let (timeout, in_frames, submitted_at, in_flight) =
                    (None, false, Instant::now(), InFlight::default());
                if !submit(Call::Request {
                    caller,
                    request,
                    timeout,
                    in_frames,
                    submitted_at,
                    in_flight,
                    reply,
                }) {
                    return Err(stopped.to_owned());
                }
                let reply = response.await.map_err(|_| stopped)?.result.map_err(|error| error.to_string())?;
                Hash::of(&reply).map(Hash::encode).ok_or_else(|| "no hash was computed".to_owned())
            }
            _ => Err(UNKNOWN_REQUEST.to_owned()),
        }
    })
}

/// Builds a request for the peer's [`TopHandler`].
pub(crate) fn top_request(argument: &[u8]) -> Bytes {
    [&[FORMAT, TOP], argument].concat().into()
}

/// Returns the argument of a [`top_request`], or `None` for any other request.
pub(super) fn top_argument(body: &Bytes) -> Option<Bytes> {
    body.strip_prefix(&[FORMAT, TOP]).map(|argument| body.slice_ref(argument))
}

/// Returns this member's hash up to `revision`, where 0 means the latest revision.
pub(crate) async fn own_hash(handle: &Handle, revision: i64) -> Result<Hash, String> {
    let reply =
        handle.request(Request::HashKv { revision }, None).await.map_err(|error| error.to_string())?;
    Hash::of(&reply).ok_or_else(|| "no hash was computed".to_owned())
}

fn hash_request(revision: i64, method: u8) -> Bytes {
    let mut body = BytesMut::from(&[FORMAT, HASH][..]);
    body.put_i64(revision);
    if method != FIRST_METHOD {
        body.put_u8(method);
    }
    body.freeze()
}

/// Fetches a peer's hash up to `revision`. Fails if the peer uses a different hash method.
pub(crate) async fn peer_hash(
    transport: &Transport,
    peer: MemberId,
    revision: i64,
    timeout: Duration,
) -> Result<Hash, String> {
    let response = transport.call(peer, hash_request(revision, HASH_METHOD), timeout).await;
    let response = response.map_err(|status| status.message().to_owned())?;
    Hash::decode(response).ok_or_else(|| "cannot decode the peer's response".to_owned())
}

/// The failure to fetch a peer's report.
#[derive(Debug)]
pub(crate) struct ReportError {
    /// Whether the peer responded. A member of etcd responds, but has no report.
    pub(crate) responded: bool,
    /// The error message.
    pub(crate) why: String,
}

/// Fetches a peer's status report.
pub(crate) async fn peer_report(
    transport: &Transport,
    peer: MemberId,
    timeout: Duration,
) -> Result<Value, ReportError> {
    let body = Bytes::from_static(&[FORMAT, REPORT]);
    let response = transport.call(peer, body, timeout).await.map_err(|status| ReportError {
        // A peer that declines a request responds with the code `Unknown`.
        responded: status.code() == tonic::Code::Unknown,
        why: status.message().to_owned(),
    })?;
    serde_json::from_slice(&response).map_err(|error| ReportError { responded: true, why: error.to_string() })
}

/// Measures the round-trip time to every peer periodically, until the future is dropped.
pub(crate) async fn probe(peers: Arc<Peers>, status: watch::Receiver<Status>, metrics: Arc<Metrics>) {
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    loop {
        ticks.tick().await;
        metrics.set_lenders(peers.transport().lenders());
        for id in other_members(&status.borrow()) {
            let (peers, metrics) = (peers.clone(), metrics.clone());
            tokio::spawn(async move {
                let started = Instant::now();
                let body = Bytes::from_static(&[FORMAT, PROBE]);
                // The transport reports unreachable peers.
                if peers.transport().call(id, body, PROBE_TIMEOUT).await.is_ok() {
                    metrics.peer(id).record_round_trip(started.elapsed());
                }
            });
        }
    }
}

/// Returns the IDs of all other members.
pub(crate) fn other_members(status: &Status) -> Vec<MemberId> {
    status.members.iter().map(|member| member.id).filter(|id| *id != status.member_id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_round_trips_and_malformed_input_is_rejected() {
        let hash = Hash { hash: 7, compact_revision: -1, hash_revision: 12, revision: 13 };
        assert_eq!(Hash::decode(hash.encode()), Some(hash));
        assert_eq!(Hash::decode(hash.encode().slice(1..)), None);
        assert_eq!(Hash::decode(Bytes::from_static(&[0; Hash::BYTES])), None);
    }

    #[tokio::test]
    async fn unknown_requests_are_rejected() {
        let handle = |submit: fn(Call) -> bool, body| handle_request(submit, || Value::from(5), body);
        assert_eq!(handle(|_| false, Bytes::from_static(&[1, 1])).await, Ok(Bytes::new()));
        assert_eq!(handle(|_| false, Bytes::from_static(&[1, 3])).await, Ok(Bytes::from_static(b"5")));
        for body in [&[][..], &[1], &[1, 1, 0], &[2, 1], &[1, 9], &[1, 2, 0]] {
            assert!(handle(|_| false, Bytes::copy_from_slice(body)).await.is_err(), "{body:?}");
        }
        let hash_by = |method| handle(|_| false, hash_request(7, method));
        assert_eq!(hash_by(HASH_METHOD).await.unwrap_err(), "this member is stopping");
        assert_eq!(hash_by(HASH_METHOD + 1).await.unwrap_err(), "this member uses a different hash method");
    }
}
