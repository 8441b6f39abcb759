//! Damaged requests to the JSON gateway and the v2 API, in this process: each is answered, in etcd's form, and nothing
//! panics or grows.
//!
//! `CAIRN_FUZZ_SECONDS` (5) is how long each of the two tests runs, `CAIRN_FUZZ_SEED` (1) where it begins. The same seed
//! makes the same requests in the same order.
//!
//! `seeded` is a short run of the fuzz targets in `parsers`.

#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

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
use cairn_net::admission::Admission;
use cairn_net::auth::{AuthOptions, Authenticator};
use cairn_net::http::client_port::{self, ClientHttp};
use cairn_net::http::gateway as json_gateway;
use cairn_net::http::v2::{MessageStats, V2Http};
use cairn_net::routes::Port;
use cairn_net::services;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use member::{Member, REQUEST_BYTES_MAX, server_info};
use tower::ServiceExt as _;

/// Requests to one member; what they leave behind goes with it.
const REQUESTS_A_MEMBER: u64 = 10_000;
/// What this process may take, with the data of its members.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// How long any answer may take to begin, unless it may wait for others.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// What is waited for of an answer that may go on for ever.
const GLANCE: Duration = Duration::from_millis(5);
/// What is read of an answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A request that may be damaged.
#[derive(Clone, Debug)]
struct Asked {
    method: Method,
    uri: String,
    form: bool,
    body: Vec<u8>,
    /// It may wait for something that never comes.
    waits: bool,
}

#[derive(Debug)]
struct Answered {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    /// The body has come to its end.
    whole: bool,
}

fn number(variable: &str, default: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is to be a number")))
}

/// The most memory that this process has ever had.
fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// All pages of a member's client port.
fn pages(member: &Member, auth: Arc<Authenticator>) -> Router {
    let admission = Admission::new(member.handle.clone(), auth.clone(), None, None);
    let info = server_info(auth);
    let grpc = services::router(admission.clone(), info).prepare().into_axum_router();
    let routes = client_port::routes(ClientHttp {
        v2: V2Http::new(admission.clone(), true, Arc::new(MessageStats::default)),
        admission,
        metrics: Arc::new(String::new),
        vars: Arc::new(String::new),
        set_log_level: |_| false,
        checked: Arc::new(|_| ()),
        probe_timeout: ANSWER_MAX,
        cors: Vec::new(),
        host_whitelist: Vec::new(),
        gateway: Some(json_gateway::router(grpc, REQUEST_BYTES_MAX)),
        ui: None,
    });
    routes.for_port(Port::Client).0.into_router()
}

/// The answer; nothing if it has not begun and need not.
async fn ask(pages: Router, asked: Asked) -> Option<Answered> {
    let mut request = Request::builder().method(asked.method).uri(asked.uri).header("host", "x");
    if asked.form {
        request = request.header("content-type", "application/x-www-form-urlencoded");
    }
    // A client whose address no server would take is refused before it comes here.
    let request = request.body(Body::from(asked.body)).ok()?;
    let patience = if asked.waits { GLANCE } else { ANSWER_MAX };
    let response = match tokio::time::timeout(patience, pages.oneshot(request)).await {
        Ok(Ok(response)) => response,
        Err(_) if asked.waits => return None,
        Err(_) => panic!("no answer after {ANSWER_MAX:?}"),
    };
    let (head, mut body) = response.into_parts();
    let mut answered =
        Answered { status: head.status, headers: head.headers, body: Vec::new(), whole: false };
    while answered.body.len() < ANSWER_BYTES_MAX {
        match tokio::time::timeout(patience, body.frame()).await {
            Ok(None) => {
                answered.whole = true;
                break;
            }
            Ok(Some(frame)) => {
                let data = frame.expect("an answer does not break off").into_data();
                answered.body.extend_from_slice(&data.unwrap_or_default());
            }
            Err(_) if asked.waits => break,
            Err(_) => panic!("half an answer after {ANSWER_MAX:?}"),
        }
    }
    Some(answered)
}

/// Sends requests until the time is up. `judge` says what is wrong with an answer.
fn fuzz(make: impl Fn(&mut Rng) -> Asked, judge: impl Fn(&Asked, &Answered) -> Result<(), String>) {
    let duration = Duration::from_secs(number("CAIRN_FUZZ_SECONDS", 5));
    let seed = number("CAIRN_FUZZ_SEED", 1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let begin = Instant::now();
    let (mut sent, mut good, mut refused) = (0_u64, 0_u64, 0_u64);
    while begin.elapsed() < duration {
        let auth = AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() };
        let auth = Arc::new(Authenticator::new(auth));
        let member = Member::start(seed, auth.clone());
        let pages = runtime.block_on(async { pages(&member, auth) });
        let last = sent + REQUESTS_A_MEMBER;
        while sent < last && begin.elapsed() < duration {
            let asked = make(&mut Rng::derive(seed, &[sent]));
            let explain = |what: &dyn Debug| -> ! {
                let body = String::from_utf8_lossy(&asked.body);
                let Asked { method, uri, .. } = &asked;
                let what = format!("{what:?}");
                panic!("seed {seed}, request {sent}: {method} {uri}\n{body:.2000}\n{what:.2000}")
            };
            // In a task of its own, whose panic is told together with the request.
            let answer = runtime.block_on(runtime.spawn(ask(pages.clone(), asked.clone())));
            match answer {
                Err(error) => explain(&error),
                Ok(_) if member.has_failed() => explain(&"the member's thread has panicked"),
                Ok(None) => {}
                Ok(Some(answered)) => {
                    if let Err(wrong) = judge(&asked, &answered) {
                        explain(&(wrong, String::from_utf8_lossy(&answered.body), answered.status));
                    }
                    *(if answered.status.is_success() { &mut good } else { &mut refused }) += 1;
                }
            }
            sent += 1;
        }
        assert!(member.stop(), "seed {seed}, before request {sent}: the member's thread has panicked");
        let peak = peak_bytes();
        assert!(peak < MEMORY_BYTES_MAX, "seed {seed}: {peak} bytes after {sent} requests");
    }
    println!("{sent} requests: {good} succeeded, {refused} were refused; at most {} MiB", peak_bytes() >> 20);
    assert!(good > 100 && refused > 100, "{good} and {refused} of {sent}");
}
