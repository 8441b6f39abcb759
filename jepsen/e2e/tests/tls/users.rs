//! Which user a client certificate names, and where that name counts.

use std::path::Path;

use cairn_e2e::process::{Ports, Program, etcdctl};

use super::server::{Server, output, run};

/// Starts a member. `root.pem` and `alice.pem` each have two common names, of which the last one is the file's name.
fn start(folder: &Path, client_cert_auth: &str) -> (Server, String) {
    let leaf =
        "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, subject, rest) in
        [("ca", "/CN=ca", ""), ("root", "/CN=Users/CN=root", leaf), ("alice", "/CN=root/CN=alice", leaf)]
    {
        let line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj {subject} -keyout {name}.key \
             -out {name}.pem {rest}"
        );
        output("openssl", folder, &words(&line));
    }
    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let mut server = Server::start(
        folder,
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
    server.await_ready();
    (server, url)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The status of a request with a user's certificate.
fn curl(folder: &Path, user: &str, rest: &str) -> String {
    let line =
        format!("-s -o body -w %{{http_code}} --cacert ca.pem --cert {user}.pem --key {user}.key {rest}");
    output("curl", folder, &words(&line))
}

#[test]
fn the_last_common_name_is_the_user_also_of_streams_opened_before_auth_enable() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, at) = (folder.path(), folder.path().display());
    let (_server, url) = start(folder, "true");
    let line = |user: &str, rest: &str| {
        format!("--endpoints={url} --cacert={at}/ca.pem --cert={at}/{user}.pem --key={at}/{user}.key {rest}")
    };
    let root = |rest: &str| output(etcdctl(), folder, &words(&line("root", rest)));
    root("put k before");
    let [mut kept, mut ended] = ["root", "alice"].map(|user| {
        let mut watch = Program::start(&etcdctl(), folder, user, &words(&line(user, "watch k --rev=1")));
        watch.await_that("no event", || has(folder, user, "before"));
        watch
    });
    for step in ["user add root --no-password", "user add alice --no-password", "auth enable", "put k after"]
    {
        root(step);
    }
    kept.await_that("root's watch has ended", || has(folder, "root", "after"));
    super::server::await_some(|| ended.exit_status()).expect("alice's watch ends");
    assert!(!has(folder, "alice", "after"));
    assert!(!run(etcdctl(), folder, &words(&line("alice", "user list"))).status.success());

    let set_level = |user, rest: &str| {
        curl(folder, user, &format!(r#"-XPUT -d {{"Level":"INFO"}} {url}/config/local/log {rest}"#))
    };
    assert_eq!([set_level("root", ""), set_level("alice", "")], ["204", "403"]);
    for relayed in ["-H X-Forwarded-For:127.0.0.1", "-H Origin:http://localhost"] {
        assert_eq!(set_level("root", relayed), "401", "{relayed}");
    }
}

fn has(folder: &Path, program: &str, text: &str) -> bool {
    std::fs::read_to_string(folder.join(format!("{program}.log"))).is_ok_and(|log| log.contains(text))
}

#[test]
fn a_certificate_names_a_v2_user_only_with_client_cert_auth() {
    for (flag, expected) in [("true", "200"), ("false", "401")] {
        let folder = tempfile::tempdir().unwrap();
        let (_server, url) = start(folder.path(), flag);
        let ask = |rest: &str| curl(folder.path(), "root", &format!("{url}/v2/auth/{rest}"));
        assert_eq!(ask(r#"users/root -XPUT -d {"user":"root","password":"pw"}"#), "201");
        assert_eq!(ask("enable -XPUT"), "200");
        assert_eq!(ask("users"), expected, "--client-cert-auth={flag}");
    }
}
