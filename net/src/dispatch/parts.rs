//! Receives a list or a snapshot from the serving peer, as fast as the client reads it.
//!
//! The peer sends one part for each [`Question::Continue`]. HTTP/2's flow control cannot do that job, because a stalled
//! client would fill the window of a connection that also carries Raft's messages.
//!
//! Invariant: at most [`AHEAD_MAX`] parts of a response wait at this member.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::protocol::{Answer, Answers, Question, Questions};
use crate::respond::row_frames::{FRAME_BYTES, Part};

/// The number of parts that are requested before the client has read them.
pub(super) const AHEAD_MAX: usize = 8;
/// The memory of those parts.
pub(super) const MEMORY_BYTES: usize = AHEAD_MAX * FRAME_BYTES;

/// Starts the transfer. The channel closes early if the peer fails.
pub(super) fn receive(questions: Questions, mut answers: Answers) -> mpsc::UnboundedReceiver<Part> {
    let (parts, received) = mpsc::unbounded_channel();
    let questions = Arc::new(questions);
    for _ in 0..AHEAD_MAX {
        questions.send(&Question::Continue);
    }
    tokio::spawn(async move {
        loop {
            let answer = tokio::select! {
                answer = answers.next() => answer,
                () = parts.closed() => return,
            };
            let Ok(Answer::Part(bytes)) = answer else { return };
            let questions = questions.clone();
            let next = Box::new(move || questions.send(&Question::Continue));
            // The next turn notices a client that has left.
            let _ = parts.send(Part { bytes, next: Some(next) });
        }
    });
    received
}
