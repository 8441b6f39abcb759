//! The gRPC client of `cairnctl`, the proxies and discovery: endpoints, failover, retries and login.
//!
//! # Failover
//!
//! All requests go to one endpoint for as long as it works, so that a client's reads do not go back in time. An
//! endpoint that fails moves to the end of the list.
//!
//! # Retry rules
//!
//! The pool sends a request again in five cases only:
//!
//! 1. The request was certainly not sent, because there was no connection.
//! 2. The method is idempotent, and the request failed with `Unavailable`.
//! 3. The server rejected the pool's auth token. The pool logs in again and retries once.
//! 4. A learner rejected the request. The pool tries each other endpoint once.
//! 5. A member [referred](crate::referral) the request. The pool tries the other endpoints, and then that member again.
//!    While all of them refer it, the pool keeps trying for its [timeout](Pool::with_referral_timeout).
//!
//! A write whose outcome is unknown is therefore never repeated, unless the caller declares it idempotent by
//! using [`Pool::retry_idempotent`]. A stream is not resumed after it has started, because only its caller
//! knows the position to resume from.
//!
//! # Modes
//!
//! The rules are the same for all callers. The two constructors differ in how long the pool keeps trying:
//!
//! | | [`Pool::new`] fails fast | [`Pool::waiting`] waits |
//! |---|---|---|
//! | Used by | proxies, whose own clients retry | `cairnctl`, which sets a deadline |
//! | Connecting | tries each endpoint once | cycles through the endpoints forever |
//! | Retries | once per endpoint, at once | up to 100, 25 ms apart, as in etcd's client |
//! | A broken connection yields | `Unavailable` | tonic's code, usually `Unknown` |
//! | After an `Unavailable` response | keeps the connection and the token | reconnects and logs in again |

mod endpoint;
mod limits;
mod login;
mod membership;
mod mode;
mod response;
mod rules;
mod search;
mod streams;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_core::error::Error;
use futures::StreamExt as _;
use futures::future::{BoxFuture, select_ok};
use futures::stream::FuturesUnordered;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status, transport};
use tower::{Service, ServiceExt as _};

use self::endpoint::{Endpoint, Link};
pub use self::limits::MessageLimits;
use self::login::Login;
use self::mode::Mode;
pub use self::mode::{DialEvent, FailFastOptions, WaitOptions};
use self::response::{early_status, log_out_on_rejection};
use self::rules::{Delivery, is_deadline, may_retry};
use self::search::{RETRY_HEADERS, Search};
use crate::dial::{Dialer, STAGGER};
use crate::method::{Trait, path_has};
use crate::{error, referral};

/// A waiting pool's pause after every endpoint has failed to connect.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long a waiting pool dials an endpoint before it also dials the others.
const HEAD_START: Duration = Duration::from_millis(500);
/// A waiting pool's pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
const RETRIES_MAX: u32 = 100;

/// A client for a cluster. Pass it to a generated client, as in `KvClient::new(pool)`. Clones share the connections.
///
/// The pool buffers each request so that it can retry it. An open-ended request stream needs [`Pool::connect`] instead.
#[derive(Clone, Debug)]
pub struct Pool {
    shared: Arc<Shared>,
    login: Option<Arc<Login>>,
    /// The proxy's client connection on whose behalf requests are sent.
    caller: Option<u64>,
    limits: MessageLimits,
    referral_timeout: Duration,
}

#[derive(Debug)]
struct Shared {
    dialer: Dialer,
    mode: Mode,
    /// The URLs that the operator configured, as opposed to those that members advertise.
    configured: Vec<String>,
    /// The endpoint in use comes first.
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
    /// Signals that an endpoint has failed, so the member list may be out of date.
    failed: Notify,
    has_raced: AtomicBool,
}

/// An open connection to one endpoint of a [`Pool`], with the pool's auth token.
#[derive(Clone, Debug)]
pub struct Connection {
    pool: Pool,
    endpoint: Arc<Endpoint>,
    /// The owner of `link`: either `endpoint`, or a copy of it that is dedicated to one caller.
    owner: Arc<Endpoint>,
    link: Link,
    token: Option<AsciiMetadataValue>,
}

impl Pool {
    /// Creates a fail-fast pool for `urls`.
    pub fn new(dialer: Dialer, urls: Vec<String>) -> Self {
        Self::fail_fast(dialer, urls, FailFastOptions::default())
    }

    /// Like [`Self::new`], with other settings.
    pub fn fail_fast(dialer: Dialer, urls: Vec<String>, options: FailFastOptions) -> Self {
        Self::with_mode(dialer, urls, Mode::FailFast(options))
    }

    /// Creates a pool that waits until one of `urls` is available.
    pub fn waiting(dialer: Dialer, urls: Vec<String>, options: WaitOptions) -> Self {
        Self::with_mode(dialer, urls, Mode::Waiting(options)).with_referral_timeout(referral::TIMEOUT)
    }

    fn with_mode(dialer: Dialer, configured: Vec<String>, mode: Mode) -> Self {
        let endpoints = Mutex::new(configured.iter().map(|url| Endpoint::new(url.clone(), None)).collect());
        let shared = Arc::new(Shared {
            dialer,
            mode,
            configured,
            endpoints,
            failed: Notify::new(),
            has_raced: AtomicBool::new(false),
        });
        Self {
            shared,
            login: None,
            caller: None,
            limits: MessageLimits::default(),
            referral_timeout: Duration::ZERO,
        }
    }

    /// Returns a handle to the same connections that authenticates as a user.
    #[must_use]
    pub fn logged_in(&self, name: String, password: String) -> Self {
        Self { login: Some(Arc::new(Login::new(name, password))), ..self.clone() }
    }

    /// Returns a handle to the same connections that presents a token from elsewhere, and never logs in.
    #[must_use]
    pub fn with_token(&self, token: AsciiMetadataValue) -> Self {
        Self { login: Some(Arc::new(Login::with_token(token))), ..self.clone() }
    }

    /// Returns a handle to the same connections that refuses larger messages.
    #[must_use]
    pub fn with_limits(&self, limits: MessageLimits) -> Self {
        Self { limits, ..self.clone() }
    }

    /// Returns a handle to the same connections whose requests wait this long while all endpoints refer them.
    #[must_use]
    pub fn with_referral_timeout(&self, referral_timeout: Duration) -> Self {
        Self { referral_timeout, ..self.clone() }
    }

    /// Returns the message limits. The caller of [`Connection::watch`] applies them itself.
    pub fn limits(&self) -> MessageLimits {
        self.limits
    }

    /// Returns a handle whose bulk streams use connections dedicated to `caller`. A member limits response memory per
    /// connection, so a caller that stops reading would otherwise use up the share of the whole proxy.
    #[must_use]
    pub fn on_behalf_of(&self, caller: Option<u64>) -> Self {
        Self { caller, ..self.clone() }
    }

    /// Returns whether this handle authenticates as a user.
    pub fn is_logged_in(&self) -> bool {
        self.login.is_some()
    }

    /// Returns the dialer that opens the connections.
    pub fn dialer(&self) -> &Dialer {
        &self.shared.dialer
    }

    /// Returns the endpoints' URLs, starting with the endpoint in use.
    pub fn urls(&self) -> Vec<String> {
        self.endpoints().iter().map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Returns why the last attempt to connect to an endpoint failed, unless that endpoint is connected.
    pub async fn dial_error(&self) -> Option<String> {
        self.current().filter(|endpoint| !endpoint.is_connected())?.last_failure().await
    }

    fn endpoints(&self) -> MutexGuard<'_, Vec<Arc<Endpoint>>> {
        self.shared.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Option<Arc<Endpoint>> {
        self.endpoints().first().cloned()
    }

    /// Closes the current connection and moves on to the next endpoint, for example after a stream has failed.
    pub fn fail_over(&self) {
        if let Some(endpoint) = self.current() {
            endpoint.disconnect(None);
            self.demote(&endpoint);
        }
    }

    /// Moves `failed` to the end of the list, unless another request has already moved on from it.
    fn demote(&self, failed: &Arc<Endpoint>) {
        failed.demoted.record();
        let mut endpoints = self.endpoints();
        if endpoints.first().is_some_and(|first| Arc::ptr_eq(first, failed)) {
            endpoints.rotate_left(1);
        }
        drop(endpoints);
        self.shared.failed.notify_one();
    }

    /// Discards the auth token if a new login may fix `error`. Returns whether the request is worth repeating.
    pub async fn reset_login_after(&self, error: &Error) -> bool {
        match &self.login {
            Some(login) => login.reset_after(error).await,
            None => false,
        }
    }

    /// Repeats `call` at the next endpoint, after `pause`, for as long as it fails with a transient error.
    ///
    /// The caller guarantees that executing the request twice has the same effect as executing it once.
    ///
    /// # Errors
    /// The first error that is not transient.
    pub async fn retry_idempotent<T, F>(
        &self,
        pause: Duration,
        is_transient: fn(&Status) -> bool,
        call: impl Fn(Self) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        loop {
            match call(self.clone()).await {
                Err(status) if is_transient(&status) => self.fail_over(),
                result => return result.map(tonic::Response::into_inner),
            }
            sleep(pause).await;
        }
    }

    /// Returns a connection to the first available endpoint, logged in if the pool has a user.
    ///
    /// # Errors
    /// The login was rejected, or the pool fails fast and no endpoint is available.
    pub async fn connect(&self) -> Result<Connection, Status> {
        self.next_connection(&mut self.search(self.referral_timeout), None).await
    }

    fn search(&self, referral_timeout: Duration) -> Search {
        Search::new(self.endpoints().clone(), referral_timeout)
    }

    /// Returns how long a request waits while all endpoints refer it.
    fn referral_timeout_for(&self, head: &http::request::Parts) -> Duration {
        if RETRY_HEADERS.iter().any(|name| head.headers.contains_key(*name)) {
            // The proxy's client may know another proxy. One pause makes its retries last as long as a wait here.
            // A sole endpoint sees the client's headers, and paces the retries itself.
            if self.endpoints().len() > 1 {
                self.referral_timeout.min(referral::PAUSE)
            } else {
                Duration::ZERO
            }
        } else if self.shared.mode.waits()
            && may_retry(head.uri.path(), Delivery::Possible, Code::Unavailable)
        {
            self.referral_timeout.saturating_mul(RETRIES_MAX)
        } else {
            self.referral_timeout
        }
    }

    async fn next_connection(&self, search: &mut Search, caller: Option<u64>) -> Result<Connection, Status> {
        let mode = &self.shared.mode;
        if mode.waits() && search.is_repeat() {
            search.pause().await?;
        }
        let mut failures = 0;
        loop {
            let endpoint = match mode.waits().then(|| self.current()).flatten() {
                Some(current) => current,
                None => search.next().await?,
            };
            search.visit(&endpoint);
            match self.open(&endpoint, caller, search).await? {
                Ok(connection) => return Ok(connection),
                Err(reason) => mode.report(DialEvent::Failed { url: &endpoint.url, reason: &reason }),
            }
            failures += 1;
            if mode.waits() && failures % self.endpoints().len() == 0 {
                sleep(CONNECT_PAUSE).await;
            }
        }
    }

    /// Connects to one endpoint and logs in. The inner error is the reason for the demotion; the outer error is a
    /// failed login, which ends the search.
    async fn open(
        &self,
        endpoint: &Arc<Endpoint>,
        caller: Option<u64>,
        search: &mut Search,
    ) -> Result<Result<Connection, String>, Status> {
        let Shared { dialer, mode, configured, .. } = &*self.shared;
        let owner = caller.map_or_else(|| endpoint.clone(), |caller| endpoint.dedicated_to(caller));
        if !owner.is_connected() && self.is_overtaken(endpoint, search).await {
            endpoint.unreachable.record();
            self.demote(endpoint);
            return Ok(Err("the look-up timed out".to_owned()));
        }
        let connected = tokio::select! {
            biased;
            connected = owner.connect(dialer, mode, configured.len() > 1) => connected,
            () = self.start_elsewhere(endpoint), if mode.waits() => Err("another endpoint responded first".to_owned()),
        };
        let link = match connected {
            Ok(link) => link,
            Err(reason) => {
                endpoint.unreachable.record();
                self.demote(endpoint);
                return Ok(Err(reason));
            }
        };
        let connection =
            Connection { pool: self.clone(), endpoint: endpoint.clone(), owner, link, token: None };
        let Some(login) = &self.login else { return Ok(Ok(connection)) };

        let token = login.token(&connection.link, mode.waits(), search.has_alternative());
        let token = timeout(mode.login_timeout(), token).await;
        match token.unwrap_or_else(|_| Err(Status::unavailable("the login timed out"))) {
            Ok(token) => Ok(Ok(Connection { token, ..connection })),
            Err(status) if !mode.waits() && error::is_transport_failure(&status) => {
                connection.close();
                Ok(Err(status.message().to_owned()))
            }
            Err(status) if connection.follow_referral(&status, search) => {
                Ok(Err("the login was referred to another member".to_owned()))
            }
            Err(status) if search.skips_learner(&status) => {
                connection.leave();
                Ok(Err(status.message().to_owned()))
            }
            Err(status) if status.code() == Code::Unavailable => {
                connection.leave();
                Ok(Err(search.unavailable.insert(status).message().to_owned()))
            }
            Err(status) => Err(status),
        }
    }

    /// Waits for the look-up of an endpoint. Returns true if it outlasts both the dial timeout and the look-up of an endpoint
    /// that the search can still try.
    fn is_overtaken<'a>(&'a self, endpoint: &'a Endpoint, search: &'a Search) -> BoxFuture<'a, bool> {
        let Shared { dialer, mode, .. } = &*self.shared;
        let has_alternative = async move {
            let dial_timeout = sleep(mode.dial_timeout());
            sleep(STAGGER).await;
            let lookups: FuturesUnordered<_> =
                search.remaining.iter().map(|other| dialer.look_up(&other.url)).collect();
            tokio::join!(lookups.any(std::future::ready), dial_timeout).0
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = dialer.look_up(&endpoint.url) => false,
                true = has_alternative => true,
            }
        })
    }

    /// Completes when another endpoint than `slow` has connected and become current. That happens only once, because a
    /// quick endpoint that cannot serve would otherwise always win.
    async fn start_elsewhere(&self, slow: &Arc<Endpoint>) {
        let Shared { dialer, mode, has_raced, .. } = &*self.shared;
        sleep(HEAD_START).await;
        let mut others = self.endpoints().clone();
        others.retain(|other| !Arc::ptr_eq(other, slow));
        let connect = |other: Arc<Endpoint>| {
            Box::pin(async move { other.connect(dialer, mode, true).await.map(|_| other) })
        };
        if !others.is_empty()
            && !has_raced.swap(true, Ordering::Relaxed)
            && let Ok((winner, _)) = select_ok(others.into_iter().map(connect)).await
        {
            return self
                .endpoints()
                .sort_by_key(|other| (!Arc::ptr_eq(other, &winner), Arc::ptr_eq(other, slow)));
        }
        std::future::pending().await
    }

    /// Sends a request, and retries it according to the module's rules.
    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let mode = &self.shared.mode;
        let (mut head, body) = request.into_parts();
        head.extensions.clear();
        (head.method, head.version) = (http::Method::POST, http::Version::HTTP_2);
        let body = body.collect().await?.to_bytes();
        self.limits.check_request(&body)?;
        let method = head.uri.path();
        let caller = self.caller.filter(|_| path_has(method, Trait::Bulk));
        let referral_timeout = self.referral_timeout_for(&head);
        let (mut search, mut retries, mut may_log_in) = (self.search(referral_timeout), 0, true);
        loop {
            let connection = self.next_connection(&mut search, caller).await;
            let connection = connection.map_err(|status| mode.login_status(status))?;
            let mut request = Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            search.declare(request.headers_mut());
            let failure = match connection.send(request).await {
                Ok(response) => {
                    let (response, status) = early_status(method, response).await;
                    let Some(status) = status else {
                        let response = response.map(|body| log_out_on_rejection(self.login.clone(), body));
                        let response = response.map(|body| self.limits.limit_response(body));
                        return Ok(if caller.is_some() { connection.attach_to(response) } else { response });
                    };
                    if connection.follow_referral(&status, &mut search) {
                        continue;
                    }
                    if may_log_in && self.reset_login_after(&error::of(&status)).await {
                        (search, may_log_in) = (self.search(referral_timeout), false);
                        continue;
                    }
                    if search.skips_learner(&status) {
                        connection.leave();
                        continue;
                    }
                    if !may_retry(method, Delivery::Possible, status.code()) {
                        return Ok(response);
                    }
                    connection.leave();
                    search.unavailable = Some(status);
                    Ok(response)
                }
                // The caller chose the deadline, so its expiry is not a failure of the endpoint.
                Err(error) if is_deadline(&error) => {
                    return Err(Status::deadline_exceeded("context deadline exceeded"));
                }
                Err(error) => {
                    let (delivery, status) = (Delivery::after(&error), mode.transport_status(error));
                    if delivery == Delivery::NotSent || status.code() == Code::Unavailable {
                        connection.close();
                    }
                    if !may_retry(method, delivery, status.code()) {
                        return Err(status);
                    }
                    Err(status)
                }
            };
            if mode.waits() {
                if retries == RETRIES_MAX {
                    return failure;
                }
                retries += 1;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

impl Service<Request<Body>> for Pool {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

impl Connection {
    /// Closes the connection and moves the pool on to the next endpoint. Does nothing if it is already closed.
    pub fn close(&self) {
        if self.owner.disconnect(Some(&self.link)) {
            self.pool.demote(&self.endpoint);
        }
    }

    /// Moves the pool on to the next endpoint after this endpoint has responded with an error of its own.
    fn leave(&self) {
        if self.pool.shared.mode.waits() { self.close() } else { self.pool.demote(&self.endpoint) }
    }

    /// Moves on to the next endpoint if `status` is a referral. Returns whether it is.
    fn follow_referral(&self, status: &Status, search: &mut Search) -> bool {
        let Some(mode) = referral::mode(status) else { return false };
        self.pool.shared.mode.report(DialEvent::Referred { url: &self.endpoint.url, mode });
        self.leave();
        search.record_referral(&self.endpoint, status.clone());
        true
    }

    async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, transport::Error> {
        if let Some(token) = &self.token {
            let value = http::HeaderValue::from_bytes(token.as_encoded_bytes());
            request.headers_mut().insert("token", value.expect("metadata is a valid header value"));
        }
        self.link.channel.clone().oneshot(request).await
    }

    /// Keeps a dedicated connection registered until the response body is dropped.
    fn attach_to(self, response: Response<Body>) -> Response<Body> {
        let hold = move |frame| {
            let _ = &self;
            frame
        };
        response.map(|body| Body::new(body.map_frame(hold)))
    }
}
