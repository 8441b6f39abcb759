//! Tests of the page's files, headers and access control. The acceptance tests check its contents in a
//! browser.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use cairn_core::api::Secret;
use cairn_core::node::AuthUpdate;
use cairn_core::node::condition::{
    Changeover, Condition, Contact, Database, Disk, Log, Pace, Standing, Step,
};
use cairn_net::admit::Admission;
use cairn_net::admit::auth::{AuthOptions, Authenticator};
use cairn_net::dispatch::handle::{Handle, MemberStatus, ServingPeer};
use http::Request;
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

use super::*;
use crate::config::FeatureGates;

const TOKEN: &str = "known.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Users {
    Off,
    On,
    Lost,
}

/// Returns the page's routes on a member whose node never answers.
fn page(status: MemberStatus, users: Users) -> Router {
    let unanswered = std::sync::Mutex::new(Vec::new());
    let submit = move |call| {
        unanswered.lock().unwrap().push(call);
        Ok(())
    };
    let (sender, status) = watch::channel(status);
    let handle = Handle::new(Arc::new(submit), status);
    let auth = Arc::new(Authenticator::new(AuthOptions::default()));
    auth.update(AuthUpdate::State { enabled: users != Users::Off, revision: (users != Users::Lost).into() });
    auth.update(AuthUpdate::Token { user: "ann".into(), token: Secret(TOKEN.into()) });
    let mut table = RouteTable::new(Admission::new(handle, auth, None, None));
    let ui = Ui {
        writable: false,
        outline: Arc::new(serde_json::Value::Bool),
        // The status must keep its sender.
        shadow: Arc::new(move || sender.is_closed().then(serde_json::Value::default)),
        cluster: Arc::new(|| Box::pin(std::future::ready("{}".into()))),
        views: StoreViews::new(
            Arc::new(|fatal| panic!("{fatal}")),
            Arc::new(Metrics::new("3.7.1", false, &FeatureGates::default())),
        ),
        scan: Arc::new(Semaphore::new(1)),
    };
    ui.register(&mut table);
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
    let router = page(MemberStatus::default(), Users::Off);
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
        "editor.js",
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
        "tree.js",
        "value.js",
    ];
    assert_eq!(files, expected);
    assert_eq!(get(&router, "/ui/other.js", &[]).await.0.status(), 404);
}

#[tokio::test(start_paused = true)]
async fn the_status_answers_in_every_mode_and_describes_the_cluster_only_to_users() {
    fn named<M: Copy + Default>(mode: &str, all: &[M], name: fn(M) -> Option<&'static str>) -> M {
        all.iter().copied().find(|it| name(*it) == Some(mode)).unwrap_or_default()
    }
    for mode in Condition::all_names() {
        let condition = Condition {
            database: named(mode, Database::ALL, Database::name),
            log: named(mode, Log::ALL, Log::name),
            disk: named(mode, Disk::ALL, Disk::name),
            pace: named(mode, Pace::ALL, Pace::name),
            contact: named(mode, Contact::ALL, Contact::name),
            standing: named(mode, Standing::ALL, Standing::name),
            changeover: named(mode, Changeover::ALL, Changeover::name),
            step: named(mode, Step::ALL, Step::name),
        };
        for serving_peer in [ServingPeer::None, ServingPeer::Sought] {
            let referral = condition.referral();
            let status = MemberStatus { condition, referral, serving_peer, ..MemberStatus::default() };
            for (users, token, expected) in [
                (Users::Off, None, r#""cluster":{}"#),
                (Users::On, Some(TOKEN), r#""cluster":{}"#),
                (Users::On, None, "user name is empty"),
                (Users::On, Some("unknown.2"), r#""outline":false"#),
                (Users::Lost, None, r#""outline":true"#),
            ] {
                let router = page(status.clone(), users);
                let headers = Vec::from_iter(token.map(|token| ("authorization", token)));
                let answer =
                    tokio::time::timeout(Duration::from_secs(2), get(&router, "/ui/api/status", &headers));
                let body = answer.await.map(|(_, body)| body).unwrap_or_default();
                assert!(
                    body.contains(expected),
                    "{mode}, {:?}, {users:?}, {token:?}: {body}",
                    status.serving_peer
                );
            }
        }
    }
}
