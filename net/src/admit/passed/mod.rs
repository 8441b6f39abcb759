//! Serves the calls that a sick peer passes on.
//!
//! The peer has authenticated the client, and the transport has authenticated the peer. The node checks the caller's
//! permissions, and the audit log, the counts and the budgets see the client as if it had connected to this member.
//!
//! The sick peer authenticates the client because a simple token expires at the members where it is not used.
//!
//! Invariant: a call goes only to the local node, so no call makes a second hop.

mod exchange;
mod watch;

use std::collections::HashMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{AuthRequest, Request, Response, Secret};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::node::condition::Need;
use cairn_core::types::MemberId;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, future};
use tokio::runtime;
use tokio::sync::{RwLock, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use self::exchange::Exchange;
use super::{Admission, ClientHandle};
use crate::admit::auth::Credentials;
use crate::dispatch::handle::{Handle, MemberStatus, Phase, Submission};
use crate::dispatch::protocol::{self, Answer, Client, PassedRequest, Question};
use crate::fair::Source;
use crate::panics;
use crate::respond::audit::Record;
use crate::respond::reply::{LargeReply, Reply};
use crate::respond::row_frames::FRAME_BYTES;
use crate::respond::views::Views;

/// The serving side of [`crate::dispatch`].
pub struct PassedCalls {
    admission: Admission,
    views: Arc<dyn Views>,
    election_timeout: Duration,
    /// Runs the calls, which would delay Raft's messages on the thread of the peer port.
    runtime: runtime::Handle,
    /// The clients' connections, by their member and their number there.
    sources: Mutex<HashMap<(MemberId, u64), Source>>,
    /// For each peer, the permits to encode and send a batch of events.
    senders: Mutex<HashMap<MemberId, Arc<Semaphore>>>,
    /// Each write holds a read lock until its sender has the answer.
    writes: RwLock<()>,
}

impl std::fmt::Debug for PassedCalls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PassedCalls").finish_non_exhaustive()
    }
}

fn serves(status: &MemberStatus) -> bool {
    status.phase == Phase::Running && !status.passes_on() && status.verdict().serves_peers()
}

impl PassedCalls {
    /// Creates the serving side, whose calls run on the current runtime.
    pub fn new(admission: Admission, views: Arc<dyn Views>, election_timeout: Duration) -> Arc<Self> {
        let runtime = runtime::Handle::current();
        Arc::new(Self {
            admission,
            views,
            election_timeout,
            runtime,
            sources: Mutex::default(),
            senders: Mutex::default(),
            writes: RwLock::default(),
        })
    }

    /// Waits for the accepted writes, which no peer could repeat. The member must have announced its stop.
    pub async fn finish_writes(&self) {
        drop(self.writes.write().await);
    }

    /// Starts a call of a peer, and returns the chunks of the answers.
    pub(crate) fn accept(
        self: Arc<Self>,
        from: MemberId,
        questions: BoxStream<'static, Bytes>,
    ) -> ReceiverStream<Bytes> {
        let (chunks, answers) = mpsc::channel(1);
        self.runtime.clone().spawn(async move { self.serve(from, Exchange { questions, chunks }).await });
        ReceiverStream::new(answers)
    }

    fn local(&self) -> &Handle {
        self.admission.0.dispatcher.local()
    }

    async fn serve(&self, from: MemberId, mut exchange: Exchange) -> Option<()> {
        let question = exchange.next().await.filter(|_| self.admission.with_status(serves));
        let (client, call) = match question {
            Some(Question::View) => {
                let view = self.admission.with_status(MemberStatus::serving_view);
                return exchange.answer(&Answer::View(Arc::unwrap_or_clone(view))).await;
            }
            Some(Question::Identify { token, is_current }) => {
                let has_caught_up = self.local().barrier(Some(self.election_timeout)).await.is_ok();
                let answer = match self.identify(token, is_current) {
                    Ok(caller) => Answer::Caller(caller),
                    Err(error) if has_caught_up => Answer::Failed(error),
                    Err(_) => Answer::Declined,
                };
                return exchange.answer(&answer).await;
            }
            Some(Question::Request(client, passed)) => {
                (client, self.serve_request(*passed, exchange).boxed())
            }
            Some(Question::Watch(client)) => (client, self.serve_watch(from, exchange).boxed()),
            Some(Question::Continue | Question::Control(_)) | None => {
                return exchange.answer(&Answer::Declined).await;
            }
        };
        match client {
            Some(client) => self.source(from, client).run(|| Source::inherited(call)).await,
            None => call.await,
        }
    }

    /// Returns the stand-in for a client's connection, which gives that client its fair share.
    fn source(&self, from: MemberId, client: Client) -> Source {
        let mut sources = panics::lock(&self.sources);
        // Unused entries make room before the table grows.
        if sources.len() == sources.capacity() {
            sources.retain(|_, source| source.is_shared());
            let used = sources.len();
            sources.reserve(used);
        }
        let address = client.address.map(|address| address.ip());
        let port = client.address.map_or(0, |address| address.port());
        let key = (from, client.connection);
        // A restarted peer uses the same numbers for other clients.
        if let Some(known) = sources.get(&key)
            && (known.address(), known.port()) == (address, port)
            && !known.is_closed()
        {
            return known.clone();
        }
        let source = Source::new(address);
        source.describe(port, client.certificate);
        sources.insert(key, source.clone());
        source
    }

    /// Returns a handle that names the current client in the audit log.
    fn client(&self) -> ClientHandle {
        let address =
            Source::current().and_then(|source| Some(SocketAddr::new(source.address()?, source.port())));
        ClientHandle { address, ..self.admission.anonymous() }
    }

    fn identify(&self, token: Secret, is_current: bool) -> Result<Caller, Error> {
        let auth = &self.admission.0.auth;
        if !auth.is_enabled() {
            return Ok(Caller::Anonymous);
        }
        let token = token.0.try_into().map_err(|_| Error::InvalidAuthToken)?;
        auth.identify_now(&Credentials::of_token(Some(token)), is_current)
    }

    async fn serve_request(&self, passed: PassedRequest, mut exchange: Exchange) -> Option<()> {
        let need =
            if passed.request == Request::Snapshot { Need::LocalRead } else { Need::of(&passed.request)? };
        let is_read = protocol::is_repeatable(&passed.request);
        let _write = if is_read { None } else { Some(self.writes.read().await) };
        // The member may have begun to stop before the lock was taken.
        if !self.admission.with_status(serves) {
            return exchange.answer(&Answer::Declined).await;
        }
        // The client has seen the state of another member, which may be newer.
        if need == Need::LocalRead && self.local().barrier(Some(self.election_timeout)).await.is_err() {
            return exchange.answer(&Answer::Declined).await;
        }
        // After a pause of this process, the end of the call may be waiting behind its request.
        let result = tokio::select! {
            biased;
            _ = exchange.next() => return None,
            result = self.run(passed) => result,
        };
        match result {
            Ok(Reply { response, view: Some(view), .. }) => self.export(response, *view, &mut exchange).await,
            Ok(Reply { response, large: Some(LargeReply::Frames(frames)), .. }) => {
                let (bytes, rows) = (frames.fields_len(), frames.rows());
                let head = Answer::Rows { response: Box::new(response), bytes, rows };
                // The peer notices that bytes are missing.
                let fields = frames.into_fields().scan((), |(), frame| future::ready(frame.ok()));
                exchange.send_parts(head, fields).await
            }
            Ok(reply) if is_read && reply.large.is_some() => exchange.send_large(reply).await,
            Ok(reply) => exchange.answer(&Answer::Response(Box::new(reply.response))).await,
            Err(Error::Referred(_)) => exchange.answer(&Answer::Declined).await,
            Err(Error::Stopped | Error::Diverged(_)) if is_read => exchange.answer(&Answer::Declined).await,
            Err(Error::NotSupported(reason)) => exchange.answer(&Answer::NotSupported(reason)).await,
            Err(error) => exchange.answer(&Answer::Failed(error)).await,
        }?;
        exchange.finish().await;
        Some(())
    }

    /// Sends a view as a snapshot file. The peer notices a failure by the missing bytes.
    async fn export(&self, response: Response, view: StoreView, exchange: &mut Exchange) -> Option<()> {
        let (size_sender, size) = oneshot::channel();
        let (part_sender, parts) = mpsc::channel(1);
        let views = self.views.clone();
        let read = move || {
            let (bytes, mut file) = views.export(view).ok()?;
            size_sender.send(bytes).ok()?;
            for _ in 0..bytes.div_ceil(FRAME_BYTES as u64) {
                let mut part = Vec::with_capacity(FRAME_BYTES);
                file.by_ref().take(FRAME_BYTES as u64).read_to_end(&mut part).ok()?;
                part_sender.blocking_send(Bytes::from(part)).ok()?;
                cairn_platform::background::pause();
            }
            Some(())
        };
        cairn_platform::background::spawn("snapshot-send", move || _ = read()).ok()?;
        let head = Answer::Export { response: Box::new(response), bytes: size.await.ok()? };
        exchange.send_parts(head, ReceiverStream::new(parts)).await
    }

    /// Rejects the token of a user whose deletion the sick peer has missed. The node would deny that user only keys, because
    /// a certificate needs no user for the other requests.
    async fn check_user(&self, PassedRequest { caller, request, .. }: &PassedRequest) -> Result<(), Error> {
        let Some((user, revision)) = caller.identity() else { return Ok(()) };
        let uses_keys = matches!(
            request,
            Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)
        );
        if uses_keys || revision >= self.admission.0.auth.revision() {
            return Ok(());
        }
        let look_up = Request::Auth(AuthRequest::Credentials { user: user.to_owned() });
        match self.local().request(look_up, None).await {
            Ok(_) | Err(Error::AuthNotEnabled) => Ok(()),
            Err(Error::AuthFailed) => Err(Error::InvalidAuthToken),
            Err(error) => Err(error),
        }
    }

    async fn run(&self, passed: PassedRequest) -> Result<Reply, Error> {
        let auth = &self.admission.0.auth;
        auth.check_passed(&passed.caller)?;
        self.check_user(&passed).await?;
        let audit = passed.attribution.as_ref().and_then(|attribution| {
            let client =
                ClientHandle { v2_user: attribution.v2_user.clone().map(Caller::User), ..self.client() };
            client.audit(Some(&passed.caller), || Record::of_request(&passed.request))
        });
        let submission = Submission { audit, ..passed.submission() };
        let has_simple_token = auth.replicates_tokens() && passed.caller.identity().is_some();
        match self.local().request_as(passed.caller, passed.request, submission).await {
            // A current member would have forgotten the token, and some clients log in again only after this error.
            Err(Error::AuthOldRevision) if has_simple_token => Err(Error::InvalidAuthToken),
            result => result,
        }
    }
}
