//! Certificates, keys and handshakes as `openssl` makes them.

use std::path::Path;

use cairn_e2e::servers::{Side, await_ready, spawn_with_variables};
use cairn_e2e::wait::wait_until;
use cairn_harness::{Ports, programs};

use super::{output_in, run_in};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn openssl(directory: &Path, line: &str) -> String {
    output_in("openssl", directory, &words(line))
}

#[test]
fn the_usual_recipe_works_and_rejections_have_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    openssl(directory, &format!("req -x509 {key} -subj /CN=authority -keyout ca.key -out ca.pem"));
    std::fs::write(directory.join("names"), "subjectAltName=IP:127.0.0.1").unwrap();
    // Without extensions, OpenSSL before 3.2 writes version 1.
    for (name, extensions) in [("server", "-extfile names"), ("client", "")] {
        openssl(directory, &format!("req -new {key} -subj /CN={name} -keyout {name}.key -out request"));
        openssl(
            directory,
            &format!("x509 -req -in request -CA ca.pem -CAkey ca.key -out {name}.pem {extensions}"),
        );
    }
    let mislabelled = openssl(directory, "ec -in client.key").replace("EC PRIVATE", "RSA PRIVATE");
    std::fs::write(directory.join("client.key"), mislabelled).unwrap();
    let ports = Ports::free();
    let address = format!("127.0.0.1:{}", ports.client);
    let url = format!("https://{address}");
    let mut server = spawn_with_variables(
        directory,
        &[
            ("LISTEN_CLIENT_URLS", &url),
            ("ADVERTISE_CLIENT_URLS", &url),
            ("LISTEN_PEER_URLS", &ports.peer_url()),
            ("CERT_FILE", "server.pem"),
            ("KEY_FILE", "server.key"),
            ("TRUSTED_CA_FILE", "ca.pem"),
        ],
    );
    await_ready(&mut server);

    let put = |flags: &str| {
        let line = format!("--endpoints={url} --cacert=ca.pem --command-timeout=60s put k v {flags}");
        run_in(programs::cairnctl().unwrap(), directory, &words(&line)).text()
    };
    assert_eq!(put("--cert=client.pem --key=client.key"), "OK\n");
    // With TLS 1.3, the client may see the closed connection before it reads the alert.
    wait_until("the client reports the alert", || {
        put("").contains("remote error: tls: certificate required")
    });

    for version in ["-tls1_2", "-tls1_3"] {
        let line = format!(
            "s_client -connect {address} -cert server.pem -key server.key {version} -groups P-521:P-256"
        );
        let session = openssl(directory, &line);
        assert!(session.contains("secp521r1"), "{session}");
        let (_, names) = session.split_once("Acceptable client certificate CA names\n").expect(&session);
        assert!(names.lines().next().unwrap().ends_with("authority"), "{session}");
    }

    openssl(directory, "req -x509 -newkey rsa:1024 -nodes -subj /CN=small -keyout small.key -out small.pem");
    drop(server);
    let line = format!(
        "--cert-file=small.pem --key-file=small.key --listen-client-urls={url} --advertise-client-urls={url}"
    );
    let mut refused = Side::Cairn.spawn(
        directory,
        "small",
        &format!("{line} --listen-peer-urls={}", Ports::free().peer_url()),
    );
    refused.wait_exit().unwrap();
    assert!(refused.log().contains("keys below 2048 bits are refused"), "{}", refused.log());
}
