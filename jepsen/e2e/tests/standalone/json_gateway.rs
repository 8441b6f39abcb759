//! Timeouts of the JSON gateway. Most of its tests compare it with etcd and are in the `external` target.

use ::http::HeaderName;
use cairn_e2e::servers::Side;
use cairn_harness::http;

use crate::json::{json_request, send_json};

#[test]
fn a_timeout_ends_a_wait_for_a_lock_and_a_watch() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let with_timeout = |path, body| {
        let request = json_request(&url, "POST", path, "", body);
        http::send(&request.header(HeaderName::from_static("grpc-timeout"), "200m")).unwrap()
    };
    let lock = r#"{"name":"bA=="}"#;
    assert_eq!(send_json(&url, "POST", "/v3/lock/lock", "", lock).status, 200);
    assert_eq!(with_timeout("/v3/lock/lock", lock).status, 504);
    let watch = with_timeout("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).text();
    assert!(watch.contains("context deadline exceeded"), "{watch}");
}
