//! The response body that is handed to the HTTP library.
//!
//! Invariant: while the library holds bytes of a large response, their memory stays claimed, and the
//! connection tracks when the client last read any of them ([`Source::stalled_for`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};

use crate::budget::Claim;
use crate::fair::{Source, Unsent};
use crate::services::ReplyBody;

pub(super) enum OutBody {
    Direct(ReplyBody),
    /// A body from the router, with the claim of a large response. The chunks share the claim, because they
    /// outlive the body.
    Routed(axum::body::Body, Option<Arc<Claim>>),
}

impl Body for OutBody {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        let (is_large, claim, frame) = match self.get_mut() {
            Self::Direct(body) => (body.is_large(), None, Pin::new(body).poll_frame(context)),
            Self::Routed(body, claim) => (claim.is_some(), claim.clone(), Pin::new(body).poll_frame(context)),
        };
        let chunk = |bytes| Chunk { bytes, unsent: is_large.then(Source::unsent).flatten(), _claim: claim };
        frame.map_ok(|frame| frame.map_data(chunk))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Direct(body) => body.is_end_stream(),
            Self::Routed(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Direct(body) => body.size_hint(),
            Self::Routed(body, _) => body.size_hint(),
        }
    }
}

/// Bytes that wait for the client's socket or flow-control window.
pub(super) struct Chunk {
    bytes: Bytes,
    unsent: Option<Unsent>,
    _claim: Option<Arc<Claim>>,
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
