//! What a reply has besides its response when it is long: its memory, or how it goes on when there is some.
//!
//! Invariant: while a client waits for memory nothing was read for it, and nothing is when it has gone.

use std::fmt;
use std::time::Duration;

use cairn_core::error::Error;
use tokio::sync::oneshot;

use crate::budget::{Budget, Claim};
use crate::handle::Reply;
use crate::row_frames::RowFrames;

/// See the module.
#[derive(Debug)]
pub enum LargeReply {
    /// A range's whole answer, instead of the body, for callers that take it so.
    Frames(Box<RowFrames>),
    /// What the body takes, and its encoding.
    Claimed(Claim),
    /// There is no memory for the answer yet; [`crate::handle::Handle`] waits for it.
    Deferred(DeferredReply),
}

/// Where the answer goes when there is one.
pub type ReplySender = oneshot::Sender<Result<Reply, Error>>;

type Begin = Box<dyn FnOnce(Claim, ReplySender) + Send>;

/// An answer that needs memory first.
pub struct DeferredReply {
    budget: Budget,
    bytes: usize,
    begin: Begin,
}

impl fmt::Debug for DeferredReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Later").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl DeferredReply {
    /// `begin` is called when `bytes` of the budget are claimed, and must not wait.
    pub fn new(
        budget: Budget,
        bytes: usize,
        begin: impl FnOnce(Claim, ReplySender) + Send + 'static,
    ) -> Self {
        Self { budget, bytes, begin: Box::new(begin) }
    }

    /// The answer, for a client that waits for `limit`.
    pub(crate) async fn answer(self, limit: Option<Duration>) -> Result<Reply, Error> {
        let claim = self.budget.claim(self.bytes, limit).await?;
        let (answered, answer) = oneshot::channel();
        (self.begin)(claim, answered);
        answer.await.unwrap_or(Err(Error::Stopped))
    }
}
