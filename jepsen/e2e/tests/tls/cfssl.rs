//! Clusters as two published guides set them up: certificates that cfssl makes from their JSON, settings from
//! their environment files, with the addresses of this machine.

use std::path::Path;

use cairn_e2e::process::{Ports, cairnctl, etcdctl};

use crate::server::{Server, output, run};

/// The guide that makes one certificate for everything; its authority's settings have the profile that it
/// names.
const ONE_CERTIFICATE: &str = r#"{
    "CN": "etcd",
    "hosts": ["127.0.0.1"],
    "key": { "algo": "rsa", "size": 2048 },
    "names": [{ "C": "CN", "ST": "BeiJing", "L": "BeiJing", "O": "k8s", "OU": "System" }]
}"#;

const CA_CONFIG: &str = r#"{
    "signing": {
        "default": { "expiry": "168h" },
        "profiles": {
            "kubernetes": {
                "expiry": "87600h", "usages": ["signing", "key encipherment", "server auth", "client auth"]
            },
            "peer": {
                "expiry": "8760h", "usages": ["signing", "key encipherment", "server auth", "client auth"]
            },
            "server": { "expiry": "8760h", "usages": ["signing", "key encipherment", "server auth"] },
            "client": { "expiry": "8760h", "usages": ["signing", "key encipherment", "client auth"] }
        }
    }
}"#;

const CA_CSR: &str = r#"{
    "CN": "example.net",
    "hosts": ["example.net", "www.example.net"],
    "key": { "algo": "ecdsa", "size": 256 },
    "names": [{ "C": "US", "L": "CA", "ST": "San Francisco" }]
}"#;

/// The other guide's certificates, one for each purpose.
fn csr(host: &str) -> String {
    format!(
        r#"{{ "CN": "etcd", "hosts": ["{host}"], "key": {{ "algo": "ecdsa", "size": 256 }},
             "names": [{{ "C": "US", "L": "CA", "ST": "San Francisco" }}] }}"#
    )
}

/// Runs a line of the guides.
fn shell(folder: &Path, line: &str) {
    output("bash", folder, &["-o", "pipefail", "-c", line]);
}

fn make_authority(folder: &Path) {
    std::fs::write(folder.join("ca-config.json"), CA_CONFIG).expect("the folder is writable");
    std::fs::write(folder.join("ca-csr.json"), CA_CSR).expect("the folder is writable");
    shell(folder, "cfssl gencert -initca ca-csr.json | cfssljson -bare ca");
}

fn issue(folder: &Path, name: &str, profile: &str, csr: &str) {
    std::fs::write(folder.join(format!("{name}.json")), csr).expect("the folder is writable");
    shell(
        folder,
        &format!(
            "cfssl gencert -ca=ca.pem -ca-key=ca-key.pem -config=ca-config.json -profile={profile} \
             {name}.json | cfssljson -bare {name}"
        ),
    );
}

/// Starts three members whose files are named by `security`, and waits until all serve.
fn start_cluster(folder: &Path, ports: &[Ports; 3], security: &[(&str, &str)]) -> Vec<Server> {
    let member = |number: usize| format!("etcd_node{}", number + 1);
    let url = |port: u16| format!("https://127.0.0.1:{port}");
    let cluster: Vec<String> =
        ports.iter().enumerate().map(|(n, ports)| format!("{}={}", member(n), url(ports.peer))).collect();
    let cluster = cluster.join(",");
    let start = |(number, ports): (usize, &Ports)| {
        let (name, peer, client) = (member(number), url(ports.peer), url(ports.client));
        let data = format!("{name}.etcd");
        let mut variables = vec![
            ("NAME", name.as_str()),
            ("DATA_DIR", &data),
            ("LISTEN_PEER_URLS", &peer),
            ("LISTEN_CLIENT_URLS", &client),
            ("INITIAL_ADVERTISE_PEER_URLS", &peer),
            ("INITIAL_CLUSTER", &cluster),
            ("INITIAL_CLUSTER_STATE", "new"),
            ("INITIAL_CLUSTER_TOKEN", "etcd-cluster"),
            ("ADVERTISE_CLIENT_URLS", &client),
        ];
        variables.extend_from_slice(security);
        Server::start(folder, &variables)
    };
    let mut members: Vec<Server> = ports.iter().enumerate().map(start).collect();
    members.iter_mut().for_each(Server::await_ready);
    members
}

/// Both clients work with `cert`, and are refused without one.
fn check_clients(folder: &Path, ports: &[Ports; 3], members: &mut [Server], cert: &str) {
    let key = cert.replace(".pem", "-key.pem");
    let all: Vec<String> = ports.iter().map(|ports| format!("https://127.0.0.1:{}", ports.client)).collect();
    let all = format!("--endpoints={}", all.join(","));
    let files = ["--cacert=ca.pem", &format!("--cert={cert}"), &format!("--key={key}")];
    for (number, client) in [etcdctl(), cairnctl()].into_iter().enumerate() {
        let one = format!("--endpoints=127.0.0.1:{}", ports[number].client);
        let with = |endpoints: &str, command: &[&str]| {
            output(&client, folder, &[&[endpoints][..], &files, command].concat())
        };
        assert_eq!(with(&one, &["put", "greeting", "hello"]), "OK\n");
        assert_eq!(with(&all, &["get", "greeting"]), "greeting\nhello\n");
        let listed = with(&all, &["member", "list"]);
        assert_eq!(listed.matches(", started, etcd_node").count(), 3, "{listed}");
        assert_eq!(listed.matches("https://127.0.0.1:").count(), 6, "{listed}");

        let mut refused = members[number].logged("rejected connection").len();
        let short = ["--command-timeout=1s", "--dial-timeout=1s"];
        let nobody =
            run(&client, folder, &[&[one.as_str(), files[0]][..], &short, &["get", "greeting"]].concat());
        assert!(!nobody.status.success() && nobody.stdout.is_empty(), "{nobody:?}");
        // On a busy machine the client may give up in the middle of a handshake before it is refused.
        let line = loop {
            let line = members[number].await_line("rejected connection", refused);
            if line["error"] != "EOF" {
                break line;
            }
            refused += 1;
        };
        assert_eq!(line["error"], "tls: client didn't provide a certificate", "{line}");
    }
}

#[test]
fn one_certificate_for_everything() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    make_authority(folder);
    issue(folder, "etcd", "kubernetes", ONE_CERTIFICATE);
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members = start_cluster(
        folder,
        &ports,
        &[
            ("CERT_FILE", "etcd.pem"),
            ("KEY_FILE", "etcd-key.pem"),
            ("CLIENT_CERT_AUTH", "true"),
            ("TRUSTED_CA_FILE", "ca.pem"),
            ("AUTO_TLS", "true"),
            ("PEER_CERT_FILE", "etcd.pem"),
            ("PEER_KEY_FILE", "etcd-key.pem"),
            ("PEER_CLIENT_CERT_AUTH", "true"),
            ("PEER_TRUSTED_CA_FILE", "ca.pem"),
            ("PEER_AUTO_TLS", "true"),
        ],
    );
    for who in ["client", "peer"] {
        let warning = format!("ignoring {who} auto TLS since certs given");
        assert_eq!(members[0].logged(&warning).len(), 1, "{warning}");
    }
    check_clients(folder, &ports, &mut members, "etcd.pem");
}

#[test]
fn one_certificate_for_each_purpose() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    make_authority(folder);
    issue(folder, "etcd-server", "server", &csr("127.0.0.1"));
    issue(folder, "etcd-peer", "peer", &csr("127.0.0.1"));
    // Clients are not asked where they come from.
    issue(folder, "etcd-client", "client", &csr("172.29.203.58"));
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members = start_cluster(
        folder,
        &ports,
        &[
            ("CERT_FILE", "etcd-server.pem"),
            ("KEY_FILE", "etcd-server-key.pem"),
            ("CLIENT_CERT_AUTH", "true"),
            ("TRUSTED_CA_FILE", "ca.pem"),
            ("PEER_CERT_FILE", "etcd-peer.pem"),
            ("PEER_KEY_FILE", "etcd-peer-key.pem"),
            ("PEER_CLIENT_CERT_AUTH", "true"),
            ("PEER_TRUSTED_CA_FILE", "ca.pem"),
        ],
    );
    check_clients(folder, &ports, &mut members, "etcd-client.pem");
    // Pages and gRPC share the port, with a certificate that is a server's only.
    for protocol in ["--http1.1", "--http2"] {
        let url = format!("https://127.0.0.1:{}/health", ports[0].client);
        let files = ["--cacert", "ca.pem", "--cert", "etcd-client.pem", "--key", "etcd-client-key.pem"];
        let page = output("curl", folder, &[&["-fsS", protocol, &url][..], &files].concat());
        assert_eq!(page, r#"{"health":"true","reason":""}"#);
    }
}
