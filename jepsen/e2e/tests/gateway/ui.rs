//! What the status page asks of a real cluster: the state of all members, groups of keys, the changes of a key, and
//! the refusals for who may not know.

use cairn_e2e::process::{Cluster, Ports, Side, cairnctl};
use serde_json::{Value, json};

use super::curl;

fn ask(url: &str, path: &str, token: &str, document: Option<Value>) -> Value {
    let (url, token) = (format!("{url}{path}"), format!("Authorization: {token}"));
    let body = document.map(|document| document.to_string());
    let mut args = vec!["-H", "Content-Type: application/json", "-H", &token, &url];
    args.extend(body.iter().flat_map(|body| ["-d", body]));
    let answer = curl(&args);
    serde_json::from_str(&answer).unwrap_or(Value::String(answer))
}

#[test]
fn the_status_page_has_its_answers() {
    let mut cluster = Cluster::start(Side::Ours, &[Ports::free(), Ports::free(), Ports::free()], &[]);
    let url = cluster.client_url(0);
    assert!(curl(&["-i", &format!("{url}/ui")]).contains("Content-Security-Policy: default-src 'none'"));
    let ctl = |words: &str| {
        let mut command = std::process::Command::new(cairnctl());
        let done = command.args(["--endpoints", &url]).args(words.split(' ')).output().unwrap();
        assert!(done.status.success(), "{words}: {}", String::from_utf8_lossy(&done.stderr));
    };
    for words in ["put /a/1 x", "put /a/2 xyz", "put /b x", "put /b y", "del /b", "put /b z"] {
        ctl(words);
    }
    // "/", "/a/", "/b" in base64.
    let groups = ask(&url, "/ui/api/groups", "", Some(json!({ "delimiter": "Lw==" })));
    let expected = json!([
        { "name": "L2Ev", "modified": null, "keys": 2, "bytes": 12, "complete": true },
        { "name": "L2I=", "modified": 7, "keys": 1, "bytes": 3, "complete": true },
    ]);
    assert_eq!(groups["groups"], expected, "{groups}");
    let changes = ask(&url, "/ui/api/changes", "", Some(json!({ "key": "L2I=" })));
    let revisions: Vec<_> =
        changes["changes"].as_array().unwrap().iter().map(|change| &change["revision"]).collect();
    assert_eq!(revisions, [7, 6, 5, 4], "{changes}");

    let up = |status: &Value| -> Vec<bool> {
        status["cluster"]["members"].as_array().unwrap().iter().map(|member| member["up"] == true).collect()
    };
    let status = ask(&url, "/ui/api/status", "", None);
    assert_eq!(up(&status), [true; 3], "{status}");
    for member in status["cluster"]["members"].as_array().unwrap() {
        assert_eq!(member["report"]["leader"], status["cluster"]["leader"], "{member}");
        assert!(member["report"]["dbSize"].as_u64().unwrap() > 0, "{member}");
    }
    cluster.members()[2].kill();
    let begun = std::time::Instant::now();
    while up(&ask(&url, "/ui/api/status", "", None)).iter().filter(|up| **up).count() != 2 {
        assert!(begun.elapsed().as_secs() < 10, "a dead member must be shown as such");
    }

    for words in [
        "user add root:r",
        "user add ann:a",
        "user grant-role root root",
        "role add part",
        "role grant-permission part read /a/ --prefix",
        "user grant-role ann part",
        "auth enable",
    ] {
        ctl(words);
    }
    let token = |name, password| {
        let login = json!({ "name": name, "password": password });
        ask(&url, "/v3/auth/authenticate", "", Some(login))["token"].as_str().unwrap().to_owned()
    };
    let ann = token("ann", "a");
    assert_eq!(ask(&url, "/ui/api/status", "", None)["message"], "etcdserver: user name is empty");
    assert_eq!(up(&ask(&url, "/ui/api/status", &ann, None)).len(), 3);
    for (prefix, allowed) in [("L2Ev", true), ("", false), ("L2I=", false)] {
        let asked = Some(json!({ "prefix": prefix, "delimiter": "Lw==" }));
        let found = ask(&url, "/ui/api/groups", &ann, asked);
        assert_eq!(found["groups"].is_array(), allowed, "{prefix}: {found}");
        assert_eq!(found["message"] == "etcdserver: permission denied", !allowed, "{prefix}: {found}");
    }
    let refused = ask(&url, "/ui/api/changes", &ann, Some(json!({ "key": "L2I=" })));
    assert_eq!(refused["message"], "etcdserver: permission denied");
    assert!(
        ask(&url, "/ui/api/changes", &token("root", "r"), Some(json!({ "key": "L2I=" })))["changes"]
            .is_array()
    );
}
