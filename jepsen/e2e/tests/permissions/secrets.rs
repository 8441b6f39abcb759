//! Passwords, hashes and tokens appear in no log, no audit line, no page and no error (etcd CVE-2021-28235).

use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Cluster, Ports, Side, http_get};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use tonic::Request;
use tonic::transport::Channel;

const PASSWORDS: [&str; 4] = ["pA55-root-Zq", "pA55-ann-Zq", "pA55-changed-Zq", "pA55-wrong-Zq"];
const VALUE: &str = "a-value-that-is-nobodys-business";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_written_anywhere() {
    let audit = tempfile::tempdir().unwrap();
    let audit_log = audit.path().join("audit.log");
    let flags = ["--bcrypt-cost=4", "--log-level=debug", "--metrics=extensive"].map(str::to_owned);
    let mut flags = flags.to_vec();
    flags.push(format!("--audit-log={}", audit_log.display()));
    let port = Ports::free();
    let mut cluster = Cluster::start(Side::Ours, &[port], &flags);
    let channel = Channel::from_shared(cluster.client_url(0)).unwrap().connect().await.unwrap();
    let mut auth = AuthClient::new(channel.clone());
    let mut texts: Vec<String> = Vec::new();
    let mut secrets: Vec<String> = PASSWORDS.map(str::to_owned).to_vec();
    for (name, password) in [("root", PASSWORDS[0]), ("ann", PASSWORDS[1])] {
        let add = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        auth.user_add(add.clone()).await.unwrap();
        texts.push(auth.user_add(add).await.unwrap_err().to_string());
    }
    let root = || "root".to_owned();
    auth.role_add(pb::AuthRoleAddRequest { name: root() }).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let login = |name: &str, password: &str| pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let mut token = String::new();
    for (name, password) in [("ann", PASSWORDS[1]), ("root", PASSWORDS[0])] {
        token = auth.authenticate(login(name, password)).await.unwrap().into_inner().token;
        secrets.push(token.clone());
    }
    texts.push(auth.authenticate(login("ann", PASSWORDS[3])).await.unwrap_err().to_string());
    let with = |token: &str, put: pb::PutRequest| {
        let mut request = Request::new(put);
        request.metadata_mut().insert("token", token.parse().unwrap());
        request
    };
    let put = pb::PutRequest { key: "audited-key".into(), value: VALUE.into(), ..Default::default() };
    let mut kv = KvClient::new(channel);
    kv.put(with(&token, put.clone())).await.unwrap();
    texts.push(kv.put(with(&secrets[4], put.clone())).await.unwrap_err().to_string());
    let invalid = "abcdefghijklmnop.999999";
    secrets.push(invalid.to_owned());
    texts.push(kv.put(with(invalid, put.clone())).await.unwrap_err().to_string());
    let mut change = Request::new(pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: PASSWORDS[2].to_owned(),
        ..Default::default()
    });
    change.metadata_mut().insert("token", token.parse().unwrap());
    auth.user_change_password(change).await.unwrap();
    for path in ["/metrics", "/debug/vars", "/health", "/version", "/livez?verbose", "/readyz?verbose"] {
        texts.push(http_get(port.client, path).unwrap_or_default());
    }
    let read_audit = || std::fs::read_to_string(&audit_log).unwrap();
    let wanted =
        ["KV/Put", "audited-key", "Auth/UserChangePassword", "permission denied", "invalid auth token"];
    let deadline = Instant::now() + Duration::from_secs(20);
    while !wanted.iter().all(|wanted| read_audit().contains(wanted)) {
        assert!(Instant::now() < deadline, "not all of {wanted:?} are in the audit log:\n{}", read_audit());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.members()[0].restart();
    for entry in std::fs::read_dir(cluster.folder()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "log") {
            texts.push(std::fs::read_to_string(path).unwrap());
        }
    }
    let lines = read_audit();
    assert!(!lines.contains(VALUE), "a value is in the audit log");
    texts.push(lines);
    secrets.push("$2a$".to_owned());
    for text in &texts {
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{secret} is in:\n{text}");
        }
    }
}
