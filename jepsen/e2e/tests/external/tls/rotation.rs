//! Certificates, keys, CAs and revocation lists are rotated under load without affecting valid clients.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb::PutRequest;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::certificates::{Ca, Spec, replace_file};
use cairn_e2e::servers::{await_ready, logged, spawn_with_variables};
use cairn_e2e::wait::wait_until;
use cairn_harness::{Ports, poll};

use super::run_in;

/// The progress and failures of the valid clients.
#[derive(Default)]
struct Load {
    done: AtomicBool,
    puts: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

/// Alternates puts over a long-lived connection and over a new connection until the load is done.
async fn work(load: Arc<Load>, dialer: Dialer, url: String) {
    let mut kept = KvClient::new(dialer.channel(&url, |endpoint| endpoint).await.unwrap());
    while !load.done.load(Ordering::Relaxed) {
        let request = || PutRequest { key: b"key".to_vec().into(), ..Default::default() };
        let result = async {
            kept.put(request()).await.map_err(|status| format!("kept: {status}"))?;
            let mut fresh = KvClient::new(dialer.channel(&url, |endpoint| endpoint).await?);
            fresh.put(request()).await.map_err(|status| format!("new: {status}"))
        };
        match result.await {
            Ok(_) => {
                load.puts.fetch_add(1, Ordering::Relaxed);
            }
            Err(why) => load.failures.lock().unwrap().push(why),
        }
    }
}

/// Returns whether the server accepts the client certificate `name`.
fn is_served(directory: &Path, url: &str, name: &str) -> bool {
    let (cert, key) = (format!("{name}.pem"), format!("{name}-key.pem"));
    let page = format!("{url}/health");
    run_in("curl", directory, &["-fsS", "--insecure", "--cert", &cert, "--key", &key, &page]).success()
}

#[test]
fn everything_rotates_under_load() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let file = |name: &str| -> PathBuf { directory.join(name) };
    let (old, new) = (Ca::new("CA"), Ca::new("new CA"));
    let both = format!("{}{}", old.pem, new.pem);
    old.issue(directory, "server", &Spec::new("server"), "");
    old.issue(directory, "client", &Spec::new("client"), "");
    old.issue(directory, "old", &Spec::new("old"), "");
    new.issue(directory, "new", &Spec::new("new"), "");
    new.issue(directory, "thief", &Spec { serial: 99, ..Spec::new("thief") }, "");
    for bundle in ["ca.pem", "trusted.pem"] {
        replace_file(&file(bundle), &old.pem);
    }
    replace_file(&file("revoked.pem"), &old.revoke(&[]));

    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let peer = ports.peer_url();
    let initial = format!("default={peer}");
    let mut server = spawn_with_variables(
        directory,
        &[
            ("LISTEN_CLIENT_URLS", &url),
            ("ADVERTISE_CLIENT_URLS", &url),
            ("LISTEN_PEER_URLS", &peer),
            ("INITIAL_ADVERTISE_PEER_URLS", &peer),
            ("INITIAL_CLUSTER", &initial),
            ("CERT_FILE", "server.pem"),
            ("KEY_FILE", "server-key.pem"),
            ("TRUSTED_CA_FILE", "ca.pem"),
            ("CLIENT_CRL_FILE", "revoked.pem"),
        ],
    );
    await_ready(&mut server);

    let connector = Connector::open(&TlsOptions {
        cert_file: Some(file("client.pem")),
        key_file: Some(file("client-key.pem")),
        trusted_ca_file: Some(file("trusted.pem")),
        ..TlsOptions::default()
    });
    let connector = connector.unwrap();
    let load = Arc::new(Load::default());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for _ in 0..4 {
        runtime.spawn(work(load.clone(), connector.clone().into(), url.clone()));
    }
    // Waits until a change has taken effect and the clients have made progress with it.
    let settle = |what: &str, changed: Box<dyn FnMut() -> bool + '_>| {
        wait_until(&format!("{what} takes effect"), changed);
        let puts = load.puts.load(Ordering::Relaxed);
        let progress = poll("more puts", || (load.puts.load(Ordering::Relaxed) > puts + 20).then_some(()));
        assert!(progress.is_ok(), "{what}: {:?}", load.failures.lock().unwrap());
    };
    let serial = || connector.certificate().map(|certificate| certificate.serial);

    assert!(is_served(directory, &url, "old") && !is_served(directory, &url, "new"));
    replace_file(&file("trusted.pem"), &both);
    replace_file(&file("ca.pem"), &both);
    settle("the new CA", Box::new(|| is_served(directory, &url, "new")));
    assert!(is_served(directory, &url, "old"), "the old CA is trusted as long as it is listed");

    new.issue(directory, "server", &Spec { serial: 0xbeef, ..Spec::new("server") }, "");
    let page = format!("{url}/metrics");
    let metrics = ["-sS", "--insecure", "--cert", "new.pem", "--key", "new-key.pem", &page];
    let scrape = || run_in("curl", directory, &metrics).stdout;
    settle("the server's new certificate", Box::new(|| scrape().contains(r#"serial="beef"} 29"#)));

    new.issue(directory, "client", &Spec { serial: 0xcafe, ..Spec::new("client") }, "");
    settle("the clients' new certificate", Box::new(|| serial().as_deref() == Some("cafe")));

    replace_file(&file("ca.pem"), &new.pem);
    replace_file(&file("trusted.pem"), &new.pem);
    settle("the new bundle", Box::new(|| !is_served(directory, &url, "old")));

    assert!(is_served(directory, &url, "thief"));
    replace_file(&file("revoked.pem"), &new.revoke(&[99]));
    settle("the new revocation list", Box::new(|| !is_served(directory, &url, "thief")));

    // Invalid files are ignored.
    replace_file(&file("server.pem"), "nothing");
    replace_file(&file("ca.pem"), "");
    let warned = || logged(&server, "cannot reload TLS files; keeping the previous files").len() >= 2;
    settle("the warning", Box::new(|| is_served(directory, &url, "new") && warned()));

    load.done.store(true, Ordering::Relaxed);
    let failures = load.failures.lock().unwrap();
    assert!(failures.is_empty(), "{failures:#?}\n{}", server.log());
}
