//! Serves a watch stream that a sick peer has passed on.
//!
//! The client's credit reaches the node, so the node's limits hold as for a local stream. Responses
//! beyond a small window wait at this member.

use std::collections::VecDeque;

use cairn_core::api::WatchBatch;
use cairn_core::types::MemberId;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{MissedTickBehavior, interval};

use super::{Exchange, PassedCalls};
use crate::dispatch::handle::{Call, Position, SharedPosition, StreamId};
use crate::dispatch::protocol::{self, Answer, Control, Question};
use crate::fair::Source;
use crate::panics;
use crate::respond::audit::Record;

/// The bytes of one stream that may wait at the peer. The last response may exceed this size.
const WINDOW_BYTES: usize = 256 << 10;

/// How many streams of one peer encode and send at a time. Each needs its own copy of the events.
const SENDERS_MAX: usize = 8;

/// The batches that the peer's client has not read.
#[derive(Default)]
struct Window {
    /// The number of responses and the size of each batch, oldest first.
    batches: VecDeque<(usize, usize)>,
    bytes: usize,
    /// The peer returns no credit for fragments until it has the whole response.
    is_fragmented: bool,
}

impl Window {
    fn has_room(&self) -> bool {
        self.bytes < WINDOW_BYTES || self.is_fragmented
    }

    /// Counts a batch, and returns its answer.
    fn encode(&mut self, batch: WatchBatch) -> Vec<u8> {
        let responses = batch.watch_ids.len();
        self.is_fragmented = batch.response.fragment;
        let encoded = protocol::encode(&Answer::Watched(batch));
        self.batches.push_back((responses, encoded.len()));
        self.bytes += encoded.len();
        encoded
    }

    fn credit(&mut self, mut credit: usize) {
        while let Some((responses, bytes)) = self.batches.pop_front() {
            if responses > credit {
                return self.batches.push_front((responses - credit, bytes));
            }
            credit -= responses;
            self.bytes -= bytes;
        }
    }
}

impl PassedCalls {
    pub(super) async fn serve_watch(&self, from: MemberId, exchange: Exchange) -> Option<()> {
        let senders = panics::lock(&self.senders)
            .entry(from)
            .or_insert_with(|| Semaphore::new(SENDERS_MAX).into())
            .clone();
        let local = self.local();
        // A new watcher must not start before a revision that its client has seen at another member.
        local.barrier(Some(self.election_timeout)).await.ok()?;
        let (out, batches) = mpsc::unbounded_channel();
        let (stream, position) = (local.next_stream(), SharedPosition::default());
        local
            .submit(Call::WatchOpen { stream, out, position: position.clone(), source: Source::current() })
            .ok()?;
        self.relay(exchange, stream, batches, &position, &senders).await;
        local.submit(Call::WatchClose { stream }).ok()
    }

    /// Carries requests, responses and positions until either side ends the stream.
    async fn relay(
        &self,
        mut exchange: Exchange,
        stream: StreamId,
        mut batches: mpsc::UnboundedReceiver<WatchBatch>,
        position: &SharedPosition,
        senders: &Semaphore,
    ) -> Option<()> {
        let mut window = Window::default();
        let mut status = self.local().status();
        let mut ticks = interval(self.election_timeout);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reported = Position::default();
        // A position to report, and the number of batches that must precede it.
        let mut due: Option<(Position, usize)> = None;
        // The position is read first, so that the channel has every response before it.
        let measure = |batches: &mpsc::UnboundedReceiver<WatchBatch>| (position.get(), batches.len());
        loop {
            tokio::select! {
                question = exchange.next() => {
                    let Question::Control(control) = question? else { return None };
                    self.submit(stream, control, &mut window)?;
                }
                batch = batches.recv(), if window.has_room() => {
                    let _permit = senders.acquire().await.ok()?;
                    exchange.send(window.encode(batch?).into()).await?;
                    due = due.map(|(position, left)| (position, left - 1));
                }
                _ = ticks.tick(), if due.is_none() => due = Some(measure(&batches)),
                // A compaction changes the status, and makes the last position useless.
                Ok(()) = status.changed(), if due.is_none() => due = Some(measure(&batches)),
            }
            if let Some((position, _)) = due.take_if(|(_, left)| *left == 0)
                && position != reported
            {
                exchange.answer(&Answer::Position(position)).await?;
                reported = position;
            }
        }
    }

    fn submit(&self, stream: StreamId, control: Control, window: &mut Window) -> Option<()> {
        let mut audit = None;
        match &control {
            Control::Create(caller, _) if let Err(error) = self.admission.0.auth.check_passed(caller) => {
                return self.local().submit(Call::WatchRefuse { stream, error }).ok();
            }
            Control::Create(caller, request) => {
                audit = self.client().audit(Some(caller), || (Record::of_watcher(request), false))
            }
            Control::Credit(responses) => window.credit(*responses as usize),
            Control::Refuse(_) | Control::Cancel(_) | Control::Progress => {}
        }
        self.local().submit(control.into_call(stream, audit)).ok()
    }
}
