//! Certificates of every kind, each shown to every kind of port. What is refused is refused for the reason
//! that the log gives, with the certificate's subject and the client's address.

use std::path::Path;

use cairn_e2e::process::Ports;
use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};

use crate::authority::{Authority, Files, Wanted, write};
use crate::server::{Server, run};

const UNKNOWN: &str = "x509: certificate signed by unknown authority";
const USAGE: &str = "x509: certificate specifies an incompatible key usage";
const DATES: &str = "x509: certificate has expired or is not yet valid: current time ";

/// What is to become of a connection.
enum Verdict {
    Accepted,
    /// The log says this of it.
    Refused(&'static str),
    /// Only ports where a certificate must fit the client's address refuse it.
    RefusedByAddress(&'static str),
}
use Verdict::{Accepted, Refused, RefusedByAddress};

struct Case {
    name: &'static str,
    files: Option<Files>,
    /// Further arguments for curl.
    args: &'static [&'static str],
    verdict: Verdict,
}

/// Writes the server's files, and all certificates that clients will show.
fn cases(folder: &Path) -> Vec<Case> {
    let root = Authority::new("root");
    let stranger = Authority::new("stranger");
    let namesake = Authority::new("root");
    let authority = |name| Wanted { is_authority: true, hosts: Vec::new(), ..Wanted::new(name) };
    let expired_root = Authority::made(&Wanted { from: -9, until: -1, ..authority("old root") }, None);
    let middle = Authority::made(&authority("middle"), Some(&root));
    let leaf_as_authority = Authority::made(&Wanted::new("leaf"), Some(&root));
    let own = Wanted { until: 300, ..Wanted::new("alone") };
    let listed = Authority::made(&own, None);

    root.issue(folder, "server", &Wanted { usages: vec![ServerAuth], ..Wanted::new("server") }, "");
    write(&folder.join("ca.pem"), &format!("{}{}{}", root.pem, expired_root.pem, listed.pem));
    write(
        &folder.join("crl.pem"),
        &[expired_root.revoke(&[5]), stranger.revoke(&[6]), root.revoke(&[66, 67])].concat(),
    );

    let mut cases = Vec::new();
    let mut add = |name, files, verdict| cases.push(Case { name, files, args: &[], verdict });
    let by =
        |authority: &Authority, name: &str, wanted: Wanted| Some(authority.issue(folder, name, &wanted, ""));
    let new = || Wanted::new("alice");
    let usages = |usages: &[_]| Wanted { usages: usages.to_vec(), ..new() };
    let hosts = |hosts: &[&str]| Wanted { hosts: hosts.iter().map(ToString::to_string).collect(), ..new() };

    add("valid", by(&root, "valid", new()), Accepted);
    for (name, algorithm) in [
        ("rsa", &rcgen::PKCS_RSA_SHA256),
        ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("p521", &rcgen::PKCS_ECDSA_P521_SHA512),
    ] {
        add(name, by(&root, name, Wanted { algorithm, ..new() }), Accepted);
    }
    add("client only", by(&root, "client", usages(&[ClientAuth])), Accepted);
    add("any usage", by(&root, "any", usages(&[Any])), Accepted);
    add("no usage", by(&root, "unlimited", usages(&[])), Accepted);
    add("no names", by(&root, "nameless", hosts(&[])), Accepted);
    add("the host's name", by(&root, "localhost", hosts(&["localhost"])), Accepted);
    add("a chain", Some(middle.issue(folder, "chain", &new(), &middle.pem)), Accepted);
    add("same number as one revoked elsewhere", by(&root, "five", Wanted { serial: 5, ..new() }), Accepted);

    add("listed itself", Some(listed.write_own(folder, "alone")), Accepted);

    add("none", None, Refused("tls: client didn't provide a certificate"));
    add("expired", by(&root, "expired", Wanted { from: -3, until: -1, ..new() }), Refused(DATES));
    add("not yet valid", by(&root, "future", Wanted { from: 1, until: 3, ..new() }), Refused(DATES));
    add("server only", by(&root, "serveronly", usages(&[ServerAuth])), Refused(USAGE));
    add("for code", by(&root, "code", usages(&[CodeSigning])), Refused(USAGE));
    add("unknown authority", by(&stranger, "unknown", new()), Refused(UNKNOWN));
    add("authority of the same name", by(&namesake, "namesake", new()), Refused(UNKNOWN));
    add("a chain with a gap", by(&middle, "gap", new()), Refused(UNKNOWN));
    add("expired authority", by(&expired_root, "oldroot", new()), Refused(DATES));
    let chained = leaf_as_authority.issue(folder, "leaf", &new(), &leaf_as_authority.pem);
    add("signed by a client", Some(chained), Refused("x509: "));
    let revoked = "transport: certificate serial 42 revoked";
    add("revoked", by(&root, "revoked", Wanted { serial: 66, ..new() }), Refused(revoked));
    let elsewhere = "x509: certificate is valid for 172.29.203.58, not 127.0.0.1";
    // Its issuer is not in the bundle, so the list may be about anybody.
    let by_stranger = "transport: certificate serial 6 revoked";
    add("revoked by a stranger", by(&root, "six", Wanted { serial: 6, ..new() }), Refused(by_stranger));
    add("another address", by(&root, "address", hosts(&["172.29.203.58"])), RefusedByAddress(elsewhere));

    let valid = cases[0].files.clone();
    cases.push(Case {
        name: "TLS 1.2",
        files: valid.clone(),
        args: &["--tls-max", "1.2"],
        verdict: Accepted,
    });
    cases.push(Case {
        name: "TLS 1.1",
        files: valid,
        args: &["--tlsv1.1", "--tls-max", "1.1", "--ciphers", "DEFAULT:@SECLEVEL=0"],
        verdict: Refused("tls: client offered only unsupported versions"),
    });
    cases
}

#[test]
fn every_certificate_on_every_port() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let cases = cases(folder);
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
    let mut server = Server::start(folder, &[&files[..], &urls].concat());
    server.await_ready();

    let mut checked = 0;
    for (port, url, by_address) in [
        ("client", &client, false),
        ("http", &http, false),
        ("metrics", &metrics, true),
        ("peer", &peer, true),
    ] {
        for case in &cases {
            let reason = match case.verdict {
                Accepted => None,
                Refused(reason) => Some(reason),
                RefusedByAddress(reason) => Some(reason).filter(|_| by_address),
            };
            let what = format!("{} on the {port} port", case.name);
            check(&mut server, folder, url, case, reason, &what);
            checked += 1;
        }
        let before = server.logged("rejected connection").len();
        let plain = url.replace("https", "http");
        assert!(!run("curl", folder, &["-sS", "--max-time", "20", &plain]).status.success());
        let line = server.await_line("rejected connection", before);
        assert_eq!(line["error"], "tls: first record does not look like a TLS handshake", "{port}");
    }
    assert!(checked >= 60, "{checked}");
}

fn check(server: &mut Server, folder: &Path, url: &str, case: &Case, reason: Option<&str>, what: &str) {
    let before = server.logged("rejected connection").len();
    let page = format!("{url}/version");
    let mut args = vec!["-sS", "--insecure", "--max-time", "20", "--write-out", "%{http_code}", &page];
    let shown = case.files.as_ref().map(|files| (files.cert.to_string_lossy(), files.key.to_string_lossy()));
    if let Some((cert, key)) = &shown {
        args.extend(["--cert", cert, "--key", key]);
    }
    args.extend(case.args);
    let output = run("curl", folder, &args);
    let Some(reason) = reason else {
        assert!(output.status.success(), "{what}: {output:?}\n{}", server.text());
        assert_eq!(server.logged("rejected connection").len(), before, "{what}");
        return;
    };
    assert!(!output.status.success(), "{what}: {output:?}");
    let line = server.await_line("rejected connection", before);
    let text = |field: &str| line[field].as_str().unwrap_or_default().to_owned();
    assert!(text("error").contains(reason), "{what}: {line}");
    assert!(text("remote-addr").starts_with("127.0.0.1:"), "{what}: {line}");
    let presented = shown.is_some() && !reason.contains("unsupported versions");
    assert_eq!(text("subject").contains("CN=alice"), presented, "{what}: {line}");
}
