//! curl, a gRPC client and a WebSocket client on one port at the same time, in plain text and over TLS.

use std::io::{Read, Write};
use std::process::Command;
use std::sync::Arc;
use std::thread;

use cairn_e2e::process::{Cluster, Ports, etcdctl};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tungstenite::Message;

use super::websocket::{answer, dial, upgrade};
use super::{Side, curl};

/// Puts of each client that writes.
const ROUNDS: usize = 20;

/// Writes with curl and with a gRPC client while `stream` watches, until it has heard of the `expected` puts.
fn converse<S: Read + Write>(url: &str, trust: &[&str], stream: S, expected: usize) {
    let mut watch = upgrade(stream, url, "/v3/watch", None);
    // Everything from "a" on.
    watch
        .send(Message::text(r#"{"create_request":{"key":"YQ==","range_end":"AA==","start_revision":1}}"#))
        .unwrap();
    assert!(answer(&mut watch).contains(r#""created":true"#));
    thread::scope(|scope| {
        scope.spawn(|| {
            let address = format!("{url}/v3/kv/put");
            let arguments = [trust, &["-d", r#"{"key":"aHR0cA==","value":"YmFy"}"#, &address]].concat();
            for _ in 0..ROUNDS {
                let put = curl(&arguments);
                assert!(put.contains("revision"), "{url}: {put}");
            }
        });
        scope.spawn(|| {
            for _ in 0..ROUNDS {
                let mut put = Command::new(etcdctl());
                let put =
                    put.env("ETCDCTL_API", "3").args(trust).args(["--endpoints", url, "put", "grpc", "x"]);
                let put = put.output().unwrap();
                assert_eq!(put.stdout, b"OK\n", "{url}: {}", String::from_utf8_lossy(&put.stderr));
            }
        });
        let mut events = 0;
        while events < expected {
            let answer = answer(&mut watch);
            assert_ne!(answer, "closed", "after {events} events");
            events += answer.matches(r#""kv":"#).count();
        }
    });
}

#[test]
fn all_kinds_of_clients_share_a_port() {
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&cert, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let ports = Ports::free();
    let plain = ports.client_url();
    let secure = plain.replace("http", "https");
    let flags = [
        format!("--listen-client-urls={plain},{secure}"),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
    ];
    let _cluster = Cluster::start(Side::Ours, &[ports], &flags);

    let mut trusted = RootCertStore::empty();
    trusted.add(CertificateDer::from_pem_file(&cert).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(trusted).with_no_client_auth());
    let tls = ClientConnection::new(config, ServerName::try_from("127.0.0.1").unwrap()).unwrap();

    // Each of the two watchers hears of all four clients that write.
    let expected = 4 * ROUNDS;
    thread::scope(|scope| {
        scope.spawn(|| converse(&plain, &[], dial(&plain), expected));
        scope.spawn(|| {
            converse(&secure, &["--cacert", &cert], StreamOwned::new(tls, dial(&secure)), expected)
        });
    });
}
