//! Handshakes between an acceptor and a connector: trust decisions and error messages.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::*;

const LIMIT: Duration = Duration::from_secs(60);

/// A CA that issues certificates without usage restrictions.
struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl TestCa {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Returns options with a certificate for `hosts` that is valid for `days`, and with this CA as the
    /// trusted CA.
    fn options(&self, directory: &Path, name: &str, hosts: &[&str], days: i64) -> TlsOptions {
        self.issue(IsCa::NoCa, directory, name, hosts, days)
    }

    fn issue(&self, is_ca: IsCa, directory: &Path, name: &str, hosts: &[&str], days: i64) -> TlsOptions {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.is_ca = is_ca;
        params.distinguished_name.push(DnType::CommonName, name);
        let day = Duration::from_secs(24 * 60 * 60);
        params.not_before = (SystemTime::now() - day * 9).into();
        let now = SystemTime::now();
        let span = day * u32::try_from(days.unsigned_abs()).unwrap();
        params.not_after = if days < 0 { now - span } else { now + span }.into();
        let key = KeyPair::generate().unwrap();
        let made = params.signed_by(&key, &self.issuer).unwrap();
        let file = |suffix: &str, text: String| {
            let path = directory.join(format!("{name}{suffix}"));
            std::fs::write(&path, text).unwrap();
            Some(path)
        };
        TlsOptions {
            // A byte order mark and CRLF line endings, as a Windows editor writes them.
            cert_file: file(".pem", format!("\u{feff}  remark\r\n{}", made.pem().replace('\n', "\r\n"))),
            key_file: file("-key.pem", key.serialize_pem()),
            trusted_ca_file: file("-ca.pem", self.pem.clone()),
            ..TlsOptions::default()
        }
    }
}

type Served = Result<(Option<PeerCertificate>, String), Rejection>;

/// Connects to `host` and sends `hello`. Returns the server's result and the client's result.
async fn handshake(
    acceptor: &Acceptor,
    connector: &Connector,
    host: &str,
) -> (Served, Result<(), Rejection>) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = serve(acceptor, far);
    let client = async {
        let mut stream = connector.connect(host, Protocol::Http2, near).await?;
        let _ = stream.write_all(b"hello").await;
        let _ = stream.shutdown().await;
        Ok(())
    };
    tokio::join!(server, client)
}

async fn serve(acceptor: &Acceptor, stream: DuplexStream) -> Served {
    let remote = SocketAddr::from(([127, 0, 0, 1], 5));
    match acceptor.accept(stream, Some(remote), LIMIT, || false).await? {
        Accepted::Tls(mut stream, certificate) => {
            let mut received = String::new();
            stream.read_to_string(&mut received).await.map_err(|error| Rejection::new(error.to_string()))?;
            Ok((certificate, received))
        }
        Accepted::Plain(stream) => Err(plain_text(stream.ahead())),
    }
}

/// `openssl req -x509 -CA` creates such certificates.
#[tokio::test]
async fn a_leaf_certificate_marked_as_a_ca_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let [ca, other_ca] = ["ca", "ca"].map(TestCa::new);
    let make = |by: &TestCa, name: &str, days| {
        let is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let made = by.issue(is_ca, directory.path(), name, &["127.0.0.1"], days);
        std::fs::write(made.trusted_ca_file.as_ref().unwrap(), &ca.pem).unwrap();
        made
    };
    let server = Acceptor::open(&make(&ca, "server", 9), true).unwrap();
    let alice = Connector::open(&make(&ca, "alice", 9)).unwrap();
    assert_eq!(handshake(&server, &alice, "127.0.0.1").await.0.unwrap().1, "hello");
    let late = Connector::open(&make(&ca, "late", -1)).unwrap();
    let refused = handshake(&server, &late, "127.0.0.1").await.0.unwrap_err();
    assert!(refused.reason.contains("certificate has expired"), "{refused}");
    // The issuer name matches the trusted CA, but the signature does not.
    let forger = Connector::open(&make(&other_ca, "forger", 9)).unwrap();
    let refused = handshake(&server, &forger, "127.0.0.1").await.0.unwrap_err();
    assert!(refused.reason.contains("unknown authority"), "{refused}");
}

#[tokio::test]
async fn both_sides_verify_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let make = |name: &str, hosts: &[&str], days| ca.options(directory.path(), name, hosts, days);
    let alice = Connector::open(&make("alice", &[], 9)).unwrap();
    let server = Acceptor::open(&make("server", &["127.0.0.1", "*.etcd.local"], 9), true).unwrap();

    let (served, connected) = handshake(&server, &alice, "127.0.0.1").await;
    let (certificate, received) = served.unwrap();
    assert_eq!((certificate.unwrap().common_name(), received.as_str()), ("alice", "hello"));
    connected.unwrap();
    assert!(handshake(&server, &alice, "m1.etcd.local").await.1.is_ok());

    for (host, reason) in [
        ("127.0.0.2", "x509: certificate is valid for 127.0.0.1, not 127.0.0.2"),
        ("a.b.etcd.local", "x509: certificate is valid for *.etcd.local, not a.b.etcd.local"),
    ] {
        let (served, connected) = handshake(&server, &alice, host).await;
        assert_eq!(connected.unwrap_err().reason, reason);
        assert_eq!(served.unwrap_err().reason, "remote error: tls: bad certificate");
    }
    let late = Acceptor::open(&make("late", &["127.0.0.1"], -1), true).unwrap();
    let connected = handshake(&late, &alice, "127.0.0.1").await.1.unwrap_err();
    assert!(connected.reason.starts_with("x509: certificate has expired"), "{connected}");
    assert!(connected.to_string().contains("CN=late"), "{connected}");
    let other_ca = TestCa::new("other").options(directory.path(), "other", &["127.0.0.1"], 9);
    let other_ca = Acceptor::open(&other_ca, true).unwrap();
    let connected = handshake(&other_ca, &alice, "127.0.0.1").await.1.unwrap_err();
    assert_eq!(connected.reason, "x509: certificate signed by unknown authority");
    let trusting = TlsOptions { skip_verification: true, ..make("bob", &[], 9) };
    assert!(handshake(&late, &Connector::open(&trusting).unwrap(), "127.0.0.1").await.0.is_ok());
}

/// Anybody can copy a certificate, so the handshake must prove possession of its key.
#[tokio::test]
async fn a_certificate_without_its_key_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let [server, thief] =
        ["server", "thief"].map(|name| ca.options(directory.path(), name, &["127.0.0.1"], 9));
    let [own, other] = [&server, &thief].map(|options| {
        files::identity(options.cert_file.as_ref().unwrap(), options.key_file.as_ref().unwrap()).unwrap().key
    });
    let acceptor = Acceptor::open(&server, false).unwrap();
    for version in rustls::ALL_VERSIONS {
        for (key, is_accepted) in [(&own.key, true), (&other.key, false)] {
            let presented = rustls::sign::CertifiedKey::new(own.cert.clone(), key.clone());
            let config = rustls::ClientConfig::builder_with_provider(suites::provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verify::ServerVerifier(None)))
                .with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(presented)));
            let (near, far) = tokio::io::duplex(1 << 16);
            let client = tokio_rustls::TlsConnector::from(Arc::new(config));
            let client = client.connect("127.0.0.1".try_into().unwrap(), near);
            let (accepted, _connected) = tokio::join!(acceptor.accept(far, None, LIMIT, || false), client);
            assert_eq!(accepted.is_ok(), is_accepted, "{version:?}");
        }
    }
}

#[tokio::test]
async fn a_write_after_a_rejection_fails_with_the_alert() {
    let directory = tempfile::tempdir().unwrap();
    let options = TestCa::new("ca").options(directory.path(), "server", &["127.0.0.1"], 9);
    let acceptor = Acceptor::open(&options, false).unwrap();
    let anonymous = Connector::open(&TlsOptions { cert_file: None, key_file: None, ..options }).unwrap();
    let (near, far) = tokio::io::duplex(1 << 16);
    let (_, stream) =
        tokio::join!(serve(&acceptor, far), anonymous.connect("127.0.0.1", Protocol::Http2, near));
    let error = stream.unwrap().write_all(b"hello").await.unwrap_err();
    assert_eq!(alert(&error).as_deref(), Some("remote error: tls: certificate required"));
}

#[test]
fn a_damaged_block_fails_a_bundle_a_chain_and_a_key() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let options = ca.options(directory.path(), "server", &["127.0.0.1"], 9);
    let mut lines: Vec<&str> = ca.pem.lines().collect();
    lines.remove(2);
    for path in
        [&options.trusted_ca_file, &options.cert_file, &options.key_file].map(|it| it.as_ref().unwrap())
    {
        let whole = std::fs::read_to_string(path).unwrap();
        // A key file's certificates are not parsed.
        let without_a_line = (Some(path) != options.key_file.as_ref()).then(|| lines.join("\n"));
        for damaged in
            [ca.pem[..99].to_owned(), ca.pem.replacen('M', "?", 1)].into_iter().chain(without_a_line)
        {
            std::fs::write(path, format!("{whole}{damaged}")).unwrap();
            for error in
                [Acceptor::open(&options, false).unwrap_err(), Connector::open(&options).unwrap_err()]
            {
                assert!(error.0.contains("damaged") && error.0.contains(path.to_str().unwrap()), "{error}");
            }
        }
        std::fs::write(
            path,
            format!("\u{feff}{whole}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        )
        .unwrap();
        Acceptor::open(&options, false).unwrap();
    }
}

#[test]
fn the_error_for_an_unusable_file_names_its_form() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let pem = TestCa::new("ca").pem;
    let wide = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, form) in [
        (b"\n".to_vec(), "is empty"),
        (wide, "in UTF-8"),
        (Pem::parse(pem.as_bytes()).unwrap().blocks.remove(0).1, "such as DER"),
        (b"LS0tLS1CRUdJTiBDRVJU".to_vec(), "encoded in base64"),
        (pem.replace('\n', "\\n").into(), "in place of line ends"),
        (pem.replace('\n', " ").into(), "lines of their own"),
        (pem[..99].into(), "cut off"),
        (pem.replace("CERTIFICATE", "PKCS7").into(), "is a PKCS7 bundle"),
        (pem.replace("CERTIFICATE", "PUBLIC KEY").into(), "has only PUBLIC KEY"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let path = file.path();
        for error in [files::trust_store(path).unwrap_err(), files::identity(path, path).unwrap_err()] {
            assert!(error.0.contains(form), "{error}");
        }
    }
}

#[test]
fn no_changed_bit_of_a_revocation_list_frees_a_certificate() {
    let (directory, [ca, namesake]) = (tempfile::tempdir().unwrap(), ["ca", "ca"].map(TestCa::new));
    let trusted =
        files::trust_store(&ca.options(directory.path(), "a", &[], 9).trusted_ca_file.unwrap()).unwrap();
    let list_of = |ca: &TestCa| {
        let now = SystemTime::now();
        let revoked = rcgen::RevokedCertParams {
            serial_number: 0x1234.into(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + LIMIT).into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&ca.issuer).unwrap().der().to_vec()
    };
    let serials = |list: &[u8]| {
        let path = directory.path().join("list");
        std::fs::write(&path, list).unwrap();
        files::revocations(&path, &trusted).map(|mut read| read.lists.remove(0).1)
    };
    let list = list_of(&ca);
    let whole = serials(&list).unwrap();
    assert_eq!(serials(&list_of(&namesake)).unwrap(), whole, "another CA of that name may have a list too");
    for at in 0..list.len() {
        let mut damaged = list.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(serials(&damaged).ok().is_none_or(|serials| serials == whole), "byte {at}");
    }
}

#[tokio::test]
async fn only_listed_names_are_allowed() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let make = |name: &str, hosts: &[&str]| ca.options(directory.path(), name, hosts, 9);
    let base = make("server", &["127.0.0.1"]);
    let words = |words: &[&str]| words.iter().map(ToString::to_string).collect();
    let by_name = TlsOptions { allowed_common_names: words(&["alice", "bob"]), ..base.clone() };
    let by_host = TlsOptions { allowed_hostnames: words(&["m1.etcd.local"]), ..base };
    for (options, name, hosts, allowed) in [
        (&by_name, "bob", vec![], true),
        (&by_name, "eve", vec![], false),
        (&by_host, "m1", vec!["*.etcd.local"], true),
        (&by_host, "m2", vec!["m2.etcd.local"], false),
    ] {
        let acceptor = Acceptor::open(options, false).unwrap();
        let client = Connector::open(&make(name, &hosts)).unwrap();
        match handshake(&acceptor, &client, "127.0.0.1").await.0 {
            Ok(_) => assert!(allowed, "{name}"),
            Err(rejection) => {
                assert!(!allowed, "{name}: {rejection}");
                assert!(rejection.reason.starts_with("client certificate authentication failed"));
                assert_eq!(rejection.certificate.unwrap().common_name, name);
            }
        }
    }
}

#[tokio::test]
async fn suites_and_versions_are_limited() {
    let directory = tempfile::tempdir().unwrap();
    let options = TestCa::new("ca").options(directory.path(), "server", &["127.0.0.1"], 9);
    let with = |min, max, suites: &[&str]| TlsOptions {
        version_min: min,
        version_max: max,
        cipher_suites: suites.iter().map(ToString::to_string).collect(),
        ..options.clone()
    };
    let old = Connector::open(&with(Version::Tls12, Some(Version::Tls12), &[])).unwrap();
    let (served, _) =
        handshake(&Acceptor::open(&with(Version::Tls13, None, &[]), true).unwrap(), &old, "127.0.0.1").await;
    assert_eq!(served.unwrap_err().reason, "tls: client offered only unsupported versions");
    let chosen = with(Version::Tls12, None, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    // The certificate has an ECDSA key, so the RSA suite is unusable.
    let (served, _) = handshake(&Acceptor::open(&chosen, true).unwrap(), &old, "127.0.0.1").await;
    assert_eq!(served.unwrap_err().reason, "tls: no cipher suite supported by both client and server");

    let text = |options: TlsOptions| options.check().unwrap_err().0;
    assert_eq!(text(with(Version::Tls12, None, &["FOO"])), "unexpected TLS cipher suite \"FOO\"");
    assert!(text(with(Version::Tls13, Some(Version::Tls12), &[])).contains("greater than max version"));
    assert!(
        text(with(Version::Tls13, None, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"])).contains("only TLS1.3")
    );
    let weak = with(Version::Tls12, None, &["TLS_RSA_WITH_AES_128_CBC_SHA"]).check().unwrap();
    assert_eq!(weak.len(), 1, "{weak:?}");
}

#[tokio::test]
async fn a_generated_certificate_is_kept_until_it_expires() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let (cert, key) = create_self_signed(directory.path(), &hosts, 1).unwrap();
    let made = std::fs::read(&cert).unwrap();
    assert_eq!(create_self_signed(directory.path(), &hosts, 1).unwrap(), (cert.clone(), key.clone()));
    assert_eq!(std::fs::read(&cert).unwrap(), made);
    let options = TlsOptions { cert_file: Some(cert.clone()), key_file: Some(key), ..TlsOptions::default() };
    let acceptor = Acceptor::open(&options, false).unwrap();
    let known = acceptor.certificates().0;
    assert_eq!((known.days_left(known.not_before), known.dns_names.len()), (365, 1));
    // A client that trusts the certificate directly can verify it.
    let client = TlsOptions { trusted_ca_file: Some(cert), ..TlsOptions::default() };
    let (served, connected) = handshake(&acceptor, &Connector::open(&client).unwrap(), "localhost").await;
    assert_eq!(served.unwrap(), (None, "hello".to_owned()));
    connected.unwrap();
}

#[test]
fn errors_name_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let good = ca.options(directory.path(), "good", &[], 9);
    let other = ca.options(directory.path(), "other", &[], 9);
    let missing = Some(directory.path().join("none.pem"));
    let cases = [
        (
            TlsOptions { key_file: None, ..good.clone() },
            "KeyFile and CertFile must both be present[key: , cert: ",
        ),
        (TlsOptions { key_file: missing.clone(), ..good.clone() }, "none.pem: no such file or directory"),
        (
            TlsOptions { key_file: other.key_file, ..good.clone() },
            "tls: private key does not match public key",
        ),
        (
            TlsOptions { cert_file: good.key_file.clone(), ..good.clone() },
            "failed to find any PEM data in certificate",
        ),
        (
            TlsOptions { key_file: good.cert_file.clone(), ..good.clone() },
            "failed to find any PEM data in key",
        ),
        (
            TlsOptions { trusted_ca_file: missing.clone(), ..good.clone() },
            "none.pem: no such file or directory",
        ),
        (TlsOptions { trusted_ca_file: good.key_file.clone(), ..good.clone() }, "no CA certificate in"),
        (TlsOptions { crl_file: good.cert_file.clone(), ..good.clone() }, "malformed revocation list in"),
    ];
    for (options, text) in cases {
        let error = Acceptor::open(&options, false).unwrap_err();
        assert!(error.0.contains(text), "{error}");
    }
}

#[tokio::test]
async fn a_peer_certificate_must_match_the_remote_address() {
    let certificate = |hosts: &[&str]| {
        let directory = tempfile::tempdir().unwrap();
        let options = TestCa::new("ca").options(directory.path(), "m", hosts, 9);
        Acceptor::open(&options, true).unwrap().certificates().0
    };
    let remote = IpAddr::from([10, 0, 0, 1]);
    let forward = async |name: &str| if name == "m1" { vec![remote] } else { Vec::new() };
    let reverse = async |_| vec!["m1.clients.example.".to_owned(), "m1.etcd.svc.local.".to_owned()];
    for (hosts, error) in [
        (&[][..], None),
        (&["10.0.0.1"], None),
        (&["10.0.0.2"], Some("x509: certificate is valid for 10.0.0.2, not 10.0.0.1")),
        (&["10.0.0.2", "m1"], None),
        (&["*.etcd.svc.local"], None),
        (&["*.local"], None),
        (&["m1.etcd.svc.local"], None),
        (&["*"], Some("tls: \"10.0.0.1\" does not match any of DNSNames [\"*\"]")),
        (&["m2", "*.other"], Some("tls: \"10.0.0.1\" does not match any of DNSNames [\"m2\" \"*.other\"]")),
    ] {
        let found = address::check(&certificate(hosts), remote, forward, reverse).await;
        assert_eq!(found.err().map(|fault| fault.to_string()).as_deref(), error, "{hosts:?}");
    }
}

#[tokio::test]
async fn a_reload_refuses_a_common_name_as_the_start_does() {
    let (directory, ca) = (tempfile::tempdir().unwrap(), TestCa::new("ca"));
    let issue =
        |name| TlsOptions { refuse_common_name: true, ..ca.options(directory.path(), name, &["a"], 1) };
    let (nameless, named) = (issue(""), issue("root"));
    assert_eq!(Connector::open(&named).unwrap_err().0, "cert has non empty Common Name (root)");
    let acceptor = Acceptor::open(&named, false).unwrap();
    let strict = Connector::open(&nameless).unwrap();
    let lenient = Connector::open(&TlsOptions { refuse_common_name: false, ..nameless.clone() }).unwrap();
    for (from, to) in [(named.cert_file, nameless.cert_file), (named.key_file, nameless.key_file)] {
        std::fs::copy(from.unwrap(), to.unwrap()).unwrap();
    }
    let presented = async |connector| handshake(&acceptor, connector, "a").await.0.unwrap().0.unwrap();
    while presented(&lenient).await.common_name() != "root" {}
    assert_eq!(presented(&strict).await.common_name(), "");
}
