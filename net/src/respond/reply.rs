//! The member's reply to a request, and the memory accounting of large replies.
//!
//! Invariant: nothing is read for a client while it waits for memory, or after it has disconnected.

use std::time::Duration;
use std::{fmt, io};

use bytes::{Buf, Bytes};
use cairn_core::api::Response;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use tokio::sync::{mpsc, oneshot};

use crate::respond::budget::{Budget, Claim};
use crate::respond::row_frames::{Part, RowFrames};

/// The member's reply to a request.
#[derive(Debug)]
pub struct Reply {
    /// Header and body.
    pub response: Response,
    /// The store view; present only for `Request::Snapshot`. The box keeps all other replies small.
    pub view: Option<Box<StoreView>>,
    /// Present only if the response is large.
    pub large: Option<LargeReply>,
}

impl Reply {
    /// Takes the memory claim of a large response.
    pub(crate) fn take_claim(&mut self) -> Option<Claim> {
        match self.large.take() {
            Some(LargeReply::Claimed(claim)) => Some(claim),
            _ => None,
        }
    }
}

/// Returns the error for a reply whose body does not match its request, which is a bug in the driver.
pub(crate) fn unexpected_reply() -> Error {
    Error::Other("cairn: unexpected reply".to_owned())
}

/// The additional part of a reply whose response is large.
#[derive(Debug)]
pub enum LargeReply {
    /// The whole response to a range or a read-only transaction as frames, instead of the body. Only for callers that accept frames.
    Frames(Box<RowFrames>),
    /// The snapshot of a serving peer, instead of a view. Only for callers that accept frames.
    Export(Box<PeerExport>),
    /// The memory claim for the body and its encoding.
    Claimed(Claim),
    /// No memory is available yet. [`crate::dispatch::handle::Handle`] waits for it.
    Deferred(DeferredReply),
}

/// A snapshot of the serving peer. Reading it blocks the thread.
#[derive(Debug)]
pub struct PeerExport {
    pub(crate) size: u64,
    parts: mpsc::UnboundedReceiver<Part>,
    unread: Bytes,
}

impl PeerExport {
    pub(crate) fn new(size: u64, parts: mpsc::UnboundedReceiver<Part>) -> Self {
        Self { size, parts, unread: Bytes::new() }
    }
}

impl io::Read for PeerExport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.unread = self.parts.blocking_recv().map(Part::take).unwrap_or_default();
        }
        let len = self.unread.len().min(buffer.len());
        self.unread.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

/// Receives the reply once it has been built.
pub type ReplySender = oneshot::Sender<Result<Reply, Error>>;

type Start = Box<dyn FnOnce(Claim, ReplySender) + Send>;
type Inspect = Box<dyn FnOnce(&Result<Reply, Error>) + Send>;

/// A reply that is built only after its memory has been claimed.
pub struct DeferredReply {
    budget: Budget,
    bytes: usize,
    start: Start,
    inspect: Option<Inspect>,
}

impl fmt::Debug for DeferredReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredReply").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl DeferredReply {
    /// Creates a deferred reply. `start` is called once `bytes` of the budget are claimed, and must not
    /// block.
    pub fn new(
        budget: Budget,
        bytes: usize,
        start: impl FnOnce(Claim, ReplySender) + Send + 'static,
    ) -> Self {
        Self { budget, bytes, start: Box::new(start), inspect: None }
    }

    /// Passes the built reply to `inspect`, which is dropped instead if the wait ends earlier.
    pub(crate) fn inspect(&mut self, inspect: impl FnOnce(&Result<Reply, Error>) + Send + 'static) {
        self.inspect = Some(Box::new(inspect));
    }

    /// Waits for the memory, within the client's timeout, and then for the reply.
    pub(crate) async fn wait(self, client_timeout: Option<Duration>) -> Result<Reply, Error> {
        let claim = self.budget.claim(self.bytes, client_timeout).await?;
        let (sender, reply) = oneshot::channel();
        (self.start)(claim, sender);
        let result = reply.await.unwrap_or(Err(Error::Stopped));
        if let Some(inspect) = self.inspect {
            inspect(&result);
        }
        result
    }
}
