//! The messages between a sick member and its serving peer.
//!
//! Each call has an exchange of its own. A question is one message, and an answer is a sequence of chunks that ends with a
//! short one. Both are encoded with bincode, so new variants go at the end. A peer declines a question that it cannot decode.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{AuthOp, AuthRequest, Request, Response, Secret, WatchBatch, WatchCreateRequest};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::MemberId;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{Dispatcher, Failure};
use crate::dispatch::handle::{Call, PeerView, Position, StreamId, Submission};
use crate::fair::Source;
use crate::respond::audit::Entry;
use crate::respond::meter::Attribution;

/// The size of all chunks but the last. The listener would count a larger chunk as a client's unread response.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;
/// A larger answer is decoded on a thread that may block.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// A message of the sick member. The first four open an exchange.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Asks whether the peer serves.
    View,
    /// Asks for the user of a token.
    Identify {
        token: Secret,
        is_current: bool,
    },
    Request(Option<Client>, Box<PassedRequest>),
    Watch(Option<Client>),
    /// Requests the response that [`Answer::Large`] has announced, or one [`Answer::Part`].
    Continue,
    Control(Control),
}

/// A message of the serving peer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The peer has not executed the call.
    Declined,
    View(PeerView),
    Caller(Caller),
    /// A response of this many bytes is ready.
    Large(usize),
    Response(Box<Response>),
    Failed(Error),
    /// The reason of [`Error::NotSupported`], whose wire form loses its code.
    NotSupported(String),
    Watched(WatchBatch),
    Position(Position),
    /// A list follows in parts, which hold the encoded fields of a `RangeResponse` after its header.
    Rows {
        response: Box<Response>,
        bytes: usize,
        rows: usize,
    },
    /// A snapshot follows in parts.
    Export {
        response: Box<Response>,
        bytes: u64,
    },
    Part(Bytes),
}

/// A request on a watch stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Control {
    Create(Caller, WatchCreateRequest),
    Refuse(Error),
    Cancel(i64),
    Progress,
    Credit(u32),
}

impl Control {
    /// Returns the call for the local node. Only a creation uses `audit`.
    pub(crate) fn into_call(self, stream: StreamId, audit: Option<Box<Entry>>) -> Call {
        match self {
            Self::Create(caller, request) => Call::WatchCreate { stream, caller, request, audit },
            Self::Refuse(error) => Call::WatchRefuse { stream, error },
            Self::Cancel(watch_id) => Call::WatchCancel { stream, watch_id },
            Self::Progress => Call::WatchProgress { stream },
            Self::Credit(responses) => Call::WatchCredit { stream, responses },
        }
    }
}

/// A client's connection to the sick member. It grants nothing.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) connection: u64,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) certificate: Option<String>,
}

impl From<&Source> for Client {
    fn from(source: &Source) -> Self {
        Self {
            connection: source.number(),
            address: source.address().map(|address| SocketAddr::new(address, source.port())),
            certificate: source.certificate_name().map(str::to_owned),
        }
    }
}

/// A request with its caller, and with the options of its [`Submission`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PassedRequest {
    pub(crate) caller: Caller,
    pub(crate) request: Request,
    pub(crate) attribution: Option<Attribution>,
    timeout: Option<Duration>,
    pub(super) client_timeout: Option<Duration>,
    in_frames: bool,
}

impl PassedRequest {
    pub(super) fn new(caller: Caller, request: Request, submission: &Submission) -> Self {
        let Submission { timeout, client_timeout, in_frames, .. } = *submission;
        Self {
            caller,
            request,
            attribution: submission.attribution.clone(),
            timeout,
            client_timeout,
            in_frames,
        }
    }

    pub(crate) fn submission(&self) -> Submission {
        let Self { timeout, client_timeout, in_frames, .. } = *self;
        Submission { timeout, client_timeout, in_frames, attribution: self.attribution.clone(), audit: None }
    }
}

/// Returns whether a request may run at several members. A repeated login only issues another token.
pub(crate) fn is_repeatable(request: &Request) -> bool {
    Need::of(request).is_some_and(Need::is_repeatable)
        || matches!(
            request,
            Request::Snapshot | Request::Auth(AuthRequest::Change(AuthOp::IssueToken { .. }))
        )
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(message, bincode::config::standard())
        .expect("a message encodes into memory")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    cairn_core::decode::from_slice(bytes).ok().map(|(message, _)| message)
}

/// The sending half of an exchange. Dropping it ends the call at the peer.
#[derive(Debug)]
pub(super) struct Questions(mpsc::UnboundedSender<Bytes>);

impl Questions {
    pub(super) fn send(&self, question: &Question) {
        // The receiving half reports a broken exchange.
        let _ = self.0.send(encode(question).into());
    }
}

/// The receiving half of an exchange.
pub(super) struct Answers(BoxStream<'static, Result<Bytes, Failure>>);

impl Answers {
    /// Waits for the next answer. This method is not cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Answer, Failure> {
        let mut bytes = Vec::new();
        loop {
            let chunk = self.0.next().await.ok_or(Failure::Lost)??;
            bytes.extend_from_slice(&chunk);
            if chunk.len() < CHUNK_BYTES {
                break;
            }
        }
        let answer = if bytes.len() <= INLINE_BYTES_MAX {
            decode(&bytes)
        } else {
            tokio::task::spawn_blocking(move || decode(&bytes)).await.ok().flatten()
        };
        match answer.ok_or(Failure::Lost)? {
            Answer::Declined => Err(Failure::Declined),
            answer => Ok(answer),
        }
    }
}

impl Dispatcher {
    /// Opens an exchange with its first question.
    pub(super) fn ask(&self, peer: MemberId, question: &Question) -> (Questions, Answers) {
        let (sender, messages) = mpsc::unbounded_channel();
        let questions = Questions(sender);
        questions.send(question);
        let chunks = match &self.0.peers {
            Some(peers) => peers.exchange(peer, UnboundedReceiverStream::new(messages).boxed()),
            None => stream::iter([Err(Failure::Declined)]).boxed(),
        };
        (questions, Answers(chunks))
    }
}
