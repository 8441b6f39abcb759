//! Clusters set up as two published guides describe: cfssl generates the certificates from the guides' JSON,
//! and the configuration comes from their environment files, with loopback addresses.

use std::path::Path;

use cairn_e2e::ctl::Tool;
use cairn_e2e::servers::{await_logged, await_ready, logged, spawn_with_variables};
use cairn_harness::{Ports, Process, programs};

use super::{output_in, run_in};

/// The first guide uses one certificate for everything, with the `kubernetes` profile of `CA_CONFIG`.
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

/// The second guide uses one certificate for each purpose.
fn csr(host: &str) -> String {
    format!(
        r#"{{ "CN": "etcd", "hosts": ["{host}"], "key": {{ "algo": "ecdsa", "size": 256 }},
             "names": [{{ "C": "US", "L": "CA", "ST": "San Francisco" }}] }}"#
    )
}

/// Runs a command line from the guides.
fn shell(directory: &Path, line: &str) {
    output_in("bash", directory, &["-o", "pipefail", "-c", line]);
}

fn create_ca(directory: &Path) {
    for program in ["cfssl", "cfssljson"] {
        programs::find(program).unwrap();
    }
    std::fs::write(directory.join("ca-config.json"), CA_CONFIG).unwrap();
    std::fs::write(directory.join("ca-csr.json"), CA_CSR).unwrap();
    shell(directory, "cfssl gencert -initca ca-csr.json | cfssljson -bare ca");
}

fn issue(directory: &Path, name: &str, profile: &str, csr: &str) {
    std::fs::write(directory.join(format!("{name}.json")), csr).unwrap();
    shell(
        directory,
        &format!(
            "cfssl gencert -ca=ca.pem -ca-key=ca-key.pem -config=ca-config.json -profile={profile} \
             {name}.json | cfssljson -bare {name}"
        ),
    );
}

/// Starts three members with the TLS variables in `security`, and waits until all are ready.
fn start_cluster(directory: &Path, ports: &[Ports; 3], security: &[(&str, &str)]) -> Vec<Process> {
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
        spawn_with_variables(directory, &variables)
    };
    let mut members: Vec<Process> = ports.iter().enumerate().map(start).collect();
    members.iter_mut().for_each(await_ready);
    members
}

/// Checks that both clients work with `cert` and are rejected without a certificate.
fn check_clients(directory: &Path, ports: &[Ports; 3], members: &mut [Process], cert: &str) {
    let key = cert.replace(".pem", "-key.pem");
    let all: Vec<String> = ports.iter().map(|ports| format!("https://127.0.0.1:{}", ports.client)).collect();
    let all = format!("--endpoints={}", all.join(","));
    let files = ["--cacert=ca.pem", &format!("--cert={cert}"), &format!("--key={key}")];
    for (number, client) in [Tool::Etcdctl.binary(), Tool::Cairnctl.binary()].into_iter().enumerate() {
        let one = format!("--endpoints=127.0.0.1:{}", ports[number].client);
        let with = |endpoints: &str, command: &[&str]| {
            output_in(&client, directory, &[&[endpoints][..], &files, command].concat())
        };
        assert_eq!(with(&one, &["put", "greeting", "hello"]), "OK\n");
        assert_eq!(with(&all, &["get", "greeting"]), "greeting\nhello\n");
        let listed = with(&all, &["member", "list"]);
        assert_eq!(listed.matches(", started, etcd_node").count(), 3, "{listed}");
        assert_eq!(listed.matches("https://127.0.0.1:").count(), 6, "{listed}");

        let mut refused = logged(&members[number], "rejected connection").len();
        let short = ["--command-timeout=1s", "--dial-timeout=1s"];
        let anonymous = run_in(
            &client,
            directory,
            &[&[one.as_str(), files[0]][..], &short, &["get", "greeting"]].concat(),
        );
        assert!(!anonymous.success() && anonymous.stdout.is_empty(), "{anonymous:?}");
        // Clients that exit during a handshake are logged too, with an EOF or a reset.
        let expected = "tls: client didn't provide a certificate";
        while await_logged(&mut members[number], "rejected connection", refused)["error"] != expected {
            refused += 1;
        }
    }
}

#[test]
fn one_certificate_for_everything() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    create_ca(directory);
    issue(directory, "etcd", "kubernetes", ONE_CERTIFICATE);
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members = start_cluster(
        directory,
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
    for port in ["client", "peer"] {
        let warning = format!("ignoring {port} auto TLS since certs given");
        assert_eq!(logged(&members[0], &warning).len(), 1, "{warning}");
    }
    check_clients(directory, &ports, &mut members, "etcd.pem");
}

#[test]
fn one_certificate_for_each_purpose() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    create_ca(directory);
    issue(directory, "etcd-server", "server", &csr("127.0.0.1"));
    issue(directory, "etcd-peer", "peer", &csr("127.0.0.1"));
    // The client port does not check a certificate against the client's address.
    issue(directory, "etcd-client", "client", &csr("172.29.203.58"));
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let mut members = start_cluster(
        directory,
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
    check_clients(directory, &ports, &mut members, "etcd-client.pem");
    // HTTP and gRPC share the port, whose certificate is valid for server authentication only.
    for protocol in ["--http1.1", "--http2"] {
        let url = format!("https://127.0.0.1:{}/health", ports[0].client);
        let files = ["--cacert", "ca.pem", "--cert", "etcd-client.pem", "--key", "etcd-client-key.pem"];
        let page = output_in("curl", directory, &[&["-fsS", protocol, &url][..], &files].concat());
        assert_eq!(page, r#"{"health":"true","reason":""}"#);
    }
}
