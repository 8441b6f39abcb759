//! Which user a client certificate identifies, and where that identity applies.

use std::path::Path;

use cairn_e2e::ctl::Tool;
use cairn_e2e::servers::{await_ready, spawn_with_variables};
use cairn_harness::{Ports, Process};

use super::{output_in, run_in};

/// Starts a member. `root.pem` and `alice.pem` each have two common names; the last one matches the file
/// name.
fn start(directory: &Path, client_cert_auth: &str) -> (Process, String) {
    let leaf =
        "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, subject, rest) in
        [("ca", "/CN=ca", ""), ("root", "/CN=Users/CN=root", leaf), ("alice", "/CN=root/CN=alice", leaf)]
    {
        let line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj {subject} -keyout {name}.key \
             -out {name}.pem {rest}"
        );
        output_in("openssl", directory, &words(&line));
    }
    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let mut server = spawn_with_variables(
        directory,
        &[
            ("LISTEN_CLIENT_URLS", &url),
            ("ADVERTISE_CLIENT_URLS", &url),
            ("LISTEN_PEER_URLS", &ports.peer_url()),
            ("CERT_FILE", "root.pem"),
            ("KEY_FILE", "root.key"),
            ("TRUSTED_CA_FILE", "ca.pem"),
            ("CLIENT_CERT_AUTH", client_cert_auth),
            ("ENABLE_V2", "true"),
        ],
    );
    await_ready(&mut server);
    (server, url)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Sends a request with a user's certificate and returns the status code.
fn curl(directory: &Path, user: &str, rest: &str) -> String {
    let line =
        format!("-s -o body -w %{{http_code}} --cacert ca.pem --cert {user}.pem --key {user}.key {rest}");
    output_in("curl", directory, &words(&line))
}

#[test]
fn the_last_common_name_is_the_user_even_for_streams_opened_before_auth_enable() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, at) = (directory.path(), directory.path().display());
    let (_server, url) = start(directory, "true");
    let line = |user: &str, rest: &str| {
        format!("--endpoints={url} --cacert={at}/ca.pem --cert={at}/{user}.pem --key={at}/{user}.key {rest}")
    };
    let root = |rest: &str| output_in(Tool::Etcdctl.binary(), directory, &words(&line("root", rest)));
    root("put k before");
    let [mut kept, mut ended] = ["root", "alice"].map(|user| {
        let mut watch =
            Process::start(&Tool::Etcdctl.binary(), directory, user, &words(&line(user, "watch k --rev=1")))
                .unwrap();
        watch.wait_for_log("before").unwrap();
        watch
    });
    for step in ["user add root --no-password", "user add alice --no-password", "auth enable", "put k after"]
    {
        root(step);
    }
    kept.wait_for_log("after").unwrap();
    ended.wait_exit().unwrap();
    assert!(!ended.log().contains("after"));
    assert!(!run_in(Tool::Etcdctl.binary(), directory, &words(&line("alice", "user list"))).success());

    // A certificate gives access to the status, as it does to the diagnosis, but not to the keys.
    assert_eq!(curl(directory, "alice", &format!("{url}/ui/api/status")), "200");
    for path in ["groups -d {}", r#"changes -d {"key":"aw=="}"#] {
        curl(directory, "root", &format!("-H Content-Type:application/json {url}/ui/api/{path}"));
        let body = std::fs::read_to_string(directory.join("body")).unwrap();
        assert!(body.contains("user name is empty") || body.contains("CommonName"), "{path}: {body}");
    }

    let set_level = |user, rest: &str| {
        curl(directory, user, &format!(r#"-XPUT -d {{"Level":"INFO"}} {url}/config/local/log {rest}"#))
    };
    assert_eq!([set_level("root", ""), set_level("alice", "")], ["204", "403"]);
    for relayed in ["-H X-Forwarded-For:127.0.0.1", &format!("-H Origin:{url}")] {
        assert_eq!(set_level("root", relayed), "401", "{relayed}");
    }
}

#[test]
fn a_certificate_names_a_v2_user_only_with_client_cert_auth() {
    for (flag, expected) in [("true", "200"), ("false", "401")] {
        let directory = tempfile::tempdir().unwrap();
        let (_server, url) = start(directory.path(), flag);
        let send = |rest: &str| curl(directory.path(), "root", &format!("{url}/v2/auth/{rest}"));
        assert_eq!(send(r#"users/root -XPUT -d {"user":"root","password":"pw"}"#), "201");
        assert_eq!(send("enable -XPUT"), "200");
        assert_eq!(send("users"), expected, "--client-cert-auth={flag}");
        for relayed in ["-H X-Forwarded-For:127.0.0.1", &format!("-H Origin:{url}")] {
            assert_eq!(send(&format!("users {relayed}")), "401", "{relayed}");
        }
    }
}
