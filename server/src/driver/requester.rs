//! Sends the result of a read from its thread to its client, without the event loop.
//!
//! Many such threads wake up together and compete for the cores. If one of them owned the event loop while it was
//! preempted, all other clients would wait behind them.
//!
//! Invariant: the event loop learns once of the end of each read that it has started, unless the member stops.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use cairn_core::error::Error;
use cairn_net::dispatch::handle::Outcome;
use cairn_net::respond::meter::Meter;
use cairn_net::respond::reply::{LargeReply, Reply, ReplySender};
use cairn_net::respond::stages::Stages;
use cairn_usage::Ticket;

use super::read_threads::Awaited;
use super::timeline::{BatchTimes, RequestTimes};
use super::{Event, Inbox, Waiter};

/// The client of a read. It receives at most one result.
pub(crate) struct Requester(Mutex<Option<Recipient>>);

pub(super) enum Recipient {
    /// A request of a driver that has run since `started`.
    Request { id: u64, waiter: Box<Waiter>, started: Instant, meter: Arc<Meter>, events: Inbox },
    /// A client that has waited for memory. Its request has ended with a deferred reply.
    Deferred(ReplySender),
}

/// The statistics of a read whose client has its reply.
#[derive(Debug)]
pub(crate) struct EndedRead {
    pub(super) id: u64,
    pub(super) ticket: Option<Ticket>,
    pub(super) times: RequestTimes,
    pub(super) stages: Stages,
    pub(super) is_awaited: bool,
}

impl std::fmt::Debug for Requester {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Requester")
    }
}

impl Requester {
    pub(super) fn new(recipient: Recipient) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(recipient))))
    }

    /// Sends a result, unless one was sent before.
    pub(super) fn respond(&self, mut result: Result<Reply, Error>) {
        let recipient = self.lock().take();
        match recipient {
            Some(Recipient::Request { id, waiter, started, meter, events }) => {
                let Waiter { reply, times, ticket, .. } = *waiter;
                let stages = times.read_stages(BatchTimes::now(started));
                match (&ticket, &mut result) {
                    (Some(ticket), Ok(Reply { large: Some(LargeReply::Deferred(deferred)), .. })) => {
                        meter.count_later(ticket.clone(), deferred, stages.total());
                    }
                    (Some(ticket), result) => meter.count(ticket, result, stages.total()),
                    (None, _) => {}
                }
                let is_awaited = reply.send(Outcome { result, stages });
                let ended = Event::ReadEnded(Box::new(EndedRead { id, ticket, times, stages, is_awaited }));
                // A send error means that the node has stopped.
                let _ = events.defer(ended).map(|ended| events.send_without_running(ended));
            }
            // A send error means that the client has gone away.
            Some(Recipient::Deferred(sender)) => drop(sender.send(result)),
            None => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Recipient>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Awaited for Requester {
    fn is_gone(&self) -> bool {
        match &*self.lock() {
            Some(Recipient::Request { waiter, .. }) => waiter.reply.is_closed(),
            Some(Recipient::Deferred(sender)) => sender.is_closed(),
            // The response has begun, and its frames have a channel of their own.
            None => false,
        }
    }

    fn give_up(&self) {
        self.respond(Err(Error::Timeout));
    }
}
