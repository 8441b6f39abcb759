//! Certificates, keys, authorities and revocation lists change under load, and no valid client notices.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb::PutRequest;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::process::Ports;

use crate::authority::{Authority, Wanted, write};
use crate::server::{Server, await_some, run};

/// What the valid clients have seen.
#[derive(Default)]
struct Load {
    done: AtomicBool,
    puts: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

/// Puts over a new connection each time, and over one that stays, until the load is done.
async fn work(load: Arc<Load>, dialer: Dialer, url: String) {
    let mut kept =
        KvClient::new(dialer.channel(&url, |endpoint| endpoint).await.expect("the first connection stands"));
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
            Err(why) => load.failures.lock().expect("nothing panics with the lock").push(why),
        }
    }
}

/// Whether a client with these files is served.
fn is_served(folder: &Path, url: &str, name: &str) -> bool {
    let (cert, key) = (format!("{name}.pem"), format!("{name}-key.pem"));
    let page = format!("{url}/health");
    run("curl", folder, &["-fsS", "--insecure", "--cert", &cert, "--key", &key, &page]).status.success()
}

#[test]
fn everything_rotates_under_load() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let file = |name: &str| -> PathBuf { folder.join(name) };
    let (old, new) = (Authority::new("authority"), Authority::new("new authority"));
    let both = format!("{}{}", old.pem, new.pem);
    old.issue(folder, "server", &Wanted::new("server"), "");
    old.issue(folder, "client", &Wanted::new("client"), "");
    old.issue(folder, "old", &Wanted::new("old"), "");
    new.issue(folder, "new", &Wanted::new("new"), "");
    new.issue(folder, "thief", &Wanted { serial: 99, ..Wanted::new("thief") }, "");
    for bundle in ["ca.pem", "trusted.pem"] {
        write(&file(bundle), &old.pem);
    }
    write(&file("revoked.pem"), &old.revoke(&[]));

    let ports = Ports::free();
    let url = format!("https://127.0.0.1:{}", ports.client);
    let peer = ports.peer_url();
    let initial = format!("default={peer}");
    let mut server = Server::start(
        folder,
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
    server.await_ready();

    let connector = Connector::open(&TlsOptions {
        cert_file: Some(file("client.pem")),
        key_file: Some(file("client-key.pem")),
        trusted_ca_file: Some(file("trusted.pem")),
        ..TlsOptions::default()
    });
    let connector = connector.expect("the files are there");
    let load = Arc::new(Load::default());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    for _ in 0..4 {
        runtime.spawn(work(load.clone(), connector.clone().into(), url.clone()));
    }
    // Each change is in use, and clients go on with it, before the next one comes.
    let settle = |what: &str, mut changed: Box<dyn FnMut() -> bool + '_>| {
        await_some(|| changed().then_some(())).unwrap_or_else(|| panic!("{what} is not in use in time"));
        let puts = load.puts.load(Ordering::Relaxed);
        let more = await_some(|| (load.puts.load(Ordering::Relaxed) > puts + 20).then_some(()));
        more.unwrap_or_else(|| panic!("{what}: {:?}", load.failures.lock().expect("nothing panics")));
    };
    let serial = || connector.certificate().map(|certificate| certificate.serial);

    assert!(is_served(folder, &url, "old") && !is_served(folder, &url, "new"));
    write(&file("trusted.pem"), &both);
    write(&file("ca.pem"), &both);
    settle("the new authority", Box::new(|| is_served(folder, &url, "new")));
    assert!(is_served(folder, &url, "old"), "the old authority is trusted as long as it is listed");

    new.issue(folder, "server", &Wanted { serial: 0xbeef, ..Wanted::new("server") }, "");
    let page = format!("{url}/metrics");
    let metrics = ["-sS", "--insecure", "--cert", "new.pem", "--key", "new-key.pem", &page];
    let shown = || String::from_utf8_lossy(&run("curl", folder, &metrics).stdout).into_owned();
    settle("the server's new certificate", Box::new(|| shown().contains(r#"serial="beef"} 29"#)));

    new.issue(folder, "client", &Wanted { serial: 0xcafe, ..Wanted::new("client") }, "");
    settle("the clients' new certificate", Box::new(|| serial().as_deref() == Some("cafe")));

    write(&file("ca.pem"), &new.pem);
    write(&file("trusted.pem"), &new.pem);
    settle("the new bundle", Box::new(|| !is_served(folder, &url, "old")));

    assert!(is_served(folder, &url, "thief"));
    write(&file("revoked.pem"), &new.revoke(&[99]));
    settle("the new revocation list", Box::new(|| !is_served(folder, &url, "thief")));

    // What is broken changes nothing.
    write(&file("server.pem"), "nothing");
    write(&file("ca.pem"), "");
    let warned = || server.logged("cannot reload TLS files; the last ones stay in use").len() >= 2;
    settle("the warning", Box::new(|| is_served(folder, &url, "new") && warned()));

    load.done.store(true, Ordering::Relaxed);
    let failures = load.failures.lock().expect("nothing panics with the lock");
    assert!(failures.is_empty(), "{failures:#?}\n{}", server.text());
}
