//! Sends malformed requests to the JSON gateway and the v2 API of an in-process member. Every request must
//! get a response in etcd's format, without a panic or unbounded memory use.
//!
//! `CAIRN_FUZZ_SECONDS` (default 5) is the duration of each of the two tests, and `CAIRN_FUZZ_SEED` (default
//! 1) is their seed. The same seed produces the same requests in the same order.
//!
//! `seeded` is a short run of the fuzz targets in `parsers`.

#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

mod event_loop;
mod gateway;
mod member;
mod mutate;
mod parsers;
mod seeded;
mod v2;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use cairn_core::rng::Rng;
use cairn_net::admit::Admission;
use cairn_net::admit::auth::{AuthOptions, Authenticator};
use cairn_net::api::Api;
use cairn_net::http::client_port::{self, ClientHttp};
use cairn_net::http::v2::{MessageStats, V2Http};
use cairn_net::routes::Port;
use cairn_net::wire::gateway as json_gateway;
use event_loop::server_info;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use member::Member;
use tower::ServiceExt as _;

/// The member is replaced after this many requests, which discards their data.
const REQUESTS_PER_MEMBER: u64 = 10_000;
/// A busy host takes longer instead of testing less.
const REQUESTS_MIN: u64 = 2000;
/// The memory limit of this process, including its members' data.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// The timeout for a response that must not block.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a response that may block or stream forever.
const BLOCKING_TIMEOUT: Duration = Duration::from_millis(5);
/// How much of a response body is read.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A request that may be malformed.
#[derive(Clone, Debug)]
struct FuzzRequest {
    method: Method,
    uri: String,
    form: bool,
    body: Vec<u8>,
    /// The request may wait for an event that never happens.
    may_block: bool,
}

#[derive(Debug)]
struct FuzzResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    /// Whether the whole body was read.
    complete: bool,
}

fn number(variable: &str, default: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Returns the peak resident memory of this process.
fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// Returns all HTTP routes of a member's client port.
fn client_router(member: &Member, auth: Arc<Authenticator>) -> Router {
    let admission = Admission::new(member.handle.clone(), auth.clone(), None, None);
    let api = Api::new(admission.clone(), server_info(auth));
    let routes = client_port::routes(ClientHttp {
        v2: V2Http::new(admission.clone(), true, Arc::new(MessageStats::default)),
        admission,
        metrics: Arc::new(|| Box::pin(async { String::new() })),
        vars: Arc::new(String::new),
        set_log_level: |_| false,
        on_health_check: Arc::new(|_| ()),
        probe_timeout: RESPONSE_TIMEOUT,
        cors: Vec::new(),
        host_whitelist: Vec::new(),
        gateway: Some(json_gateway::router(api)),
        page: None,
    });
    routes.for_port(Port::Client).0.into_router()
}

/// Sends a request. Returns `None` if its URI is invalid, or if it may block and no response has started.
async fn send(router: Router, input: FuzzRequest) -> Option<FuzzResponse> {
    let mut request = Request::builder().method(input.method).uri(input.uri).header("host", "x");
    if input.form {
        request = request.header("content-type", "application/x-www-form-urlencoded");
    }
    // The HTTP server would reject an invalid URI before it reaches a route.
    let request = request.body(Body::from(input.body)).ok()?;
    let timeout = if input.may_block { BLOCKING_TIMEOUT } else { RESPONSE_TIMEOUT };
    let response = match tokio::time::timeout(timeout, router.oneshot(request)).await {
        Ok(Ok(response)) => response,
        Err(_) if input.may_block => return None,
        Err(_) => panic!("no response after {RESPONSE_TIMEOUT:?}"),
    };
    let (head, mut body) = response.into_parts();
    let mut output =
        FuzzResponse { status: head.status, headers: head.headers, body: Vec::new(), complete: false };
    while output.body.len() < RESPONSE_BYTES_MAX {
        match tokio::time::timeout(timeout, body.frame()).await {
            Ok(None) => {
                output.complete = true;
                break;
            }
            Ok(Some(frame)) => {
                let data = frame.expect("the response body has no error").into_data();
                output.body.extend_from_slice(&data.unwrap_or_default());
            }
            Err(_) if input.may_block => break,
            Err(_) => panic!("the response is incomplete after {RESPONSE_TIMEOUT:?}"),
        }
    }
    Some(output)
}

/// Sends generated requests until the time is up. `check` describes the problem with an invalid response.
fn fuzz(
    generate: impl Fn(&mut Rng) -> FuzzRequest,
    check: impl Fn(&FuzzRequest, &FuzzResponse) -> Result<(), String>,
) {
    let duration = Duration::from_secs(number("CAIRN_FUZZ_SECONDS", 5));
    let seed = number("CAIRN_FUZZ_SEED", 1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let started = Instant::now();
    let (mut sent, mut succeeded, mut refused) = (0_u64, 0_u64, 0_u64);
    let is_running = |sent| sent < REQUESTS_MIN || started.elapsed() < duration;
    while is_running(sent) {
        let auth = AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() };
        let auth = Arc::new(Authenticator::new(auth));
        let member = Member::start(seed, auth.clone());
        let router = runtime.block_on(async { client_router(&member, auth) });
        let last = sent + REQUESTS_PER_MEMBER;
        while sent < last && is_running(sent) {
            let input = generate(&mut Rng::derive(seed, &[sent]));
            let explain = |what: &dyn Debug| -> ! {
                let body = String::from_utf8_lossy(&input.body);
                let FuzzRequest { method, uri, .. } = &input;
                let what = format!("{what:?}");
                panic!("seed {seed}, request {sent}: {method} {uri}\n{body:.2000}\n{what:.2000}")
            };
            // The request runs in its own task, so that a panic can be reported together with the request.
            let result = runtime.block_on(runtime.spawn(send(router.clone(), input.clone())));
            match result {
                Err(error) => explain(&error),
                Ok(_) if member.has_failed() => explain(&"the member's thread has panicked"),
                Ok(None) => {}
                Ok(Some(output)) => {
                    if let Err(problem) = check(&input, &output) {
                        explain(&(problem, String::from_utf8_lossy(&output.body), output.status));
                    }
                    *(if output.status.is_success() { &mut succeeded } else { &mut refused }) += 1;
                }
            }
            sent += 1;
        }
        assert!(member.stop(), "seed {seed}, before request {sent}: the member's thread has panicked");
        let peak = peak_bytes();
        assert!(peak < MEMORY_BYTES_MAX, "seed {seed}: {peak} bytes after {sent} requests");
    }
    println!(
        "{sent} requests: {succeeded} succeeded, {refused} were refused; at most {} MiB",
        peak_bytes() >> 20
    );
    assert!(succeeded > 100 && refused > 100, "{succeeded} and {refused} of {sent}");
}
