//! Tests of the page's files, headers and access control. The acceptance tests check its contents in a
//! browser.

use cairn_core::error::Error;
use cairn_net::admission::Admission;
use cairn_net::auth::{AuthOptions, Authenticator};
use cairn_net::handle::{Handle, MemberStatus};
use http_body_util::BodyExt as _;

use super::*;
use crate::config::FeatureGates;

/// Returns a gateway that accepts requests with a token, and responds with the request path.
fn gateway() -> Router {
    Router::new().fallback(|request: Request<Body>| async move {
        let known = request.headers().contains_key("authorization");
        let mut response = Response::new(Body::from(request.uri().path().to_owned()));
        *response.status_mut() = if known { http::StatusCode::OK } else { http::StatusCode::UNAUTHORIZED };
        response
    })
}

/// Returns the page's routes on a member that has stopped.
fn page() -> Router {
    let handle = Handle::new(Arc::new(|_| Err(Error::Stopped)), watch::channel(MemberStatus::default()).1);
    let auth = Arc::new(Authenticator::new(AuthOptions::default()));
    let mut table = RouteTable::new(Admission::new(handle, auth, None, None));
    let ui = Ui {
        writable: false,
        shadow: Arc::new(|| None),
        cluster: Arc::new(|| Box::pin(std::future::ready("{}".into()))),
        views: StoreViews::new(
            Arc::new(|fatal| panic!("{fatal}")),
            Arc::new(Metrics::new("3.7.1", false, &FeatureGates::default())),
        ),
        scan: Arc::new(Semaphore::new(1)),
    };
    ui.register(&mut table, gateway());
    table.for_port(Port::Client).0.into_router()
}

async fn get(router: &Router, path: &str, headers: &[(&str, &str)]) -> (Response, String) {
    let mut request = Request::get(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (Response::from_parts(head, Body::empty()), String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn the_page_is_complete_and_loads_no_foreign_resources() {
    let router = page();
    let (_, mut unscanned) = get(&router, "/ui", &[]).await;
    let mut files = vec![];
    // Follow the references from each file to other files.
    while let Some(at) = unscanned.find(['"', '\'']) {
        unscanned = unscanned.split_off(at + 1);
        let Some((name, _)) = unscanned.split_once(['"', '\'']) else { break };
        let name = name.strip_prefix("/ui/").or(name.strip_prefix("./")).unwrap_or_default().to_owned();
        let is_file = [".js", ".css", ".svg"].iter().any(|ending| name.ends_with(ending));
        if !is_file || files.contains(&name) {
            continue;
        }
        let (response, text) = get(&router, &format!("/ui/{name}"), &[]).await;
        assert_eq!(response.status(), 200, "{name}");
        let headers = response.headers();
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"));
        assert_eq!(headers["x-content-type-options"], "nosniff");
        for unsafe_api in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "new Function",
            "url(",
        ] {
            assert!(!text.contains(unsafe_api), "{name}: {unsafe_api}");
        }
        let names = text.matches("http://www.w3.org/2000/svg").count();
        assert_eq!(text.matches("://").count(), names, "{name} names another host");
        let tag = headers["etag"].to_str().unwrap();
        let (again, body) = get(&router, &format!("/ui/{name}"), &[("if-none-match", tag)]).await;
        assert_eq!((again.status().as_u16(), body.as_str()), (304, ""));
        files.push(name);
        unscanned.push_str(&text);
    }
    files.sort();
    let expected = [
        "api.js",
        "app.js",
        "cluster.js",
        "dom.js",
        "icon.svg",
        "key.js",
        "keys.js",
        "live.js",
        "plot.js",
        "rates.js",
        "shadow.js",
        "status.js",
        "style.css",
        "top.js",
        "value.js",
    ];
    assert_eq!(files, expected);
    assert_eq!(get(&router, "/ui/other.js", &[]).await.0.status(), 404);
}

#[tokio::test]
async fn the_status_requires_the_permission_of_the_status_call() {
    let router = page();
    let (rejected, body) = get(&router, "/ui/api/status", &[]).await;
    assert_eq!((rejected.status().as_u16(), body.as_str()), (401, "/v3/maintenance/status"));
    let (_, body) = get(&router, "/ui/api/status", &[("authorization", "t")]).await;
    assert_eq!(body, r#"{"writable":false,"cluster":{}}"#);
}
