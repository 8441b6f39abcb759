//! A lane: a queue of messages for a peer, which is bounded in count and bytes and never blocks the sender.
//! An empty lane accepts any message, because a message above the byte limit could otherwise never be sent.
//!
//! Invariant: messages are dequeued in order and without gaps, except for those that were rejected or
//! cleared.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::Notify;

/// The target size of a batch, which keeps one write small compared with the flow-control window.
const BATCH_BYTES: usize = 1 << 20;

/// The result of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushOutcome {
    /// The message was queued.
    Queued,
    /// The message was dropped, as the first since the lane last had room.
    Overflow,
    /// The message was dropped, and the overflow has already been reported.
    Dropped,
}

/// Sends the messages of a lane, given their total size. Returns false if its connection has been closed.
pub(super) type Consumer = Arc<dyn Fn(&Lane, usize) -> bool + Send + Sync>;

#[derive(Default)]
struct State {
    waiting: VecDeque<Bytes>,
    bytes: usize,
    overflowed: bool,
    consumer: Option<Consumer>,
}

/// A bounded message queue.
pub(super) struct Lane {
    state: Mutex<State>,
    filled: Notify,
    messages_max: usize,
    bytes_max: usize,
}

impl Lane {
    pub(super) fn new(messages_max: usize, bytes_max: usize) -> Self {
        Self { state: Mutex::default(), filled: Notify::new(), messages_max, bytes_max }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds the lane")
    }

    pub(super) fn push(&self, message: Bytes) -> PushOutcome {
        let mut state = self.lock();
        let too_large = !state.waiting.is_empty() && state.bytes + message.len() > self.bytes_max;
        if state.waiting.len() >= self.messages_max || too_large {
            let first = !std::mem::replace(&mut state.overflowed, true);
            return if first { PushOutcome::Overflow } else { PushOutcome::Dropped };
        }
        state.bytes += message.len();
        state.waiting.push_back(message);
        PushOutcome::Queued
    }

    /// Hands the queued messages to the consumer, or else to the task that waits in [`Lane::batch`].
    pub(super) fn flush(&self) {
        let state = self.lock();
        if !state.waiting.is_empty() {
            let (consumer, bytes) = (state.consumer.clone(), state.bytes);
            drop(state);
            if !consumer.is_some_and(|consumer| consumer(self, bytes)) {
                self.filled.notify_one();
            }
        }
    }

    pub(super) fn set_consumer(&self, consumer: Consumer) {
        self.lock().consumer = Some(consumer);
    }

    /// Discards all queued messages, and the consumer, which are stale after a broken connection.
    pub(super) fn clear(&self) {
        *self.lock() = State::default();
    }

    /// Waits for messages, and returns a batch of at least one.
    pub(super) async fn batch(&self) -> Vec<Bytes> {
        loop {
            if let Some(batch) = self.take() {
                return batch;
            }
            // `notify_one` stores a permit if no task is waiting, so a concurrent flush is not missed.
            self.filled.notified().await;
        }
    }

    /// Returns a batch of the queued messages without waiting.
    pub(super) fn take(&self) -> Option<Vec<Bytes>> {
        let mut state = self.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(message) = state.waiting.front() {
            if !batch.is_empty() && bytes + message.len() > BATCH_BYTES {
                break;
            }
            bytes += message.len();
            batch.extend(state.waiting.pop_front());
        }
        if batch.is_empty() {
            return None;
        }
        state.bytes -= bytes;
        state.overflowed = false;
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lane_rejects_beyond_its_bounds_and_keeps_order() {
        let lane = Lane::new(2, 100);
        assert_eq!(lane.push(Bytes::from_static(b"a")), PushOutcome::Queued);
        assert_eq!(lane.push(Bytes::from_static(b"b")), PushOutcome::Queued);
        assert_eq!(lane.push(Bytes::from_static(b"c")), PushOutcome::Overflow);
        assert_eq!(lane.push(Bytes::from_static(b"d")), PushOutcome::Dropped);
        assert_eq!(lane.batch().await, vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")]);
        assert_eq!(lane.push(Bytes::from(vec![0; 101])), PushOutcome::Queued);
        assert_eq!(lane.push(Bytes::from_static(b"e")), PushOutcome::Overflow);
        lane.clear();
        assert_eq!(lane.push(Bytes::from_static(b"f")), PushOutcome::Queued);
        assert_eq!(lane.push(Bytes::from(vec![0; 100])), PushOutcome::Overflow);
        lane.clear();
        assert_eq!(lane.push(Bytes::from(vec![1; 100])), PushOutcome::Queued);
        assert_eq!(lane.batch().await, vec![Bytes::from(vec![1; 100])]);
    }

    #[tokio::test]
    async fn a_batch_is_bounded_but_never_empty() {
        let lane = Lane::new(10, 10 * BATCH_BYTES);
        for size in [2 * BATCH_BYTES, 1, BATCH_BYTES - 1, 1] {
            lane.push(Bytes::from(vec![0; size]));
        }
        assert_eq!(lane.batch().await.len(), 1);
        assert_eq!(lane.batch().await.len(), 2);
        assert_eq!(lane.batch().await.len(), 1);
    }
}
