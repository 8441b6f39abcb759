//! Tests of the HTTP routes against a fake member.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use cairn_client::dial::Dialer;
use cairn_core::api::{self, AlarmKind, AlarmMember, Header, Member, Request, Response, ResponseBody};
use cairn_core::error::Error;
use cairn_core::node::condition::{Changeover, Condition, Log, Pace, Standing};
use cairn_core::types::MemberId;
use http_body_util::BodyExt;
use tokio::sync::watch;
use tonic::service::Routes;
use tower::ServiceExt;

use super::client_port::ClientHttp;
use super::v2::{MessageStats, V2Http};
use crate::admit::Admission;
use crate::admit::auth::{AuthOptions, Authenticator};
use crate::dispatch::handle::{Call, Handle, MemberStatus};
use crate::listener::{Listener, ListenerOptions, SocketOptions};
use crate::respond::reply::Reply;
use crate::routes::Port;

/// Returns a fake member whose linearizable reads fail unless `quorum` is true.
fn handle(quorum: bool, status: watch::Receiver<MemberStatus>) -> Handle {
    let submit = move |call| {
        let Call::Request { request: Request::Range(range), reply, .. } = call else { panic!("{call:?}") };
        let response =
            Response { header: Header::default(), body: ResponseBody::Range(api::RangeResponse::default()) };
        let reply_of = if quorum || range.serializable {
            Ok(Reply { response, view: None, large: None })
        } else {
            Err(Error::Timeout)
        };
        let _ = reply.send(reply_of.into());
        Ok(())
    };
    Handle::new(Arc::new(submit), status)
}

fn router_of(state: ClientHttp) -> Router {
    super::client_port::routes(state).for_port(Port::Client).0.into_router()
}

fn routes(quorum: bool, status: MemberStatus, cors: &str, whitelist: &[&str]) -> Router {
    router_of(state(quorum, status, cors, whitelist))
}

fn state(quorum: bool, status: MemberStatus, cors: &str, whitelist: &[&str]) -> ClientHttp {
    let auth = Arc::new(Authenticator::new(AuthOptions::default()));
    let admission = Admission::new(handle(quorum, watch::channel(status).1), auth, None, None);
    ClientHttp {
        admission: admission.clone(),
        metrics: Arc::new(|| Box::pin(async { "m 1\n".to_owned() })),
        on_health_check: Arc::new(|_| ()),
        vars: Arc::new(|| "{}".to_owned()),
        set_log_level: |name| name == "DEBUG",
        probe_timeout: Duration::from_secs(5),
        cors: vec![cors.to_owned()],
        v2: V2Http::new(admission, false, Arc::new(MessageStats::default)),
        host_whitelist: whitelist.iter().map(|&name| name.to_owned()).collect(),
        gateway: None,
        page: None,
    }
}

async fn send_with(
    router: &Router,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> http::Response<Body> {
    let mut request = http::Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

async fn send(router: &Router, method: &str, path: &str, host: &str) -> (u16, http::HeaderMap, String) {
    let response = send_with(router, method, path, &[("host", host), ("origin", "http://ok.com")]).await;
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, headers, String::from_utf8(body.to_vec()).unwrap())
}

async fn get(router: &Router, path: &str) -> (u16, String) {
    let (status, _, body) = send(router, "GET", path, "x").await;
    (status, body)
}

fn with_leader() -> MemberStatus {
    MemberStatus { leader: MemberId(1), cluster_id: 0xbabc, ..Default::default() }
}

fn reply_of(status: u16, body: &str) -> (u16, String) {
    (status, body.to_owned())
}

#[tokio::test]
async fn health_reports_the_reason_for_a_failure() {
    let healthy = routes(true, with_leader(), "*", &[]);
    assert_eq!(get(&healthy, "/health").await, reply_of(200, r#"{"health":"true","reason":""}"#));
    let without_quorum = routes(false, with_leader(), "*", &[]);
    let unhealthy = |reason: &str| (503, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"));
    assert_eq!(get(&without_quorum, "/health").await, unhealthy("RANGE ERROR:etcdserver: request timed out"));
    assert_eq!(get(&without_quorum, "/health?serializable=true").await.0, 200);
    assert_eq!(get(&without_quorum, "/livez").await, reply_of(200, "ok\n"));
    assert_eq!(get(&without_quorum, "/readyz").await.0, 503);
    assert_eq!(get(&without_quorum, "/readyz/linearizable_read").await.0, 503);
    assert_eq!(get(&without_quorum, "/readyz?exclude=linearizable_read").await, reply_of(200, "ok\n"));
    assert_eq!(get(&without_quorum, "/livez?verbose").await, reply_of(200, "[+]serializable_read ok\nok\n"));
    let leaderless = routes(true, MemberStatus::default(), "*", &[]);
    assert_eq!(get(&leaderless, "/health").await, unhealthy("RAFT NO LEADER"));
    let alarms = vec![AlarmMember { member_id: MemberId(1), alarm: AlarmKind::NoSpace }];
    let full = routes(true, MemberStatus { alarms, ..with_leader() }, "*", &[]);
    assert_eq!(get(&full, "/health").await, unhealthy("ALARM NOSPACE"));
    assert_eq!(get(&full, "/health?exclude=NOSPACE").await.0, 200);
}

#[tokio::test]
async fn a_stopped_member_is_live_and_fails_the_other_probes_with_the_reason() {
    let stopped =
        routes(true, MemberStatus { stop_reason: Some("a reason".to_owned()), ..with_leader() }, "*", &[]);
    for path in ["/health", "/readyz", "/readyz/data_corruption"] {
        let (status, body) = get(&stopped, path).await;
        assert!(status == 503 && body.contains("has stopped serving: a reason"), "{path}: {body}");
    }
    for path in ["/livez", "/livez?exclude=serializable_read", "/health?serializable=true"] {
        assert_eq!(get(&stopped, path).await.0, 200, "{path}");
    }
}

#[tokio::test]
async fn a_shadow_that_does_not_know_the_users_refuses_a_log_level() {
    for (standing, is_refused) in [(Standing::Unlisted, true), (Standing::Learner, false)] {
        let condition = Condition { standing, changeover: Changeover::Shadow, ..Condition::default() };
        let shadow = routes(true, MemberStatus { condition, ..with_leader() }, "*", &[]);
        let (_, _, body) = send(&shadow, "PUT", "/config/local/log", "x").await;
        assert_eq!(body.contains("not supported for learner"), is_refused, "{body}");
    }
}

#[tokio::test]
async fn checks_are_listed_and_excluded_as_in_etcd() {
    let learner = routes(
        true,
        MemberStatus {
            condition: Condition { standing: Standing::Learner, ..Condition::default() },
            ..with_leader()
        },
        "*",
        &[],
    );
    let failed = reply_of(503, "[-]non_learner failed: not supported for learner\n\n");
    assert_eq!(get(&learner, "/readyz/non_learner").await, failed);
    assert_eq!(get(&learner, "/readyz/non_learner?exclude=non_learner").await, failed);
    let (status, body) = get(&learner, "/readyz?verbose&exclude=non_learner&exclude=unknown").await;
    assert_eq!(status, 200);
    assert!(body.contains("[+]linearizable_read ok\n") && body.ends_with("\nok\n"), "{body}");
    assert!(!body.contains("non_learner") && !body.contains("unknown"), "{body}");
    assert_eq!(get(&learner, "/livez/non_learner").await.0, 404);
}

#[tokio::test]
async fn the_other_client_routes_match_etcd() {
    let router = routes(true, with_leader(), "*", &[]);
    let (status, body) = get(&router, "/version").await;
    assert_eq!(status, 200);
    assert!(body.starts_with(r#"{"etcdserver":"3.7.1","etcdcluster":"not_decided""#), "{body}");
    assert_eq!(get(&router, "/metrics").await, reply_of(200, "m 1\n"));
    assert_eq!(get(&router, "/members").await, reply_of(404, "404 page not found\n"));
    let (status, headers, body) = send(&router, "POST", "/health", "x").await;
    assert_eq!(
        (status, body.as_str(), &headers["allow"]),
        (405, "Method Not Allowed\n", &"GET".parse().unwrap())
    );
    assert_eq!(headers["access-control-allow-origin"], "*");
    let (status, headers, body) = send(&router, "OPTIONS", "/nope", "x").await;
    assert_eq!((status, body.as_str()), (200, ""));
    assert_eq!(headers["access-control-allow-methods"], "POST, GET, OPTIONS, PUT, DELETE");
}

#[tokio::test]
async fn only_listed_hosts_and_origins_pass() {
    let router = routes(true, with_leader(), "http://ok.com", &["good.com", "::1"]);
    for (host, expected) in
        [("good.com:80", 200), ("good.com", 200), ("[::1]:80", 200), ("localhost", 421), ("127.0.0.1", 421)]
    {
        assert_eq!(send(&router, "GET", "/health", host).await.0, expected, "{host}");
    }
    let (_, headers, _) = send(&router, "GET", "/health", "good.com").await;
    assert_eq!(headers["access-control-allow-origin"], "http://ok.com");
    let default = router_of(ClientHttp { cors: Vec::new(), ..state(true, with_leader(), "", &[]) });
    assert!(!send(&default, "GET", "/health", "x").await.1.contains_key("access-control-allow-origin"));
    let open = routes(true, with_leader(), "*", &[]);
    let (_, headers, body) = send(&open, "GET", "/debug/vars", "x").await;
    assert_eq!((headers["access-control-allow-origin"].as_bytes(), body.as_str()), (&b"*"[..], "{}"));
    let strict = routes(true, with_leader(), "http://other.com", &[]);
    let (_, headers, _) = send(&strict, "GET", "/health", "x").await;
    assert!(!headers.contains_key("access-control-allow-origin"));
}

#[tokio::test]
async fn a_joining_member_fetches_what_a_peer_serves() {
    let members = vec![
        Member {
            id: MemberId(443629905751424238),
            name: "n1".to_owned(),
            peer_urls: vec!["http://127.0.0.1:32380".to_owned()],
            client_urls: vec!["http://127.0.0.1:32379".to_owned()],
            is_learner: false,
        },
        Member {
            id: MemberId(9558602275244244400),
            peer_urls: vec!["http://127.0.0.1:32390".to_owned()],
            is_learner: true,
            ..Default::default()
        },
    ];
    let status = watch::channel(MemberStatus { members: members.clone(), ..with_leader() }).1;
    let router = super::peer_port::routes(status).for_port(Port::Peer).0.into_router();
    let (_, body) = get(&router, "/members").await;
    // The bytes that etcd 3.4.23 returns for the same two members.
    let expected = concat!(
        r#"[{"id":443629905751424238,"peerURLs":["http://127.0.0.1:32380"],"name":"n1","#,
        r#""clientURLs":["http://127.0.0.1:32379"]},"#,
        r#"{"id":9558602275244244400,"peerURLs":["http://127.0.0.1:32390"],"isLearner":true}]"#,
        "\n"
    );
    assert_eq!(body, expected);
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let good = format!("http://{}", listener.local_addr().unwrap());
    let _serving = listener.serve(router, Routes::default(), ListenerOptions::for_test()).unwrap();
    let bad = "http://127.0.0.1:1".to_owned();
    // A peer that has bound its port but does not serve it must not delay the response of another peer.
    let bound = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let silent = format!("http://{}", bound.local_addr().unwrap());
    let wait = Duration::MAX;
    // An older release lists no member while it has no state.
    let listener = Listener::bind("http://127.0.0.1:0", &SocketOptions::default()).unwrap();
    let empty = [format!("http://{}", listener.local_addr().unwrap())];
    let older = Router::new().fallback(async || ([(cairn_client::peers::CLUSTER_ID, "babc")], "[]"));
    let _older = listener.serve(older, Routes::default(), ListenerOptions::for_test()).unwrap();
    let error = cairn_client::peers::fetch_members(&Dialer::default(), &empty, wait).await.unwrap_err();
    assert!(error.reasons[0].contains("no state"), "{:?}", error.reasons);
    let found =
        cairn_client::peers::fetch_members(&Dialer::default(), &[silent, bad.clone(), good], wait).await;
    assert_eq!(found, Ok((0xbabc, members)));
    let error = cairn_client::peers::fetch_members(&Dialer::default(), &[bad], wait).await.unwrap_err();
    assert_eq!(error.to_string(), "could not retrieve cluster information from the given URLs");
}

#[tokio::test]
async fn the_page_is_not_shared_with_other_origins() {
    let router = router_of(ClientHttp { page: Some("/ui"), ..state(true, with_leader(), "*", &[]) });
    for (path, shared) in [("/ui", false), ("/ui/app.js", false), ("/uix", true), ("/version", true)] {
        let (_, headers, _) = send(&router, "GET", path, "x").await;
        assert_eq!(headers.contains_key("access-control-allow-origin"), shared, "{path}");
    }
}

#[tokio::test]
async fn a_member_that_is_stalled_or_repairs_its_log_is_live_but_not_ready() {
    let cases = [
        (Condition { pace: Pace::LogHangs, ..Condition::default() }, "a write to the log has not finished"),
        (Condition { log: Log::UnderRepair, ..Condition::default() }, "the member's log is damaged"),
    ];
    for (condition, reason) in cases {
        let router = routes(true, MemberStatus { condition, ..with_leader() }, "*", &[]);
        let (status, body) = get(&router, "/readyz").await;
        assert_eq!(status, 503);
        assert!(body.contains(&format!("[-]linearizable_read failed: {reason}")), "{body}");
        assert_eq!(get(&router, "/livez").await.0, 200);
    }
}

#[tokio::test]
async fn a_probe_waits_for_the_end_of_a_stall() {
    let condition = Condition { pace: Pace::LogHangs, ..Condition::default() };
    for path in ["/readyz", "/health"] {
        let status =
            watch::Sender::new(MemberStatus { condition, referral: condition.referral(), ..with_leader() });
        let auth = Arc::new(Authenticator::new(AuthOptions::default()));
        let admission = Admission::new(handle(true, status.subscribe()), auth, None, None);
        let router = router_of(ClientHttp { admission, ..state(true, with_leader(), "*", &[]) });
        let mut probe = std::pin::pin!(get(&router, path));
        assert!(futures::poll!(&mut probe).is_pending());
        status.send_replace(with_leader());
        assert_eq!(probe.await.0, 200);
    }
}
