//! The retry rules, checked against scripted servers in both modes.

use std::collections::VecDeque;
use std::convert::Infallible;

use bytes::Bytes;
use cairn_core::referral::{ALTERNATIVE_HEADER, HEADER, NOT_SENT};
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use tokio::net::TcpListener;
use tonic::metadata::MetadataMap;

use super::*;
use crate::convert::status;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::{AuthenticateResponse, PutRequest, RangeRequest};

/// A server's reaction to one request.
#[derive(Clone)]
enum Step {
    Succeed,
    Token(&'static str),
    /// Responds with the error in the headers.
    Fail(Error),
    /// Responds with the error in the trailers, as a stream and etcd's TLS port do.
    FailLate(Error),
    /// Responds with an empty message, and then with the error.
    FailAfterMessage(Error),
    /// Refers the request, in the headers.
    Refer,
    /// Refers the request, in the trailers.
    ReferLate,
    /// Refers a client that is known to retry, and otherwise responds with the error.
    ReferOr(Error),
    /// Closes the connection after it has received the request.
    HangUp,
    /// Responds at once and never ends the response, as a watch does. Notifies when the client cancels the stream.
    StayOpen(Arc<Notify>),
    /// Responds with [`SMALL_MESSAGES`] messages in a frame each. Notifies when the last one is queued.
    Flood(Arc<Notify>),
}

/// This many messages of 32 bytes nearly fill a stream's window.
const SMALL_MESSAGES: usize = 60_000;

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// A gRPC server that follows a script, and succeeds once the script has ended.
struct Server {
    url: String,
    log: Arc<Mutex<Vec<String>>>,
}

impl Server {
    async fn start(script: impl IntoIterator<Item = Step>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { url: format!("http://{}", listener.local_addr().unwrap()), log: Arc::default() };
        let (script, log) = (Arc::new(Mutex::new(VecDeque::from_iter(script))), server.log.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, script.clone(), log.clone()));
            }
        });
        server
    }

    /// Returns the methods that were called, each followed by its token.
    fn calls(&self) -> String {
        self.log.lock().unwrap().join(" ")
    }
}

async fn serve(
    stream: tokio::net::TcpStream,
    script: Arc<Mutex<VecDeque<Step>>>,
    log: Arc<Mutex<Vec<String>>>,
) {
    let hang_up = Arc::new(Notify::new());
    let service = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| {
        let method = request.uri().path().rsplit('/').next().unwrap();
        let mut step = Step::Succeed;
        if method != "Check" {
            let token = request.headers().get("token").map(|token| format!(":{}", token.to_str().unwrap()));
            log.lock().unwrap().push(format!("{method}{}", token.unwrap_or_default()));
            step = script.lock().unwrap().pop_front().unwrap_or(step);
        }
        let hang_up = hang_up.clone();
        async move {
            let retries = RETRY_HEADERS.iter().any(|name| request.headers().contains_key(*name));
            let mut requests = request.into_body();
            if !matches!(step, Step::StayOpen(_) | Step::Refer | Step::ReferLate | Step::ReferOr(_)) {
                let _ = (&mut requests).collect().await;
            }
            Ok::<_, Infallible>(match step {
                Step::Succeed => response(Some(Vec::new()), &Status::ok("")),
                Step::Token(token) => {
                    let message = AuthenticateResponse { header: None, token: token.to_owned() };
                    response(Some(message.encode_to_vec()), &Status::ok(""))
                }
                Step::Refer => referred().into_http(),
                Step::ReferLate => response(None, &referred()),
                Step::ReferOr(_) if retries => referred().into_http(),
                Step::Fail(error) | Step::ReferOr(error) => status(error).into_http(),
                Step::FailLate(error) => response(None, &status(error)),
                Step::FailAfterMessage(error) => response(Some(Vec::new()), &status(error)),
                Step::StayOpen(canceled) => {
                    let held = (requests, NotifyOnDrop(canceled));
                    let frames = futures::stream::once(async move {
                        let _held = held;
                        std::future::pending::<Result<Frame<Bytes>, Status>>().await
                    });
                    Response::new(Body::new(http_body_util::StreamBody::new(frames)))
                }
                Step::Flood(queued) => {
                    let frames = (1..=SMALL_MESSAGES).map(move |number| {
                        if number == SMALL_MESSAGES {
                            queued.notify_one();
                        }
                        Ok::<_, Status>(Frame::data(Bytes::from_static(&[0; 32])))
                    });
                    Response::new(Body::new(http_body_util::StreamBody::new(futures::stream::iter(frames))))
                }
                Step::HangUp => {
                    hang_up.notify_one();
                    std::future::pending().await
                }
            })
        }
    });
    let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::select! {
        _ = builder.serve_connection(TokioIo::new(stream), service) => {}
        () = hang_up.notified() => {}
    }
}

fn response(message: Option<Vec<u8>>, status: &Status) -> Response<Body> {
    let mut trailers = http::HeaderMap::new();
    status.add_header(&mut trailers).unwrap();
    let framed =
        |message: Vec<u8>| [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &message[..]].concat();
    let data = message.map(|message| Frame::data(Bytes::from(framed(message))));
    let frames = data.into_iter().chain([Frame::trailers(trailers)]).map(Ok::<_, Status>);
    Response::new(Body::new(http_body_util::StreamBody::new(futures::stream::iter(frames))))
}

fn referred() -> Status {
    let mut status = Status::unavailable(NOT_SENT);
    status.metadata_mut().insert(HEADER, "cut_off".parse().unwrap());
    status
}

const MODES: [bool; 2] = [false, true];
const FORMS: [fn(Error) -> Step; 2] = [Step::Fail, Step::FailLate];

fn pool(waits: bool, urls: &[&String]) -> Pool {
    let urls = urls.iter().map(|url| (*url).clone()).collect();
    if !waits {
        return Pool::new(Dialer::default(), urls);
    }
    let limit = Duration::from_secs(60);
    let on_dial = Arc::new(|_: DialEvent<'_>| {});
    let options =
        WaitOptions { dial_timeout: limit, keepalive_time: limit, keepalive_timeout: limit, on_dial };
    Pool::waiting(Dialer::default(), urls, options)
}

fn logged_in(waits: bool, urls: &[&String]) -> Pool {
    pool(waits, urls).logged_in("ann".to_owned(), "secret".to_owned())
}

/// Returns the URL of a socket that does not exist.
fn unreachable() -> String {
    format!("unix://{}/missing", tempfile::tempdir().unwrap().path().display())
}

async fn put(pool: &Pool) -> Result<(), Status> {
    KvClient::new(pool.clone()).put(PutRequest::default()).await.map(drop)
}

async fn get(pool: &Pool) -> Result<(), Status> {
    KvClient::new(pool.clone()).range(RangeRequest::default()).await.map(drop)
}

#[tokio::test]
async fn a_write_that_was_not_sent_goes_to_the_next_endpoint() {
    for waits in MODES {
        let server = Server::start([]).await;
        let pool = pool(waits, &[&unreachable(), &server.url]);
        put(&pool).await.unwrap();
        assert_eq!((server.calls().as_str(), &pool.urls()[0]), ("Put", &server.url));
    }
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_retried() {
    for waits in MODES {
        for step in [Step::HangUp, Step::Fail(Error::Timeout), Step::Fail(Error::NoLeader)] {
            let (first, second) = (Server::start([step]).await, Server::start([]).await);
            let status = put(&pool(waits, &[&first.url, &second.url])).await.unwrap_err();
            assert!(error::is_endpoint_failure(&status), "{status}");
            assert_ne!(status.message(), NOT_SENT);
            assert_eq!([first.calls(), second.calls()], ["Put", ""]);
        }
    }
}

#[tokio::test]
async fn a_write_that_is_declared_idempotent_is_retried() {
    for waits in MODES {
        let (first, second) = (Server::start([Step::Fail(Error::Timeout)]).await, Server::start([]).await);
        let call = |pool| async { KvClient::new(pool).put(PutRequest::default()).await };
        let pool = pool(waits, &[&first.url, &second.url]);
        pool.retry_idempotent(Duration::ZERO, error::is_endpoint_failure, call).await.unwrap();
        assert_eq!([first.calls(), second.calls()], ["Put", "Put"]);
    }
}

#[tokio::test]
async fn a_read_fails_over_only_if_the_endpoint_is_unavailable() {
    for waits in MODES {
        let first = Server::start([Step::Fail(Error::Compacted), Step::Fail(Error::NoLeader)]).await;
        let second = Server::start([]).await;
        let pool = pool(waits, &[&first.url, &second.url]);
        assert_eq!(error::of(&get(&pool).await.unwrap_err()), Error::Compacted);
        get(&pool).await.unwrap();
        get(&pool).await.unwrap();
        assert_eq!([first.calls(), second.calls()], ["Range Range", "Range Range"]);
    }
}

#[tokio::test]
async fn requests_and_logins_skip_learners() {
    for (waits, form) in MODES.into_iter().flat_map(|waits| FORMS.map(|form| (waits, form))) {
        let learner = || Server::start([form(Error::NotSupportedForLearner)]);
        let (first, voter) = (learner().await, Server::start([]).await);
        put(&pool(waits, &[&first.url, &voter.url])).await.unwrap();
        assert_eq!([first.calls(), voter.calls()], ["Put", "Put"]);

        let (first, voter) = (learner().await, Server::start([Step::Token("t")]).await);
        put(&logged_in(waits, &[&first.url, &voter.url])).await.unwrap();
        assert_eq!([first.calls(), voter.calls()], ["Authenticate", "Authenticate Put:t"]);

        let (first, second) = (learner().await, learner().await);
        let status = put(&pool(waits, &[&first.url, &second.url])).await.unwrap_err();
        assert_eq!(error::of(&status), Error::NotSupportedForLearner);
    }
}

#[tokio::test]
async fn a_fail_fast_pool_tries_each_endpoint_once() {
    let (first, second) =
        (Server::start([Step::Fail(Error::NoLeader)]).await, Server::start([Step::HangUp]).await);
    let status = get(&pool(false, &[&first.url, &second.url, &unreachable()])).await.unwrap_err();
    assert_eq!(error::of(&status), Error::NoLeader);
    assert_eq!([first.calls(), second.calls()], ["Range", "Range"]);

    let status = put(&pool(false, &[&unreachable()])).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NOT_SENT));
}

#[tokio::test]
async fn a_waiting_pool_retries_a_read_a_limited_number_of_times() {
    let server = Server::start(vec![Step::Fail(Error::NoLeader); 200]).await;
    assert_eq!(error::of(&get(&pool(true, &[&server.url])).await.unwrap_err()), Error::NoLeader);
    assert_eq!(server.log.lock().unwrap().len(), 1 + RETRIES_MAX as usize);
}

#[tokio::test]
async fn a_rejected_token_is_replaced_once_per_request() {
    for (waits, form) in MODES.into_iter().flat_map(|waits| FORMS.map(|form| (waits, form))) {
        let expired = || form(Error::InvalidAuthToken);
        let server = Server::start([Step::Token("a"), expired(), Step::Token("b"), expired()]).await;
        let status = put(&logged_in(waits, &[&server.url])).await.unwrap_err();
        assert_eq!(error::of(&status), Error::InvalidAuthToken);
        assert_eq!(server.calls(), "Authenticate Put:a Authenticate Put:b");
    }
}

#[tokio::test]
async fn a_stream_that_ends_with_a_rejected_token_causes_a_new_login() {
    let expired = Step::FailAfterMessage(Error::InvalidAuthToken);
    let server = Server::start([Step::Token("a"), expired, Step::Token("b")]).await;
    let pool = logged_in(false, &[&server.url]);
    let request = Request::post("/v3electionpb.Election/Observe").body(Body::empty()).unwrap();
    pool.clone().send(request).await.unwrap().into_body().collect().await.unwrap();
    put(&pool).await.unwrap();
    assert_eq!(server.calls(), "Authenticate Observe:a Authenticate Put:b");
}

#[tokio::test]
async fn a_lease_renewal_replaces_a_rejected_token() {
    for waits in MODES {
        let server =
            Server::start([Step::Token("a"), Step::FailLate(Error::InvalidAuthToken), Step::Token("b")])
                .await;
        logged_in(waits, &[&server.url]).renew_lease(1, MetadataMap::new()).await.unwrap();
        assert_eq!(server.calls(), "Authenticate LeaseKeepAlive:a Authenticate LeaseKeepAlive:b");
    }
}

#[tokio::test]
async fn the_pool_logs_in_after_authentication_is_enabled() {
    for waits in MODES {
        let denied = || Step::Fail(Error::PermissionDenied);
        let script = [Step::Fail(Error::AuthNotEnabled), denied(), Step::Token("a"), Step::Succeed, denied()];
        let server = Server::start(script).await;
        let pool = logged_in(waits, &[&server.url]);
        put(&pool).await.unwrap();
        assert_eq!(put(&pool).await.unwrap_err().code(), Code::PermissionDenied);
        assert_eq!(server.calls(), "Authenticate Put Authenticate Put:a Put:a");
    }
}

#[tokio::test]
async fn a_login_fails_over_unless_it_is_rejected() {
    for waits in MODES {
        let first = Server::start([Step::Fail(Error::NoLeader)]).await;
        let (second, third) = (Server::start([Step::Fail(Error::AuthFailed)]).await, Server::start([]).await);
        let status = put(&logged_in(waits, &[&first.url, &second.url, &third.url])).await.unwrap_err();
        assert!(error::is_refusal(&status) && error::of(&status) == Error::AuthFailed, "{status}");
        assert_eq!([first.calls(), second.calls(), third.calls()], ["Authenticate", "Authenticate", ""]);
    }
}

#[tokio::test]
async fn dropping_the_responses_cancels_a_watch() {
    for waits in MODES {
        let canceled = Arc::new(Notify::new());
        let server = Server::start([Step::StayOpen(canceled.clone())]).await;
        let pool = pool(waits, &[&server.url]);
        drop(pool.watch(Default::default(), MetadataMap::new()).await.unwrap());
        tokio::time::timeout(Duration::from_secs(30), canceled.notified()).await.unwrap();
    }
}

#[tokio::test]
async fn a_stream_error_caused_by_the_caller_does_not_fail_over() {
    let (first, second) = (Server::start([]).await, Server::start([]).await);
    let pool = pool(false, &[&first.url, &second.url]);
    let connection = pool.connect().await.unwrap();
    // The second `Unavailable` concerns a connection that is already closed.
    for (code, current) in
        [(Code::Unauthenticated, &first), (Code::Unavailable, &second), (Code::Unavailable, &second)]
    {
        connection.stream_failed(&Status::new(code, ""));
        assert_eq!(pool.urls()[0], current.url);
    }
}

#[test]
fn configured_endpoints_stay_and_advertised_endpoints_follow_the_cluster() {
    let pool = Pool::new(Dialer::default(), vec!["http://a:1".into()]);
    pool.learn(1, &["http://b:1".into(), "http://c:1".into()]);
    assert_eq!(pool.urls(), ["http://a:1", "http://b:1", "http://c:1"]);
    pool.fail_over();
    assert_eq!(pool.urls(), ["http://b:1", "http://c:1", "http://a:1"]);
    pool.learn(1, &["http://c:1".into()]);
    assert_eq!(pool.urls(), ["http://c:1", "http://a:1"]);
}

#[tokio::test]
async fn a_stream_survives_a_reader_that_pauses_for_many_small_messages() {
    let queued = Arc::new(Notify::new());
    let server = Server::start([Step::Flood(queued.clone())]).await;
    let pool = pool(true, &[&server.url]);
    let request = Request::post("/etcdserverpb.Watch/Watch").body(Body::empty()).unwrap();
    let unread = pool.clone().send(request).await.unwrap();
    timeout(Duration::from_secs(60), queued.notified()).await.expect("the connection stays open");
    // This response follows most of the messages on the connection.
    get(&pool).await.unwrap();
    assert_eq!(unread.into_body().collect().await.unwrap().to_bytes().len(), 32 * SMALL_MESSAGES);
}

#[tokio::test]
async fn an_advertised_url_gets_no_password_until_it_names_its_cluster() {
    let server = Server::start([Step::StayOpen(Arc::default())]).await;
    let pool = Pool::advertised(Dialer::default(), 7, server.url.clone());
    assert!(get(&pool.logged_in("ann".to_owned(), "secret".to_owned())).await.is_err());
    assert_eq!(server.calls(), "Watch");
}

#[tokio::test]
async fn referred_writes_and_logins_go_to_the_next_endpoint() {
    for waits in MODES {
        for step in [Step::Refer, Step::ReferLate, Step::ReferOr(Error::Compacted)] {
            let (sick, healthy) = (Server::start([step.clone()]).await, Server::start([]).await);
            let pool = pool(waits, &[&sick.url, &healthy.url]);
            put(&pool).await.unwrap();
            put(&pool).await.unwrap();
            assert_eq!([sick.calls(), healthy.calls()], ["Put", "Put Put"]);

            let (sick, healthy) = (Server::start([step]).await, Server::start([Step::Token("t")]).await);
            put(&logged_in(waits, &[&sick.url, &healthy.url])).await.unwrap();
            assert_eq!([sick.calls(), healthy.calls()], ["Authenticate", "Authenticate Put:t"]);
        }
    }
}

#[tokio::test]
async fn a_write_that_was_delivered_after_a_referral_is_not_declared_retryable() {
    for waits in MODES {
        for step in [Step::HangUp, Step::Fail(Error::Timeout)] {
            let (sick, other) = (Server::start([Step::Refer]).await, Server::start([step]).await);
            let status = put(&pool(waits, &[&sick.url, &other.url])).await.unwrap_err();
            assert!(status.message() != NOT_SENT && referral::mode(&status).is_none(), "{status}");
            assert_eq!([sick.calls(), other.calls()], ["Put", "Put"]);
        }
    }
}

#[tokio::test]
async fn a_member_gives_its_own_response_once_the_alternatives_have_failed() {
    for waits in MODES {
        let first = Server::start(vec![Step::ReferOr(Error::NoLeader); 4]).await;
        let second = Server::start(vec![Step::Refer; 4]).await;
        let pool = || pool(waits, &[&first.url, &second.url, &unreachable()]);
        // A proxy forwards its client's metadata.
        let mut request = tonic::Request::new(PutRequest::default());
        request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
        request.metadata_mut().insert(ALTERNATIVE_HEADER, "true".parse().unwrap());
        let status = KvClient::new(pool()).put(request).await.unwrap_err();
        assert_eq!(error::of(&status), Error::NoLeader);
        let status = pool().watch(Default::default(), MetadataMap::new()).await.unwrap_err();
        assert_eq!(error::of(&status), Error::NoLeader);
        assert_eq!([first.calls(), second.calls()], ["Put Put Watch Watch", "Put Watch"]);
    }
}

#[tokio::test]
async fn a_write_that_all_endpoints_refer_waits_for_the_pools_timeout() {
    for waits in MODES {
        let server = Server::start(vec![Step::Refer; 5]).await;
        let pool = pool(waits, &[&server.url]);
        let status = put(&pool.with_referral_timeout(Duration::ZERO)).await.unwrap_err();
        assert_eq!((status.message(), referral::mode(&status)), (NOT_SENT, Some("cut_off")));
        put(&pool.with_referral_timeout(Duration::from_secs(60))).await.unwrap();
    }
}

#[tokio::test]
async fn the_next_watch_avoids_a_member_that_has_ended_one() {
    for waits in MODES {
        let (sick, healthy) = (Server::start([Step::ReferLate]).await, Server::start([]).await);
        let pool = pool(waits, &[&sick.url, &healthy.url]);
        let mut responses = pool.watch(Default::default(), MetadataMap::new()).await.unwrap();
        responses.message().await.unwrap_err();
        assert_eq!(pool.urls()[0], healthy.url);
    }
}

#[tokio::test]
async fn a_write_is_repeated_after_a_goaway_only_if_the_server_has_not_accepted_it() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const HEADERS: u8 = 1;
    for (last_stream, repeated) in [(0, "Put"), (1, "")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.read_exact(&mut [0; 24]).await.unwrap();
            let mut head = [0; 9];
            while head[3] != HEADERS {
                socket.read_exact(&mut head).await.unwrap();
                socket.read_exact(&mut vec![0; usize::from(head[2])]).await.unwrap();
            }
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
            socket.write_all(&[&settings[..], &goaway].concat()).await.unwrap();
            socket.shutdown().await.unwrap();
            let _ = socket.read_to_end(&mut Vec::new()).await;
        });
        let other = Server::start([]).await;
        let result = put(&pool(false, &[&url, &other.url])).await;
        assert_eq!((other.calls().as_str(), result.is_ok()), (repeated, last_stream == 0));
    }
}
