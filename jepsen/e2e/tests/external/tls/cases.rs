//! Every kind of certificate is presented to every kind of port. For each rejection, the log must give the
//! reason, the certificate's subject and the client's address.

use std::path::Path;

use cairn_e2e::certificates::{Ca, Files, Spec, replace_file};
use cairn_e2e::servers::{await_logged, await_ready, logged, spawn_with_variables};
use cairn_harness::{Ports, Process};
use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};

use super::run_in;

const UNKNOWN: &str = "x509: certificate signed by unknown authority";
const USAGE: &str = "x509: certificate specifies an incompatible key usage";
const DATES: &str = "x509: certificate has expired or is not yet valid: current time ";

/// The expected outcome of a connection.
enum Outcome {
    Accepted,
    /// Rejected, with this reason in the log.
    Rejected(&'static str),
    /// Rejected only on ports that check the certificate against the client's address.
    RejectedByAddress(&'static str),
}
use Outcome::{Accepted, Rejected, RejectedByAddress};

struct Case {
    name: &'static str,
    files: Option<Files>,
    /// Additional arguments for curl.
    args: &'static [&'static str],
    outcome: Outcome,
}

/// Writes the server's files and all client certificates.
fn cases(directory: &Path) -> Vec<Case> {
    let root = Ca::new("root");
    let unknown_ca = Ca::new("unknown");
    let namesake = Ca::new("root");
    let ca = |name| Spec { is_ca: true, hosts: Vec::new(), ..Spec::new(name) };
    let expired_root = Ca::from_spec(&Spec { from: -9, until: -1, ..ca("old root") }, None);
    let middle = Ca::from_spec(&ca("middle"), Some(&root));
    let leaf_as_ca = Ca::from_spec(&Spec::new("leaf"), Some(&root));
    let own = Spec { until: 300, ..Spec::new("alone") };
    let listed = Ca::from_spec(&own, None);

    root.issue(directory, "server", &Spec { usages: vec![ServerAuth], ..Spec::new("server") }, "");
    replace_file(&directory.join("ca.pem"), &format!("{}{}{}", root.pem, expired_root.pem, listed.pem));
    replace_file(
        &directory.join("crl.pem"),
        &[expired_root.revoke(&[5]), unknown_ca.revoke(&[6]), root.revoke(&[66, 67])].concat(),
    );

    let mut cases = Vec::new();
    let mut add = |name, files, outcome| cases.push(Case { name, files, args: &[], outcome });
    let by = |issuer: &Ca, name: &str, spec: Spec| Some(issuer.issue(directory, name, &spec, ""));
    let new = || Spec::new("alice");
    let usages = |usages: &[_]| Spec { usages: usages.to_vec(), ..new() };
    let hosts = |hosts: &[&str]| Spec { hosts: hosts.iter().map(ToString::to_string).collect(), ..new() };

    add("valid", by(&root, "valid", new()), Accepted);
    for (name, algorithm) in [
        ("rsa", &rcgen::PKCS_RSA_SHA256),
        ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("p521", &rcgen::PKCS_ECDSA_P521_SHA512),
    ] {
        add(name, by(&root, name, Spec { algorithm, ..new() }), Accepted);
    }
    add("client only", by(&root, "client", usages(&[ClientAuth])), Accepted);
    add("any usage", by(&root, "any", usages(&[Any])), Accepted);
    add("no usage", by(&root, "unlimited", usages(&[])), Accepted);
    add("no names", by(&root, "nameless", hosts(&[])), Accepted);
    add("the host's name", by(&root, "localhost", hosts(&["localhost"])), Accepted);
    add("a chain", Some(middle.issue(directory, "chain", &new(), &middle.pem)), Accepted);
    add("same number as one revoked elsewhere", by(&root, "five", Spec { serial: 5, ..new() }), Accepted);

    add("self-signed and in the bundle", Some(listed.write_own(directory, "alone")), Accepted);

    add("none", None, Rejected("tls: client didn't provide a certificate"));
    add("expired", by(&root, "expired", Spec { from: -3, until: -1, ..new() }), Rejected(DATES));
    add("not yet valid", by(&root, "future", Spec { from: 1, until: 3, ..new() }), Rejected(DATES));
    add("server only", by(&root, "serveronly", usages(&[ServerAuth])), Rejected(USAGE));
    add("for code", by(&root, "code", usages(&[CodeSigning])), Rejected(USAGE));
    add("unknown CA", by(&unknown_ca, "unknown", new()), Rejected(UNKNOWN));
    add("CA with the same name", by(&namesake, "namesake", new()), Rejected(UNKNOWN));
    add("a chain with a gap", by(&middle, "gap", new()), Rejected(UNKNOWN));
    add("expired CA", by(&expired_root, "oldroot", new()), Rejected(DATES));
    let chained = leaf_as_ca.issue(directory, "leaf", &new(), &leaf_as_ca.pem);
    add("signed by a client", Some(chained), Rejected("x509: "));
    let revoked = "transport: certificate serial 42 revoked";
    add("revoked", by(&root, "revoked", Spec { serial: 66, ..new() }), Rejected(revoked));
    let elsewhere = "x509: certificate is valid for 172.29.203.58, not 127.0.0.1";
    // The list's issuer is not in the CA bundle, so its serial numbers apply to every certificate.
    let by_unknown_ca = "transport: certificate serial 6 revoked";
    add("revoked by an unknown CA", by(&root, "six", Spec { serial: 6, ..new() }), Rejected(by_unknown_ca));
    add("another address", by(&root, "address", hosts(&["172.29.203.58"])), RejectedByAddress(elsewhere));

    let valid = cases[0].files.clone();
    cases.push(Case {
        name: "TLS 1.2",
        files: valid.clone(),
        args: &["--tls-max", "1.2"],
        outcome: Accepted,
    });
    cases.push(Case {
        name: "TLS 1.1",
        files: valid,
        args: &["--tlsv1.1", "--tls-max", "1.1", "--ciphers", "DEFAULT:@SECLEVEL=0"],
        outcome: Rejected("tls: client offered only unsupported versions"),
    });
    cases
}

#[test]
fn every_certificate_on_every_port() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let cases = cases(directory);
    let (first, second) = (Ports::free(), Ports::free());
    let url = |port: u16| format!("https://127.0.0.1:{port}");
    let (client, http, metrics, peer) =
        (url(first.client), url(second.client), url(second.peer), url(first.peer));
    let files = [
        ("CERT_FILE", "server.pem"),
        ("KEY_FILE", "server-key.pem"),
        ("TRUSTED_CA_FILE", "ca.pem"),
        ("PEER_CERT_FILE", "server.pem"),
        ("PEER_KEY_FILE", "server-key.pem"),
        ("PEER_TRUSTED_CA_FILE", "ca.pem"),
        ("CLIENT_CRL_FILE", "crl.pem"),
        ("PEER_CRL_FILE", "crl.pem"),
    ];
    let initial = format!("default={peer}");
    let urls = [
        ("LISTEN_CLIENT_URLS", client.as_str()),
        ("ADVERTISE_CLIENT_URLS", &client),
        ("LISTEN_CLIENT_HTTP_URLS", &http),
        ("LISTEN_METRICS_URLS", &metrics),
        ("LISTEN_PEER_URLS", &peer),
        ("INITIAL_ADVERTISE_PEER_URLS", &peer),
        ("INITIAL_CLUSTER", &initial),
    ];
    let mut server = spawn_with_variables(directory, &[&files[..], &urls].concat());
    await_ready(&mut server);

    let mut checked = 0;
    for (port, url, by_address) in [
        ("client", &client, false),
        ("http", &http, false),
        ("metrics", &metrics, true),
        ("peer", &peer, true),
    ] {
        for case in &cases {
            let reason = match case.outcome {
                Accepted => None,
                Rejected(reason) => Some(reason),
                RejectedByAddress(reason) => by_address.then_some(reason),
            };
            let what = format!("{} on the {port} port", case.name);
            check(&mut server, directory, url, case, reason, &what);
            checked += 1;
        }
        let before = logged(&server, "rejected connection").len();
        let plain = url.replace("https", "http");
        assert!(!run_in("curl", directory, &["-sS", "--max-time", "20", &plain]).success());
        let line = await_logged(&mut server, "rejected connection", before);
        assert_eq!(line["error"], "tls: first record does not look like a TLS handshake", "{port}");
    }
    assert!(checked >= 60, "{checked}");
}

fn check(server: &mut Process, directory: &Path, url: &str, case: &Case, reason: Option<&str>, what: &str) {
    let before = logged(server, "rejected connection").len();
    let page = format!("{url}/version");
    let mut args = vec!["-sS", "--insecure", "--max-time", "20", "--write-out", "%{http_code}", &page];
    let files = case.files.as_ref().map(|files| (files.cert.to_string_lossy(), files.key.to_string_lossy()));
    if let Some((cert, key)) = &files {
        args.extend(["--cert", cert, "--key", key]);
    }
    args.extend(case.args);
    let output = run_in("curl", directory, &args);
    let Some(reason) = reason else {
        assert!(output.success(), "{what}: {output:?}\n{}", server.log());
        assert_eq!(logged(server, "rejected connection").len(), before, "{what}");
        return;
    };
    assert!(!output.success(), "{what}: {output:?}");
    let line = await_logged(server, "rejected connection", before);
    let text = |field: &str| line[field].as_str().unwrap_or_default().to_owned();
    assert!(text("error").contains(reason), "{what}: {line}");
    assert!(text("remote-addr").starts_with("127.0.0.1:"), "{what}: {line}");
    let presented = files.is_some() && !reason.contains("unsupported versions");
    assert_eq!(text("subject").contains("CN=alice"), presented, "{what}: {line}");
}
