//! The status page's API on a real cluster: member states, key groups, a key's history, and access control.

use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use serde_json::{Value, json};

use crate::json::send_json;

/// Sends a POST with `body`, or a GET without one, and returns the JSON response.
fn request(url: &str, path: &str, token: &str, body: Option<Value>) -> Value {
    let response = match body {
        Some(body) => send_json(url, "POST", path, token, &body.to_string()),
        None => send_json(url, "GET", path, token, ""),
    };
    serde_json::from_slice(&response.body).unwrap_or(Value::String(response.text()))
}

#[test]
fn the_api_reports_members_and_keys_to_permitted_users() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    let page = send_json(&url, "GET", "/ui", "", "");
    assert!(page.header("Content-Security-Policy").unwrap().starts_with("default-src 'none'"));
    for line in ["put /a/1 x", "put /a/2 xyz", "put /b x", "put /b y", "del /b", "put /b z"] {
        ctl(&url, line);
    }
    // "/", "/a/" and "/b" in base64.
    let groups = request(&url, "/ui/api/groups", "", Some(json!({ "delimiter": "Lw==" })));
    let expected = json!([
        { "name": "L2Ev", "modified": null, "keys": 2, "bytes": 12, "complete": true },
        { "name": "L2I=", "modified": 7, "keys": 1, "bytes": 3, "complete": true },
    ]);
    assert_eq!(groups["groups"], expected, "{groups}");
    let changes = request(&url, "/ui/api/changes", "", Some(json!({ "key": "L2I=" })));
    let revisions: Vec<_> =
        changes["changes"].as_array().unwrap().iter().map(|change| &change["revision"]).collect();
    assert_eq!(revisions, [7, 6, 5, 4], "{changes}");

    let up = |status: &Value| -> Vec<bool> {
        status["cluster"]["members"].as_array().unwrap().iter().map(|member| member["up"] == true).collect()
    };
    let status = request(&url, "/ui/api/status", "", None);
    assert_eq!(up(&status), [true; 3], "{status}");
    for member in status["cluster"]["members"].as_array().unwrap() {
        assert_eq!(member["report"]["leader"], status["cluster"]["leader"], "{member}");
        assert!(member["report"]["dbSize"].as_u64().unwrap() > 0, "{member}");
    }
    cluster.members[2].kill();
    wait_until("the page shows the dead member", || {
        up(&request(&url, "/ui/api/status", "", None)).iter().filter(|up| **up).count() == 2
    });

    for line in [
        "user add root:r",
        "user add ann:a",
        "user grant-role root root",
        "role add part",
        "role grant-permission part read /a/ --prefix",
        "user grant-role ann part",
        "auth enable",
    ] {
        ctl(&url, line);
    }
    let token = |name, password| {
        let login = json!({ "name": name, "password": password });
        request(&url, "/v3/auth/authenticate", "", Some(login))["token"].as_str().unwrap().to_owned()
    };
    let ann = token("ann", "a");
    assert_eq!(request(&url, "/ui/api/status", "", None)["message"], "etcdserver: user name is empty");
    assert_eq!(up(&request(&url, "/ui/api/status", &ann, None)).len(), 3);
    for (prefix, allowed) in [("L2Ev", true), ("", false), ("L2I=", false)] {
        let body = Some(json!({ "prefix": prefix, "delimiter": "Lw==" }));
        let found = request(&url, "/ui/api/groups", &ann, body);
        assert_eq!(found["groups"].is_array(), allowed, "{prefix}: {found}");
        assert_eq!(found["message"] == "etcdserver: permission denied", !allowed, "{prefix}: {found}");
    }
    for (path, body) in
        [("status", None), ("groups", Some(json!({}))), ("changes", Some(json!({ "key": "L2I=" })))]
    {
        let with_password = request(&url, &format!("/ui/api/{path}"), "root:r", body);
        assert_eq!(with_password["message"], "etcdserver: invalid auth token", "{path}");
    }
    let refused = request(&url, "/ui/api/changes", &ann, Some(json!({ "key": "L2I=" })));
    assert_eq!(refused["message"], "etcdserver: permission denied");
    assert!(
        request(&url, "/ui/api/changes", &token("root", "r"), Some(json!({ "key": "L2I=" })))["changes"]
            .is_array()
    );
}
