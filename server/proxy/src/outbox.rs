//! The queue of a client's watch responses, which is bounded in number and in bytes.
//!
//! The places travel apart from the responses. A withdrawn response thus keeps its places until the client reads again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use cairn_client::proto::etcdserverpb::WatchResponse;
use cairn_net::fair::Source;
use cairn_net::panics::lock;
use cairn_net::respond::budget::{Budget, Held, Unread};
use futures::{Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

/// A response takes one place in the queue for each of these units, and at most the whole queue.
const PLACE_BYTES: usize = 16 << 10;
/// The budget counts a larger response while it is queued.
const UNCOUNTED_BYTES_MAX: usize = 1 << 10;

#[derive(Debug, Default)]
struct Contents {
    responses: VecDeque<(WatchResponse, Option<Unread>)>,
    /// Whether the first response was already waiting at the last call of [`Outbox::check_paused`].
    is_waiting: bool,
}

impl Contents {
    fn take(&mut self) -> Option<WatchResponse> {
        self.is_waiting = false;
        self.responses.pop_front().map(|(response, _)| response)
    }
}

/// The sending side of the queue.
#[derive(Clone, Debug)]
pub(crate) struct Outbox {
    queue: mpsc::UnboundedSender<Result<OwnedSemaphorePermit, Status>>,
    contents: Arc<Mutex<Contents>>,
    places: Arc<Semaphore>,
    capacity: usize,
    budget: Budget,
    source: Option<Source>,
}

impl Outbox {
    /// Creates a queue with `capacity` places for the current connection.
    pub(crate) fn new(
        capacity: usize,
        budget: Budget,
    ) -> (Self, impl Stream<Item = Result<WatchResponse, Status>>) {
        let (queue, queued) = mpsc::unbounded_channel();
        let outbox = Self {
            queue,
            contents: Arc::default(),
            places: Arc::new(Semaphore::new(capacity)),
            capacity,
            budget,
            source: Source::current(),
        };
        let contents = outbox.contents.clone();
        let responses = UnboundedReceiverStream::new(queued).filter_map(move |places| {
            let response = places.map(|_places| lock(&contents).take());
            std::future::ready(response.transpose())
        });
        (outbox, responses)
    }

    fn places_of(&self, bytes: usize) -> u32 {
        bytes.div_ceil(PLACE_BYTES).clamp(1, self.capacity) as u32
    }

    /// Queues a response, or returns it if the queue has no room for it.
    pub(crate) fn offer(&self, response: WatchResponse) -> Option<WatchResponse> {
        let bytes = response.encoded_len();
        let Ok(places) = self.places.clone().try_acquire_many_owned(self.places_of(bytes)) else {
            return Some(response);
        };
        // The watchers of a feed share the keys and values of its events.
        let first = response
            .events
            .first()
            .and_then(|event| event.kv.as_ref())
            .filter(|_| bytes > UNCOUNTED_BYTES_MAX);
        let unread = self.source.as_ref().zip(first).map(|(source, first)| {
            let (holder, buffer) = (Arc::as_ptr(&self.places).addr(), first.key.as_ptr().addr());
            self.budget.unread(source, Held { holder, buffer, bytes, is_watch: true })
        });
        lock(&self.contents).responses.push_back((response, unread));
        // A disconnected client is removed by its own task.
        let _ = self.queue.send(Ok(places));
        None
    }

    /// Returns whether the client has taken none of the responses that were queued at the previous call.
    pub(crate) fn check_paused(&self) -> bool {
        let mut contents = lock(&self.contents);
        let is_waiting = !contents.responses.is_empty();
        std::mem::replace(&mut contents.is_waiting, is_waiting) && is_waiting
    }

    /// Returns whether the memory that all queues share is short.
    pub(crate) fn is_memory_short(&self) -> bool {
        self.budget.is_short()
    }

    /// Removes responses from the end of the queue, for as long as `withdraws` returns true.
    pub(crate) fn withdraw(&self, mut withdraws: impl FnMut(&WatchResponse) -> bool) {
        let responses = &mut lock(&self.contents).responses;
        while responses.back().is_some_and(|(response, _)| withdraws(response)) {
            responses.pop_back();
        }
    }

    /// Ends the stream with an error, after the queued responses.
    pub(crate) fn fail(&self, status: Status) {
        let _ = self.queue.send(Err(status));
    }

    /// Completes when a response of this size fits. A disconnected client's queue is empty.
    pub(crate) async fn room_for(&self, bytes: usize) {
        drop(self.places.acquire_many(self.places_of(bytes)).await);
    }

    /// Completes when the client has gone.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }
}
