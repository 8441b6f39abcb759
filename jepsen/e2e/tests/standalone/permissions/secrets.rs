//! Passwords, hashes and tokens never appear in logs, the audit log, HTTP pages or errors (etcd
//! CVE-2021-28235).

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::grpc;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;

use crate::json::send_json;

const PASSWORDS: [&str; 4] = ["pA55-root-Zq", "pA55-ann-Zq", "pA55-changed-Zq", "pA55-wrong-Zq"];
const VALUE: &str = "a-confidential-value";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_written_anywhere() {
    let audit = tempfile::tempdir().unwrap();
    let audit_log = audit.path().join("audit.log");
    let audit_flag = format!("--audit-log={}", audit_log.display());
    let mut cluster =
        Side::Cairn.start(1, &["--bcrypt-cost=4", "--log-level=debug", "--metrics=extensive", &audit_flag]);
    let channel = grpc::connect(&cluster.client_url(0)).await.unwrap();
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
    let put = pb::PutRequest { key: "audited-key".into(), value: VALUE.into(), ..Default::default() };
    let mut kv = KvClient::new(channel.clone());
    kv.put(grpc::with_token(put.clone(), &token)).await.unwrap();
    texts.push(kv.put(grpc::with_token(put.clone(), &secrets[4])).await.unwrap_err().to_string());
    let grant = grpc::with_token(pb::LeaseGrantRequest { ttl: 60, id: 0 }, &token);
    let granted = pb::lease_client::LeaseClient::new(channel).lease_grant(grant).await.unwrap();
    let lease = format!("lease {:x}", granted.into_inner().id);
    let invalid = "abcdefghijklmnop.999999";
    secrets.push(invalid.to_owned());
    texts.push(kv.put(grpc::with_token(put.clone(), invalid)).await.unwrap_err().to_string());
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: PASSWORDS[2].to_owned(),
        ..Default::default()
    };
    auth.user_change_password(grpc::with_token(change, &token)).await.unwrap();
    for path in ["/metrics", "/debug/vars", "/health", "/version", "/livez?verbose", "/readyz?verbose"] {
        texts.push(send_json(&cluster.client_url(0), "GET", path, "", "").text());
    }
    let read_audit = || std::fs::read_to_string(&audit_log).unwrap();
    let wanted = [
        "KV/Put",
        "audited-key",
        "Auth/UserChangePassword",
        "permission denied",
        "invalid auth token",
        &lease,
    ];
    wait_until("all requests are audited", || wanted.iter().all(|wanted| read_audit().contains(wanted)));
    cluster.members[0].restart().unwrap();
    texts.push(cluster.members[0].full_log());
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
