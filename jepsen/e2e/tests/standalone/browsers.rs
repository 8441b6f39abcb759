//! What another website can do through the browser of a visitor who reaches a member.

use ::http::header::{ACCEPT_LANGUAGE, ORIGIN};
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_harness::http::{self, Request};

const SITE: &str = "https://site.example.test";

/// Sends a put in the form for which a browser asks no permission.
fn put_from(origin: &str, url: &str) -> http::Response {
    let request = Request::new("POST", &format!("{url}/v3/kv/put")).header(ORIGIN, origin);
    http::send(&request.body("text/plain", r#"{"key":"YQ==","value":"MQ=="}"#)).unwrap()
}

#[test]
fn another_origin_needs_the_flag() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let (url, peer_url) = (cluster.client_url(0), cluster.members[0].peer_url());
    let refused = put_from(SITE, &url);
    assert_eq!((refused.status, refused.header("access-control-allow-origin")), (403, None));
    assert_eq!(ctl(&url, "get a"), "");
    let members = Request::new("GET", &format!("{peer_url}/members")).header(ACCEPT_LANGUAGE, "en");
    assert_eq!(http::send(&members).unwrap().status, 200);
    assert_eq!(http::send(&members.header(ORIGIN, SITE)).unwrap().status, 403);
    assert_eq!(put_from(&url, &url).status, 200);

    cluster.members[0].flags.push(format!("--cors={SITE}:443"));
    cluster.members[0].restart().unwrap();
    let served = put_from(SITE, &url);
    assert_eq!((served.status, served.header("access-control-allow-origin")), (200, Some(SITE)));
}

#[test]
fn the_variables_show_no_argument() {
    let cluster = Side::Cairn.start(1, &["--initial-cluster-token=secret"]);
    let page = http::get(&format!("{}/debug/vars", cluster.client_url(0))).unwrap();
    assert!(page.contains("cmdline") && !page.contains("secret"), "{page}");
}
