//! gRPC framing and nesting: requests through the listener and the services, and the nesting check alone.
//!
//! The member behind the services refuses every request, so no input depends on an earlier one.

use std::cell::Cell;
use std::io::Write as _;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use cairn_client::nesting::{self, TXN_DEPTH_MAX};
use cairn_client::proto::etcdserverpb::{InternalRaftRequest, TxnRequest, TxnResponse, WatchRequest};
use cairn_core::bolt::message::put_varint;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_net::admit::Admission;
use cairn_net::admit::auth::{AuthOptions, Authenticator};
use cairn_net::api::Api;
use cairn_net::dispatch::handle::{Call, Handle, MemberStatus};
use cairn_net::routes::{Grpc, HttpRouter};
use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::sync::watch;

use super::Format;
use super::connection::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, Server, frame, frames, post, with_length,
};
use super::input::{damage, integer, join, message, split};
use crate::event_loop::server_info;

/// Method, number of DATA frames, compression flag and edits for [`damage`]; a timeout; then inputs of [`nested`].
pub(super) const REQUEST: Format = Format { seeds: request_seeds, run: request };
/// One input of [`nested`].
pub(super) const MESSAGE: Format = Format { seeds: message_seeds, run: decode };

const METHODS: [&str; 8] = [
    "KV/Txn",
    "KV/Put",
    "KV/Range",
    "KV/DeleteRange",
    "KV/Compact",
    "Watch/Watch",
    "Lease/LeaseKeepAlive",
    "Auth/RoleGrantPermission",
];
/// The tags of `TxnRequest.success` and `RequestOp.request_txn`.
const TXN_TAGS: [u8; 2] = [0x12, 0x22];
const GROUP_TAGS: [u8; 2] = [0x7b; 2];

thread_local! {
    static REACHED_MEMBER: Cell<bool> = const { Cell::new(false) };
}

static SERVER: LazyLock<Server> = LazyLock::new(|| {
    Server::start(|listener, options| {
        let status = watch::Sender::new(MemberStatus {
            member_id: MemberId(1),
            leader: MemberId(1),
            ..MemberStatus::default()
        });
        let submit = |call| {
            REACHED_MEMBER.set(true);
            let Call::WatchOpen { out, .. } = call else { return Err(Error::Stopped) };
            // The stream stays open while its requests are decoded.
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                drop(out);
            });
            Ok(())
        };
        let auth = Arc::new(Authenticator::new(AuthOptions::default()));
        let admission =
            Admission::new(Handle::new(Arc::new(submit), status.subscribe()), auth.clone(), None, None);
        // A closed channel would mean that the member has stopped.
        std::mem::forget(status);
        listener
            .serve(HttpRouter::default(), Grpc::Api(Api::new(admission, server_info(auth))), options)
            .unwrap()
    })
});

/// Expands a 16-bit depth, two tags and a message. Each level wraps the message in both fields, with correct lengths.
fn nested(input: &[u8]) -> Vec<u8> {
    let [_, _, outer, inner, message @ ..] = input else { return input.to_vec() };
    let (mut reversed, mut ends, mut field) = (Vec::new(), Vec::new(), Vec::new());
    // Most values give few levels, because deep messages are slow. 16,000 levels overflow any thread's stack.
    let depth = match integer(input, 0, 2) {
        0xffff => 16_000,
        depth @ ..512 => depth,
        depth => depth % 8,
    };
    for tag in [*inner, *outer].repeat(depth) {
        field.push(tag);
        match tag & 7 {
            3 => ends.push(tag + 1),
            _ => put_varint(&mut field, (reversed.len() + message.len() + ends.len()) as u64),
        }
        reversed.extend(field.drain(..).rev());
    }
    reversed.reverse();
    [&reversed, message, &ends].concat()
}

fn seed(depth: u8, tags: [u8; 2], message: &[u8]) -> Vec<u8> {
    [&[depth, 0], &tags, message].concat()
}

fn message_seeds() -> Vec<Vec<u8>> {
    let key = message(&[], &[(1, b"a")]);
    let operation = |field| message(&[], &[(field, &key)]);
    let compare = message(&[(2, 1), (5, 1)], &[(3, b"a")]);
    let txn = message(&[], &[(1, &compare), (2, &operation(1)), (2, &operation(2)), (3, &operation(3))]);
    vec![seed(0, TXN_TAGS, &txn), seed(126, TXN_TAGS, &txn), seed(2, GROUP_TAGS, &txn)]
}

/// A message that is too short to exceed the nesting limit must pass the check if prost accepts it. No
/// message may overflow the stack.
fn decode(input: &[u8]) -> bool {
    fn decode_as<M: prost::Name + Default>(message: &Bytes) -> bool {
        let accepted = nesting::decode::<M>(message.clone()).is_ok();
        assert!(nesting::check::<M>(message).is_ok() || !accepted);
        if message.len() < 4 * TXN_DEPTH_MAX - 8 && !accepted {
            assert!(M::decode(message.clone()).is_err());
        }
        accepted
    }
    let message = nested(input).into();
    decode_as::<TxnResponse>(&message);
    decode_as::<WatchRequest>(&message);
    decode_as::<InternalRaftRequest>(&message);
    decode_as::<TxnRequest>(&message)
}

fn request_seeds() -> Vec<Vec<u8>> {
    let (range, number) = (message(&[], &[(1, b"a"), (2, b"b")]), message(&[(1, 7)], &[]));
    let watch = message(&[], &[(1, &range)]);
    let grant = message(&[], &[(1, b"role"), (2, &message(&[], &[(2, b"a")]))]);
    let others =
        [&range, &range, &range, &number, &watch, &number, &grant].map(|body| seed(0, GROUP_TAGS, body));
    let mut seeds = Vec::new();
    for (method, body) in message_seeds().into_iter().map(|txn| (0, txn)).chain((1..).zip(others)) {
        for (frames, gzip) in [(0, 0), (2, 0), (0, 1)] {
            seeds.push(join(&[vec![method, frames, gzip, 0, 0, 0, 0], b"100S".to_vec(), body.clone()]));
        }
    }
    seeds
}

/// The server must end every request. Returns whether the request reached the member.
fn request(input: &[u8]) -> bool {
    let [[method, pieces, compressed, edits @ ..], timeout, messages @ ..] = &split(input)[..] else {
        return false;
    };
    let mut body = Vec::new();
    for mut message in messages.iter().take(4).map(|part| nested(part)) {
        if *compressed == 1 {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&message).unwrap();
            message = encoder.finish().unwrap();
        }
        body.append(&mut [&[*compressed][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    }
    damage(std::slice::from_mut(&mut body), edits);
    let path = format!("/etcdserverpb.{}", METHODS[usize::from(*method) % METHODS.len()]);
    let mut fields =
        vec![(":path", path.as_bytes()), (":authority", b"host"), ("content-type", b"application/grpc")];
    fields.extend((!timeout.is_empty()).then_some(("grpc-timeout", *timeout)));
    fields.extend((*compressed == 1).then_some(("grpc-encoding", &b"gzip"[..])));
    // Acknowledging the server's settings makes its frame size and its windows apply.
    let mut sent = vec![frame(4, 1, 0, &[]), frame(HEADERS, END_HEADERS, 1, &post(&fields))];
    let piece = (1 + body.len() / usize::from(1 + pieces % 16)).min(64 << 10);
    sent.extend(body.chunks(piece).map(|data| frame(DATA, 0, 1, data)));
    sent.push(frame(DATA, END_STREAM, 1, &[]));
    let mut bytes = PREFACE.to_vec();
    sent.iter().for_each(|frame| bytes.append(&mut with_length(frame)));
    REACHED_MEMBER.set(false);
    SERVER.exchange(&bytes, bytes.len(), |response| {
        let (reset, goaway) = (3, 7);
        frames(response).any(|(kind, flags)| {
            kind == reset || kind == goaway || kind <= HEADERS && flags & END_STREAM != 0
        })
    });
    REACHED_MEMBER.get()
}
