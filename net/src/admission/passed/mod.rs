//! Serves the calls that a sick peer passes on.
//!
//! The peer has authenticated the client, and the transport has authenticated the peer. The node checks the caller's
//! permissions, and the audit log, the counts and the budgets see the client as if it had connected to this member.
//!
//! Invariant: a call goes only to the local node, so no call makes a second hop.

mod watch;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::Secret;
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use cairn_core::types::MemberId;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tokio::runtime;
use tokio::sync::{RwLock, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::{Admission, ClientHandle};
use crate::audit::Record;
use crate::auth::Credentials;
use crate::fair::Source;
use crate::handle::{Handle, MemberStatus, Phase, Submission};
use crate::panics;
use crate::pass_on::wire::{self, Answer, CHUNK_BYTES, Client, PassedRequest, Question};
use crate::reply::Reply;

/// The serving side of [`crate::pass_on`].
#[derive(Debug)]
pub struct PassedCalls {
    admission: Admission,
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

/// Both halves of one call. The methods return `None` when the peer has left.
struct Exchange {
    questions: BoxStream<'static, Bytes>,
    chunks: mpsc::Sender<Bytes>,
}

impl Exchange {
    /// This method is cancel-safe.
    async fn next(&mut self) -> Option<Question> {
        wire::decode(&self.questions.next().await?)
    }

    async fn answer(&mut self, answer: &Answer) -> Option<()> {
        self.send(wire::encode(answer).into()).await
    }

    async fn send(&mut self, mut encoded: Bytes) -> Option<()> {
        while encoded.len() >= CHUNK_BYTES {
            self.chunks.send(encoded.split_to(CHUNK_BYTES)).await.ok()?;
        }
        self.chunks.send(encoded).await.ok()
    }

    /// Sends a large response when the peer has the memory for it. The reply keeps its claim until then.
    async fn send_large(&mut self, reply: Reply) -> Option<()> {
        let answer = Answer::Response(Box::new(reply.response));
        let encoded = tokio::task::spawn_blocking(move || wire::encode(&answer)).await.ok()?;
        self.answer(&Answer::Large(encoded.len())).await?;
        self.next().await?;
        self.send(encoded.into()).await
    }
}

fn serves(status: &MemberStatus) -> bool {
    status.phase == Phase::Running && !status.passes_on() && status.verdict().serves_peers()
}

impl PassedCalls {
    /// Creates the serving side, whose calls run on the current runtime.
    pub fn new(admission: Admission, election_timeout: Duration) -> Arc<Self> {
        let runtime = runtime::Handle::current();
        Arc::new(Self {
            admission,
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
                let has_caught_up = self.local().catch_up(self.election_timeout).await;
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
        if let Some(known) =
            sources.get(&key).filter(|known| (known.address(), known.port()) == (address, port))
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
        let need = Need::of(&passed.request)?;
        let is_read = wire::is_repeatable(&passed.request);
        let _write = if is_read { None } else { Some(self.writes.read().await) };
        // The member may have begun to stop before the lock was taken.
        if !self.admission.with_status(serves) {
            return exchange.answer(&Answer::Declined).await;
        }
        let result = tokio::select! {
            result = self.run(passed, need) => result,
            _ = exchange.next() => return None,
        };
        let answer = match result {
            Ok(reply) if is_read && reply.large.is_some() => return exchange.send_large(reply).await,
            Ok(reply) => Answer::Response(Box::new(reply.response)),
            Err(Error::Referred(_)) => Answer::Declined,
            Err(Error::Stopped | Error::Diverged(_)) if is_read => Answer::Declined,
            Err(Error::NotSupported(reason)) => Answer::NotSupported(reason),
            Err(error) => Answer::Failed(error),
        };
        exchange.answer(&answer).await?;
        // The peer ends its questions when it has the answer.
        drop(exchange.chunks);
        exchange.questions.next().await.map(drop)
    }

    async fn run(&self, passed: PassedRequest, need: Need) -> Result<Reply, Error> {
        let auth = &self.admission.0.auth;
        auth.check_passed(&passed.caller)?;
        if need == Need::LocalRead {
            // The client may have seen a newer state at another member.
            self.local().catch_up(self.election_timeout).await;
        }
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
