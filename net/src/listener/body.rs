//! The response body that is handed to the HTTP library.
//!
//! Invariant: while the library holds bytes of a large response, the budget counts them, and the
//! connection tracks when the client last read any of them ([`Source::stalled_for`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Sleep, sleep_until};

use super::slots::Busy;
use crate::fair::{Source, Unsent};
use crate::respond::budget::{Budget, Claim, Unread};
use crate::wire::grpc::ReplyBody;

pub(super) struct OutBody {
    content: Content,
    /// Counts large chunks without a claim. `None` for a response that has no such chunk.
    budget: Option<Budget>,
    /// The end of the timeout of a gRPC stream, at which the stream is reset.
    expiry: Option<Pin<Box<Sleep>>>,
    is_watch: bool,
    _busy: Option<Busy>,
}

pub(super) enum Content {
    Api(ReplyBody),
    /// A body from the router, with the claim of a large response. The chunks share the claim, because they
    /// outlive the body.
    Routed(axum::body::Body, Option<Arc<Claim>>),
}

impl Content {
    pub(super) fn is_stream(&self) -> bool {
        match self {
            Self::Api(body) => body.is_stream,
            Self::Routed(body, _) => body.size_hint().exact().is_none(),
        }
    }

    fn is_claimed(&self) -> bool {
        match self {
            Self::Api(body) => body.is_claimed(),
            Self::Routed(_, claim) => claim.is_some(),
        }
    }
}

impl OutBody {
    pub(super) fn new(
        content: Content,
        budget: &Budget,
        is_watch: bool,
        deadline: Option<Instant>,
        busy: Option<Busy>,
    ) -> Self {
        let is_small = matches!(&content, Content::Api(body) if body.is_small());
        let budget = (!is_small && !content.is_claimed()).then(|| budget.clone());
        let expiry = deadline.filter(|_| content.is_stream()).map(|at| Box::pin(sleep_until(at.into())));
        Self { content, budget, expiry, is_watch, _busy: busy }
    }
}

impl Body for OutBody {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        let OutBody { content, budget, expiry, is_watch, .. } = self.get_mut();
        if expiry.as_mut().is_some_and(|expiry| expiry.as_mut().poll(context).is_ready()) {
            return Poll::Ready(Some(Err(axum::Error::new(h2::Error::from(h2::Reason::CANCEL)))));
        }
        let is_claimed = content.is_claimed();
        let (claim, frame) = match content {
            Content::Api(body) => (body.claim.clone(), Pin::new(body).poll_frame(context)),
            Content::Routed(body, claim) => (claim.clone(), Pin::new(body).poll_frame(context)),
        };
        let chunk = |bytes: Bytes| {
            let unread =
                budget.as_ref().and_then(|budget| budget.unread_if_large(content, &bytes, *is_watch));
            let unsent = (is_claimed || unread.is_some()).then(Source::unsent).flatten();
            Chunk { bytes, unsent, _claim: claim, _unread: unread.map(Box::new) }
        };
        frame.map_ok(|frame| frame.map_data(chunk))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Api(body) => body.is_end_stream(),
            Content::Routed(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Api(body) => body.size_hint(),
            Content::Routed(body, _) => body.size_hint(),
        }
    }
}

/// Bytes that wait for the client's socket or flow-control window.
pub(super) struct Chunk {
    bytes: Bytes,
    unsent: Option<Unsent>,
    _claim: Option<Arc<Claim>>,
    _unread: Option<Box<Unread>>,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some(unsent) = self.unsent.as_ref().filter(|_| count > 0) {
            unsent.note_progress();
        }
    }
}
