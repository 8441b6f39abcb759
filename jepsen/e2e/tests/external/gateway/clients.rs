//! curl, a gRPC client and a WebSocket client share one port, in plain text and over TLS.

use std::io::{Read, Write};
use std::sync::Arc;
use std::thread;

use cairn_e2e::ctl::Tool;
use cairn_e2e::servers::Side;
use cairn_e2e::websocket::{dial, receive, upgrade};
use cairn_harness::Ports;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tungstenite::Message;

use super::curl;

/// The number of puts by each writing client.
const ROUNDS: usize = 20;

/// Writes with curl and with etcdctl while watching over `stream`, until the watch has delivered `expected`
/// events.
fn write_and_watch<S: Read + Write>(url: &str, trust: &[&str], stream: S, expected: usize) {
    let mut watch = upgrade(stream, url, "/v3/watch");
    // Watch all keys starting at "a".
    watch
        .send(Message::text(r#"{"create_request":{"key":"YQ==","range_end":"AA==","start_revision":1}}"#))
        .unwrap();
    assert!(receive(&mut watch).contains(r#""created":true"#));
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
                assert_eq!(Tool::Etcdctl.run(url, &format!("{} put grpc x", trust.join(" "))), "OK\n");
            }
        });
        let mut events = 0;
        while events < expected {
            let response = receive(&mut watch);
            assert_ne!(response, "closed", "after {events} events");
            events += response.matches(r#""kv":"#).count();
        }
    });
}

#[test]
fn all_kinds_of_clients_share_a_port() {
    let directory = tempfile::tempdir().unwrap();
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&cert, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let ports = Ports::free();
    let plain = ports.client_url();
    let secure = plain.replace("http", "https");
    let flags = [
        format!("--listen-client-urls={plain},{secure}"),
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
    ];
    let _cluster = Side::Cairn.start_on(&[ports], &flags.each_ref().map(String::as_str));

    let mut trusted = RootCertStore::empty();
    trusted.add(CertificateDer::from_pem_file(&cert).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(trusted).with_no_client_auth());
    let tls = ClientConnection::new(config, ServerName::try_from("127.0.0.1").unwrap()).unwrap();

    // Both watchers see the puts of all four writers.
    let expected = 4 * ROUNDS;
    thread::scope(|scope| {
        scope.spawn(|| write_and_watch(&plain, &[], dial(&plain), expected));
        scope.spawn(|| {
            write_and_watch(&secure, &["--cacert", &cert], StreamOwned::new(tls, dial(&secure)), expected)
        });
    });
}
