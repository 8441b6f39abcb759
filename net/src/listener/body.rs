//! The response body that is handed to the HTTP library.
//!
//! Invariant: while the library holds bytes of a large response, the budget counts them, and the
//! connection tracks when the client last read any of them ([`Source::stalled_for`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};

use super::slots::Busy;
use crate::budget::{Budget, Claim, Unread};
use crate::fair::{Source, Unsent};
use crate::services::ReplyBody;

pub(super) struct OutBody {
    content: Content,
    /// Counts large chunks without a claim. `None` for a response that is known to have no such chunk.
    budget: Option<Budget>,
    is_watch: bool,
    _busy: Option<Busy>,
}

pub(super) enum Content {
    Direct(ReplyBody),
    /// A body from the router, with the claim of a large response. The chunks share the claim, because they
    /// outlive the body.
    Routed(axum::body::Body, Option<Arc<Claim>>),
}

impl Content {
    pub(super) fn is_stream(&self) -> bool {
        matches!(self, Self::Routed(body, _) if body.size_hint().exact().is_none())
    }
}

impl OutBody {
    pub(super) fn new(content: Content, budget: &Budget, is_watch: bool, busy: Option<Busy>) -> Self {
        let is_counted = match &content {
            Content::Direct(body) => body.is_large() && !body.is_claimed(),
            Content::Routed(_, claim) => claim.is_none(),
        };
        Self { content, budget: is_counted.then(|| budget.clone()), is_watch, _busy: busy }
    }
}

impl Body for OutBody {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        let OutBody { content, budget, is_watch, .. } = self.get_mut();
        let (is_claimed, claim, frame) = match content {
            Content::Direct(body) => (body.is_claimed(), None, Pin::new(body).poll_frame(context)),
            Content::Routed(body, claim) => {
                (claim.is_some(), claim.clone(), Pin::new(body).poll_frame(context))
            }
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
            Content::Direct(body) => body.is_end_stream(),
            Content::Routed(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Direct(body) => body.size_hint(),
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
