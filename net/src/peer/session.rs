//! The outgoing connections to one peer: a gRPC channel for calls, and a message stream for each lane.
//!
//! A stream uses the [framed protocol](super::wire) if the peer accepts it. Otherwise it is a gRPC stream on the
//! channel, which every release serves and which also reports why a peer rejects this member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, Stream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use super::connect::{client, dial};
use super::proto::{MessageBatch, MessagesAck};
use super::queue::Lane;
use super::{PeerConfig, wire};

/// How long the peer may take to accept a stream on an open connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The connections that a peer has accepted. Dropping the session closes them.
pub(super) struct Session {
    pub(super) channel: Channel,
    /// The metadata with which the peer accepted the streams.
    pub(super) response: MetadataMap,
    urgent: LaneStream,
    bulk: LaneStream,
}

enum LaneStream {
    Framed(wire::Sender),
    Grpc {
        responses: Box<Streaming<MessagesAck>>,
        /// Dropping this sender ends the request body, which keeps the connection open.
        _open: watch::Sender<()>,
    },
}

impl Session {
    /// Dials and opens both lanes. On success, the peer has accepted `route`.
    pub(super) async fn open(
        config: &PeerConfig,
        url: &str,
        route: MetadataMap,
        [urgent, bulk]: [&Arc<Lane>; 2],
    ) -> Result<Self, Status> {
        let channel = dial(config, url).await?;
        let open =
            async |lane: &Arc<Lane>| LaneStream::open(config, url, &channel, &route, lane.clone()).await;
        let ((urgent, response), (bulk, _)) = tokio::try_join!(open(urgent), open(bulk))?;
        Ok(Self { channel, response, urgent, bulk })
    }

    /// Sends messages until a stream breaks, and returns the reason.
    pub(super) async fn run(&mut self, config: &PeerConfig) -> Status {
        tokio::select! {
            status = self.urgent.run(config) => status,
            status = self.bulk.run(config) => status,
        }
    }

    /// Sends the queued messages on a best-effort basis, so that a removed member can learn of its removal.
    pub(super) async fn close(self, config: &PeerConfig) {
        let closed = async { tokio::join!(self.urgent.close(), self.bulk.close()) };
        let _ = timeout(config.keepalive_timeout, closed).await;
    }
}

impl LaneStream {
    async fn open(
        config: &PeerConfig,
        url: &str,
        channel: &Channel,
        route: &MetadataMap,
        lane: Arc<Lane>,
    ) -> Result<(Self, MetadataMap), Status> {
        let upgrade = async || {
            let headers = route.clone().into_headers();
            let upgrade =
                cairn_client::http1::upgrade(&config.dialer, url, wire::PATH, wire::PROTOCOL, headers);
            let (response, stream) = config.dialer.timeout(url, 2 * config.dial_timeout, upgrade).await??;
            let sender = wire::Sender::new(stream, lane.clone());
            io::Result::Ok((Self::Framed(sender), MetadataMap::from_headers(response)))
        };
        let error = match upgrade().await {
            Ok(framed) => return Ok(framed),
            Err(error) => error,
        };
        let grpc = Self::open_grpc(channel, route, lane.clone()).await?;
        // A peer that was starting or paused has only just begun to respond.
        if error.kind() == io::ErrorKind::TimedOut
            && let Ok(framed) = upgrade().await
        {
            return Ok(framed);
        }
        tracing::debug!(url, %error, "sending peer messages over gRPC");
        Ok(grpc)
    }

    async fn open_grpc(
        channel: &Channel,
        route: &MetadataMap,
        lane: Arc<Lane>,
    ) -> Result<(Self, MetadataMap), Status> {
        let (open, is_open) = watch::channel(());
        let mut request = Request::new(batches(lane, is_open));
        *request.metadata_mut() = route.clone();
        let accepted = timeout(ACCEPT_TIMEOUT, client(channel.clone()).messages(request)).await;
        let accepted =
            accepted.map_err(|_| Status::deadline_exceeded("the peer did not accept the stream"))??;
        let (response, responses, _) = accepted.into_parts();
        Ok((Self::Grpc { responses: Box::new(responses), _open: open }, response))
    }

    async fn run(&mut self, config: &PeerConfig) -> Status {
        match self {
            Self::Framed(sender) => Status::unavailable(sender.run(config).await.to_string()),
            Self::Grpc { responses, .. } => {
                let ended = responses.message().await;
                ended.err().unwrap_or_else(|| Status::unavailable("the peer closed the stream"))
            }
        }
    }

    async fn close(self) {
        if let Self::Framed(sender) = self {
            let _ = sender.close().await;
        }
    }
}

/// Turns a lane into a request body. The body is polled only when the connection has room, which provides
/// backpressure. One last batch is sent after the session ends, so that a removed member can learn of its
/// removal.
fn batches(lane: Arc<Lane>, open: watch::Receiver<()>) -> impl Stream<Item = MessageBatch> + Send + 'static {
    stream::unfold(Some((lane, open)), async |state| {
        let (lane, mut open) = state?;
        tokio::select! {
            messages = lane.batch() => Some((MessageBatch { messages }, Some((lane, open)))),
            // No value is ever sent, so this completes only when the session is dropped.
            _ = open.changed() => lane.take().map(|messages| (MessageBatch { messages }, None)),
        }
    })
}
