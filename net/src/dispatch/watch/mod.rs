//! A watch stream that follows the serving member, without its client noticing.
//!
//! Invariant: one member serves the stream at a time, and that member closes the stream when its owner drops it.

mod ledger;
mod recent;

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use cairn_core::api::WatchBatch;
use cairn_core::error::Error;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::mpsc;

use self::ledger::Ledger;
pub(super) use self::recent::RecentEvents;
use super::protocol::{Answer, Answers, Client, Control, Question, Questions};
use super::{Dispatcher, PAUSES_MAX, Place};
use crate::dispatch::handle::{Call, SharedPosition, StreamId};
use crate::fair::Source;
use crate::panics;
use crate::respond::audit::Entry;
use crate::wake_flag::WakeFlag;

/// The receiving half of a stream.
pub(crate) struct MovableStream {
    requests: Requests,
    source: Option<Source>,
    /// `None` while no member serves the stream.
    inlet: Option<Inlet>,
    /// The responses that the ledger has recorded.
    ready: VecDeque<WatchBatch>,
    /// Completes when the stream may have to move, with whether a quorum has just confirmed the local state.
    review: BoxFuture<'static, bool>,
    may_review: WakeFlag,
    /// How often a compaction has postponed the next move.
    pauses: u32,
}

/// The responses of the serving member.
struct Inlet {
    place: Place,
    batches: mpsc::UnboundedReceiver<WatchBatch>,
    position: SharedPosition,
}

/// The sending half of a stream. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Requests(Arc<Mutex<Sending>>);

#[derive(Debug)]
struct Sending {
    dispatcher: Dispatcher,
    ledger: Ledger,
    outlet: Option<Outlet>,
}

#[derive(Debug)]
enum Outlet {
    Here(StreamId),
    Peer(Questions),
}

impl Requests {
    /// Submits a request. The local node ends `audit`; a serving peer has an audit log of its own.
    ///
    /// # Errors
    /// The member has stopped.
    pub(crate) fn submit(&self, control: Control, audit: Option<Box<Entry>>) -> Result<(), Error> {
        let mut sending = panics::lock(&self.0);
        if matches!(control, Control::Credit(_)) {
            return sending.send(control, None);
        }
        sending.ledger.push(control);
        sending.flush(audit)
    }
}

impl Sending {
    fn send(&self, control: Control, audit: Option<Box<Entry>>) -> Result<(), Error> {
        match &self.outlet {
            Some(Outlet::Here(stream)) => {
                return self.dispatcher.local().submit(control.into_call(*stream, audit));
            }
            Some(Outlet::Peer(questions)) => questions.send(&Question::Control(control)),
            None => {}
        }
        Ok(())
    }

    fn flush(&mut self, mut audit: Option<Box<Entry>>) -> Result<(), Error> {
        while self.outlet.is_some()
            && let Some(control) = self.ledger.next_request()
        {
            self.send(control, audit.take())?;
        }
        Ok(())
    }

    fn receive(&mut self, batch: WatchBatch, ready: &mut VecDeque<WatchBatch>) -> Result<(), Error> {
        if let dropped @ 1.. = self.ledger.receive(batch, ready) {
            self.send(Control::Credit(dropped), None)?;
        }
        self.flush(None)
    }

    fn close(&mut self) {
        if let Some(Outlet::Here(stream)) = self.outlet.take() {
            // This fails only if the member has stopped, which closes all streams.
            let _ = self.dispatcher.local().submit(Call::WatchClose { stream });
        }
    }
}

impl MovableStream {
    /// Opens a stream for the client of `source`, or for the member itself.
    pub(crate) fn open(dispatcher: &Dispatcher, source: Option<Source>) -> Result<Self, Error> {
        let sending = Sending { dispatcher: dispatcher.clone(), ledger: Ledger::default(), outlet: None };
        let mut stream = Self {
            requests: Requests(Arc::new(Mutex::new(sending))),
            source,
            inlet: None,
            ready: VecDeque::new(),
            review: pending().boxed(),
            may_review: WakeFlag::new(),
            pauses: 0,
        };
        stream.follow(false)?;
        Ok(stream)
    }

    pub(crate) fn requests(&self) -> &Requests {
        &self.requests
    }

    fn dispatcher(&self) -> Dispatcher {
        panics::lock(&self.requests.0).dispatcher.clone()
    }

    /// Waits for the next batch of responses. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<WatchBatch, Error> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Polls for the next batch of responses. Fails when this member has closed the stream.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchBatch, Error>> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Poll::Ready(Ok(batch));
            }
            if let Poll::Ready(is_confirmed) =
                self.may_review.poll(context, |context| self.review.poll_unpin(context))
            {
                self.review = pending().boxed();
                self.follow(is_confirmed)?;
                continue;
            }
            let Some(inlet) = &mut self.inlet else { return Poll::Pending };
            match ready!(inlet.batches.poll_recv(context)) {
                Some(batch) => panics::lock(&self.requests.0).receive(batch, &mut self.ready)?,
                None if inlet.place == Place::Here => return Poll::Ready(Err(Error::Stopped)),
                None => {
                    self.drain()?;
                    self.inlet = None;
                    self.review_after_pause();
                }
            }
        }
    }

    fn review_after_pause(&mut self) {
        self.review = tokio::time::sleep(self.dispatcher().pause()).map(|()| false).boxed();
        self.may_review.set();
    }

    /// Moves the stream to the member that serves, and schedules the next review. A stream does not move to an outdated state,
    /// which has no new events, and whose permissions could cancel its watchers for good.
    fn follow(&mut self, is_confirmed: bool) -> Result<(), Error> {
        let dispatcher = self.dispatcher();
        let mut status = dispatcher.local().status();
        let target = Place::of(&status.borrow());
        let moves = target != self.inlet.as_ref().map(|inlet| inlet.place);
        let must_confirm = moves && target == Some(Place::Here) && !is_confirmed && !dispatcher.is_current();
        if let Some(place) = target.filter(|_| moves && !must_confirm) {
            self.drain()?;
            // The move would end a watcher that its present member may still bring past the compaction.
            if self.inlet.is_some() && self.pauses < PAUSES_MAX {
                let compact_revision = status.borrow().serving_view().compact_revision;
                if !panics::lock(&self.requests.0).ledger.survives(compact_revision) {
                    self.pauses += 1;
                    self.review_after_pause();
                    return Ok(());
                }
            }
            self.move_to(place)?;
        }
        self.pauses = 0;
        let confirmed = must_confirm.then(|| Box::pin(until_confirmed(dispatcher)));
        self.review = Box::pin(async move {
            tokio::select! {
                Some(()) = OptionFuture::from(confirmed) => true,
                true = status.wait_for(|status| Place::of(status) != target).map(|it| it.is_ok()) => false,
                else => pending().await,
            }
        });
        Ok(())
    }

    /// Records all that the present member has sent.
    fn drain(&mut self) -> Result<(), Error> {
        let Some(inlet) = &mut self.inlet else { return Ok(()) };
        let mut sending = panics::lock(&self.requests.0);
        // The position is read first, so that the channel has every response before it.
        let position = inlet.position.get();
        while let Ok(batch) = inlet.batches.try_recv() {
            sending.receive(batch, &mut self.ready)?;
        }
        sending.ledger.advance(position);
        Ok(())
    }

    fn move_to(&mut self, place: Place) -> Result<(), Error> {
        let mut sending = panics::lock(&self.requests.0);
        sending.close();
        sending.ledger.restart();
        let (out, batches) = mpsc::unbounded_channel();
        let position = SharedPosition::default();
        self.inlet = Some(Inlet { place, batches, position: position.clone() });
        sending.outlet = Some(match place {
            Place::Here => {
                let local = sending.dispatcher.local();
                let stream = local.next_stream();
                local.submit(Call::WatchOpen { stream, out, position, source: self.source.clone() })?;
                Outlet::Here(stream)
            }
            Place::Peer(peer) => {
                let client = self.source.as_ref().map(Client::from);
                let (questions, answers) = sending.dispatcher.ask(peer, &Question::Watch(client));
                tokio::spawn(read_answers(sending.dispatcher.clone(), answers, out, position));
                Outlet::Peer(questions)
            }
        });
        sending.flush(None)
    }
}

impl Drop for MovableStream {
    fn drop(&mut self) {
        panics::lock(&self.requests.0).close();
    }
}

async fn until_confirmed(dispatcher: Dispatcher) {
    while dispatcher.confirm(None).await.is_err() {
        tokio::time::sleep(dispatcher.pause()).await;
    }
}

/// Delivers a peer's answers as the driver delivers the node's. The credit bounds what waits in `out`.
async fn read_answers(
    dispatcher: Dispatcher,
    mut answers: Answers,
    out: mpsc::UnboundedSender<WatchBatch>,
    position: SharedPosition,
) {
    loop {
        let answer = tokio::select! {
            answer = answers.next() => answer,
            () = out.closed() => break,
        };
        match answer {
            Ok(Answer::Watched(mut batch)) => {
                dispatcher.0.freshness.record_answer();
                dispatcher.0.freshness.record_revision(batch.response.revision);
                batch.response.events = dispatcher.0.recent_events.share(batch.response.events);
                drop(out.send(batch));
            }
            Ok(Answer::Position(reached)) => position.set(reached),
            _ => break,
        }
    }
    drop((answers, out));
    dispatcher.confirm_late_answer().await;
}
