//! The files and headers of the page, and who may use it from a browser. What it shows is tested in a browser, see
//! `acceptance`.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use cairn_core::api::RangeRequest;
use cairn_core::error::Error;
use cairn_core::mvcc::{Groups, GroupsRequest, KeyChange, StoreView};
use cairn_core::types::Revision;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use tokio::sync::Semaphore;
use tower::ServiceExt as _;

use super::Ui;
use crate::http::client_port::ClientHttp;
use crate::http::tests::{led, router_of, state};
use crate::services::{Export, Views};

/// Nobody asks for keys here.
struct NoViews;

impl Views for NoViews {
    fn range(&self, _: &StoreView, _: &RangeRequest) -> Result<cairn_core::api::RangeResponse, Error> {
        Err(Error::Stopped)
    }

    fn slice(
        &self,
        _: &StoreView,
        _: &RangeRequest,
        _: usize,
        _: usize,
    ) -> Result<Vec<cairn_core::types::KeyValue>, Error> {
        Err(Error::Stopped)
    }

    fn groups(&self, _: &StoreView, _: &GroupsRequest) -> Result<Groups, Error> {
        Err(Error::Stopped)
    }

    fn key_changes(
        &self,
        _: &StoreView,
        _: &[u8],
        _: Option<Revision>,
        _: usize,
    ) -> Result<(Vec<KeyChange>, Option<Revision>), Error> {
        Err(Error::Stopped)
    }

    fn export(&self, _: StoreView) -> std::io::Result<Export> {
        Err(std::io::Error::other("there is none"))
    }
}

/// A gateway that lets those in who have a token.
fn gateway() -> Router {
    Router::new().fallback(|request: Request<Body>| async move {
        let known = request.headers().contains_key("authorization");
        let mut response = Response::new(Body::from(request.uri().path().to_owned()));
        *response.status_mut() = if known { http::StatusCode::OK } else { http::StatusCode::UNAUTHORIZED };
        response
    })
}

fn page(writable: bool, cors: &str) -> Router {
    let ui = Ui {
        writable,
        hosts: vec!["m0.example.org".to_owned()],
        cluster: Arc::new(|| Box::pin(std::future::ready("{}".into()))),
        views: Arc::new(NoViews),
        counting: Arc::new(Semaphore::new(1)),
    };
    router_of(ClientHttp { ui: Some(ui), gateway: Some(gateway()), ..state(true, led(), cors, &[]) })
}

async fn ask(router: &Router, method: Method, path: &str, headers: &[(&str, &str)]) -> (Response, String) {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (Response::from_parts(head, Body::empty()), String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn the_page_is_whole_and_loads_nothing_of_others() {
    let router = page(false, "*");
    let (_, mut waiting) = ask(&router, Method::GET, "/ui", &[]).await;
    let mut files = vec![];
    // Each file is found by the text of another one.
    while let Some(at) = waiting.find(['"', '\'']) {
        waiting = waiting.split_off(at + 1);
        let Some((name, _)) = waiting.split_once(['"', '\'']) else { break };
        let name = name.strip_prefix("/ui/").or(name.strip_prefix("./")).unwrap_or_default().to_owned();
        let is_file = [".js", ".css", ".svg"].iter().any(|ending| name.ends_with(ending));
        if !is_file || files.contains(&name) {
            continue;
        }
        let (response, text) =
            ask(&router, Method::GET, &format!("/ui/{name}"), &[("origin", "http://x.org")]).await;
        assert_eq!(response.status(), 200, "{name}");
        let headers = response.headers();
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"));
        assert_eq!(headers["x-content-type-options"], "nosniff");
        assert!(!headers.contains_key("access-control-allow-origin"), "{name} is for no other page");
        for way in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "new Function",
            "url(",
        ] {
            assert!(!text.contains(way), "{name}: {way}");
        }
        let names = text.matches("http://www.w3.org/2000/svg").count();
        assert_eq!(text.matches("://").count(), names, "{name} names another host");
        let tag = headers["etag"].to_str().unwrap();
        let (again, nothing) =
            ask(&router, Method::GET, &format!("/ui/{name}"), &[("if-none-match", tag)]).await;
        assert_eq!((again.status().as_u16(), nothing.as_str()), (304, ""));
        files.push(name);
        waiting.push_str(&text);
    }
    files.sort();
    let expected = [
        "advice.js",
        "api.js",
        "app.js",
        "dom.js",
        "icon.svg",
        "key.js",
        "keys.js",
        "live.js",
        "rates.js",
        "status.js",
        "style.css",
        "value.js",
    ];
    assert_eq!(files, expected);
    assert_eq!(ask(&router, Method::GET, "/ui/other.js", &[]).await.0.status(), 404);
    let off = router_of(state(true, led(), "*", &[]));
    assert_eq!(ask(&off, Method::GET, "/ui", &[]).await.0.status(), 404);
}

#[tokio::test]
async fn the_gateway_judges_who_sees_the_status() {
    let router = page(false, "*");
    let (refused, body) = ask(&router, Method::GET, "/ui/api/status", &[]).await;
    assert_eq!((refused.status().as_u16(), body.as_str()), (401, "/v3/maintenance/status"));
    let (_, body) = ask(&router, Method::GET, "/ui/api/status", &[("authorization", "t")]).await;
    assert_eq!(body, r#"{"writable":false,"cluster":{}}"#);
}

#[tokio::test]
async fn a_page_that_may_write_keeps_others_away() {
    let cases = [
        // Programs.
        ("m0:2379", None, true),
        // The page itself, under a name that is the member's.
        ("127.0.0.1:2379", Some("http://127.0.0.1:2379"), true),
        ("[::1]:2379", Some("https://[::1]:2379"), true),
        ("localhost:2379", Some("http://localhost:2379"), true),
        ("m0.example.org", Some("https://m0.example.org"), true),
        // Other pages, one of which has its own name pointed here.
        ("127.0.0.1:2379", Some("http://evil.org"), false),
        ("127.0.0.1:2379", Some("http://127.0.0.1:8080"), false),
        ("127.0.0.1:2379", Some("null"), false),
        ("evil.org:2379", Some("http://evil.org:2379"), false),
        // One that the operator trusts.
        ("127.0.0.1:2379", Some("http://ok.com"), true),
    ];
    let (writable, plain) = (page(true, "http://ok.com"), page(false, "http://ok.com"));
    for (host, origin, passes) in cases {
        let mut headers = vec![("host", host), ("authorization", "t")];
        headers.extend(origin.map(|origin| ("origin", origin)));
        for (method, path) in
            [(Method::POST, "/v3/kv/put"), (Method::OPTIONS, "/v3/kv/put"), (Method::PUT, "/v2/keys/a")]
        {
            let (response, _) = ask(&writable, method.clone(), path, &headers).await;
            assert_eq!(response.status() != 403, passes, "{method} {path} at {host} from {origin:?}");
        }
        assert_eq!(ask(&plain, Method::POST, "/v3/kv/put", &headers).await.0.status(), 200, "as in etcd");
    }
    let balanced = page(true, "https://etcd.example.org:443");
    let page_of = |origin| [("host", "etcd.example.org"), ("origin", origin), ("authorization", "t")];
    for (origin, status) in [("https://etcd.example.org", 200), ("http://etcd.example.org", 403)] {
        let (response, _) = ask(&balanced, Method::POST, "/v3/kv/put", &page_of(origin)).await;
        assert_eq!(response.status(), status, "{origin}");
    }
    let everybody = page(true, "*");
    let foreign = [("host", "127.0.0.1:2379"), ("origin", "http://evil.org")];
    assert_eq!(ask(&everybody, Method::POST, "/v3/kv/put", &foreign).await.0.status(), 403, "* names nobody");
}
