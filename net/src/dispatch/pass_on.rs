//! Runs single requests at the serving peer.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use cairn_core::api::{Request, Response, Secret};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::MemberId;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::freshness::is_exempt;
use super::parts;
use super::protocol::{Answer, Client, PassedRequest, Question, is_repeatable};
use super::{Dispatcher, Failure, PAUSES_MAX, Place};
use crate::fair::{InFlight, Source};
use crate::respond::audit::Entry;
use crate::respond::reply::{LargeReply, PeerExport, Reply};
use crate::respond::row_frames::RowFrames;

type Outcome = Result<Reply, Error>;

impl Dispatcher {
    /// Starts a request immediately, and ends it when its client leaves. The serving peer then drops a write that it has not
    /// proposed, but its answer is lost, so the audit log has no result.
    pub(super) fn pass_on(
        &self,
        passed: PassedRequest,
        audit: Option<Box<Entry>>,
    ) -> BoxFuture<'static, Outcome> {
        let (mut sender, outcome) = oneshot::channel();
        let dispatcher = self.clone();
        let is_read = is_repeatable(&passed.request);
        let in_flight = (!is_read).then(InFlight::start);
        tokio::spawn(Source::inherited(async move {
            let run = async {
                if is_read { dispatcher.read(&passed, None).await } else { dispatcher.write(&passed).await }
            };
            let mut result = tokio::select! {
                biased;
                () = sender.closed() => Err(Error::TimeoutConnectionLost),
                result = run => result,
            };
            drop(in_flight);
            if let Ok(reply) = &mut result {
                dispatcher.0.freshness.raise_revision(&passed.request, &mut reply.response);
            }
            if let Some(entry) = audit {
                entry.end_with_response(result.as_ref().map(|reply| &reply.response));
            }
            // The client may have left.
            let _ = sender.send(result);
        }));
        outcome.map(|outcome| outcome.unwrap_or(Err(Error::Stopped))).boxed()
    }

    /// Waits until the serving member is known.
    async fn place(&self) -> Place {
        let mut status = self.local().status();
        let known = status.wait_for(|status| Place::of(status).is_some()).await;
        known.ok().and_then(|status| Place::of(&status)).unwrap_or(Place::Here)
    }

    async fn write(&self, passed: &PassedRequest) -> Outcome {
        for _ in 0..PAUSES_MAX {
            match self.attempt(self.place().await, passed).await {
                Ok(outcome) => return outcome,
                Err(Failure::Declined) => {}
                Err(Failure::Lost) => return Err(Error::TimeoutConnectionLost),
            }
        }
        Err(Error::Timeout)
    }

    /// Runs a read at whichever member serves. Earlier attempts, such as `local`, go on, because a long read might
    /// otherwise start over for ever.
    pub(super) async fn read(
        &self,
        passed: &PassedRequest,
        local: Option<BoxFuture<'_, Outcome>>,
    ) -> Outcome {
        let mut status = self.local().status();
        let (mut attempts, mut places) = (FuturesUnordered::new(), BTreeSet::new());
        if let Some(local) = local {
            places.insert(Place::Here);
            attempts.push(async { (Place::Here, Ok(local.await)) }.boxed());
        }
        let mut failures = 0;
        while failures < PAUSES_MAX {
            let current = Place::of(&status.borrow_and_update());
            if let Some(place) = current
                && places.insert(place)
            {
                attempts.push(async move { (place, self.attempt(place, passed).await) }.boxed());
            }
            tokio::select! {
                Some((place, result)) = attempts.next() => match result {
                    Ok(outcome) if outcome.is_ok() || current == Some(place) => return outcome,
                    _ => {
                        places.remove(&place);
                        failures += 1;
                    }
                },
                changed = status.changed() => changed.map_err(|_| Error::Stopped)?,
            }
        }
        Err(Error::Timeout)
    }

    /// Runs a request at one member. A failure includes the pause in which the member chooses another peer.
    async fn attempt(&self, place: Place, passed: &PassedRequest) -> Result<Outcome, Failure> {
        let local = self.local();
        let Place::Peer(peer) = place else {
            // The request has waited for a peer in vain, and admission would refer it by now.
            if let Some(need) = Need::of(&passed.request)
                && let Some(referral) = local.with_status(|status| status.verdict().referral_of(need))
                && referral.stops_etcd
            {
                return Ok(Err(referral.error()));
            }
            return Ok(self.attempt_here(passed).await);
        };
        let result = self.exchange(peer, passed).await;
        if result.is_err() {
            sleep(self.pause()).await;
        } else {
            self.confirm_late_answer().await;
        }
        result
    }

    /// Answers from the local state, once that state has passed the check of freshness.
    async fn attempt_here(&self, passed: &PassedRequest) -> Outcome {
        let submission = passed.submission();
        if passed.request == Request::Snapshot {
            self.local().confirm_snapshot().await?;
        } else if !is_exempt(&passed.request) {
            self.await_current(submission.timeout).await?;
        }
        let timeout = submission.timeout;
        let reply = self.local().request_as(passed.caller.clone(), passed.request.clone(), submission);
        match passed.request {
            Request::LeaseTimeToLive { keys, .. } => self.await_time_to_live(reply, keys, timeout).await,
            _ => reply.await,
        }
    }

    async fn exchange(&self, peer: MemberId, passed: &PassedRequest) -> Result<Outcome, Failure> {
        let client = Source::current().as_ref().map(Client::from);
        let (questions, mut answers) = self.ask(peer, &Question::Request(client, Box::new(passed.clone())));
        let answer = answers.next().await?;
        self.0.answered.fetch_add(1, Ordering::Relaxed);
        self.0.freshness.record_answer();
        let memory = match answer {
            // The response exists twice: decoded, and in one encoding.
            Answer::Large(bytes) => bytes.saturating_mul(2),
            Answer::Rows { .. } => parts::MEMORY_BYTES,
            Answer::Response(response) => return Ok(Ok(self.reply(*response, None))),
            Answer::Export { response, bytes } => {
                let export = PeerExport::new(bytes, parts::receive(questions, answers));
                return Ok(Ok(self.reply(*response, Some(LargeReply::Export(Box::new(export))))));
            }
            Answer::Failed(error) => return Ok(Err(error)),
            Answer::NotSupported(reason) => return Ok(Err(Error::NotSupported(reason))),
            _ => return Err(Failure::Lost),
        };
        let claim = match self.0.budget.claim(memory, passed.client_timeout).await {
            Ok(claim) => claim,
            Err(error) => return Ok(Err(error)),
        };
        if let Answer::Rows { response, bytes, rows } = answer {
            let reply = self.reply(*response, None);
            let fields = parts::receive(questions, answers);
            let mut frames = RowFrames::with_header(reply.response.header, bytes, rows, fields);
            frames.claim(claim);
            return Ok(Ok(Reply { large: Some(LargeReply::Frames(Box::new(frames))), ..reply }));
        }
        questions.send(&Question::Continue);
        let Answer::Response(response) = answers.next().await? else { return Err(Failure::Lost) };
        Ok(Ok(self.reply(*response, Some(LargeReply::Claimed(claim)))))
    }

    fn reply(&self, mut response: Response, large: Option<LargeReply>) -> Reply {
        self.0.freshness.record_revision(response.header.revision);
        // Tools learn from the header which member an endpoint is.
        response.header.member_id = self.local().with_status(|status| status.member_id);
        Reply { response, view: None, large }
    }

    /// Asks the serving peer for the user of a token. Returns `None` if this member serves its clients itself.
    pub(crate) async fn identify(&self, token: Secret, is_current: bool) -> Option<Result<Caller, Error>> {
        let question = Question::Identify { token, is_current };
        for _ in 0..PAUSES_MAX {
            let Place::Peer(peer) = self.place().await else { return None };
            let (_questions, mut answers) = self.ask(peer, &question);
            let mut status = self.local().status();
            let answer = tokio::select! {
                answer = answers.next() => answer,
                _ = status.wait_for(|status| Place::of(status) != Some(Place::Peer(peer))) => continue,
            };
            match answer {
                Ok(Answer::Caller(caller)) => return Some(Ok(caller)),
                Ok(Answer::Failed(error)) => return Some(Err(error)),
                _ => sleep(self.pause()).await,
            }
        }
        Some(Err(Error::Timeout))
    }

    /// Asks the leader for the user of a simple token that this member does not know. A snapshot or a restart may have made
    /// the member miss the login. Returns `None` unless another member leads, and vouches for the token in time.
    pub(crate) async fn identify_at_leader(&self, token: Secret) -> Option<Caller> {
        let leader = self.local().with_status(|status| {
            let can_ask =
                status.has_leader() && status.leader != status.member_id && !status.is_in_transition;
            can_ask.then_some(status.leader)
        })?;
        let (_questions, mut answers) = self.ask(leader, &Question::Identify { token, is_current: false });
        match timeout(self.0.election_timeout, answers.next()).await {
            Ok(Ok(Answer::Caller(caller))) => Some(caller),
            _ => None,
        }
    }
}
