//! Reads certificates, keys, CA bundles and revocation lists.
//!
//! These files are often pasted together by hand, so they may have a byte order mark, Windows line endings,
//! indentation, and comments between the PEM blocks, or no line end there. Errors name the file, and use etcd's
//! message where one exists. A file that is used only in part causes a warning.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::DistinguishedName;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::TlsError;
use super::certificate::{Certificate, hexadecimal};
use super::profile::check_key_size;

/// The limit for the CAs' names in a certificate request. Java refuses handshake messages above 32 KiB.
const HINTS_BYTES_MAX: usize = 30 << 10;

/// The blocks of a PEM file.
#[derive(Debug)]
pub struct Pem {
    /// The label and the contents of each block.
    pub blocks: Vec<(String, Vec<u8>)>,
    /// Whether the file also has a damaged block, a PKCS #7 bundle, or a part that is not text.
    is_partial: bool,
}

impl Pem {
    /// Parses a file. As in Go, a damaged block is skipped.
    pub fn parse(bytes: &[u8]) -> Self {
        let mut text = String::new();
        // Each of several joined files may begin with a byte order mark.
        for line in String::from_utf8_lossy(bytes).split(['\r', '\n', '\u{feff}']).map(str::trim) {
            text.push('\n');
            // After any other text, such as `#`, a block may have been disabled on purpose.
            if line.starts_with("-----END ") {
                text.push_str(&line.replace("-----BEGIN ", "\n-----BEGIN "));
            } else {
                text.push_str(line);
            }
        }
        let decode = |block: &str| {
            let (label, rest) = block.split_once("-----")?;
            let (base64, _) = rest.split_once("\n-----END ")?;
            // The decoder knows only some labels.
            let block = format!("-----BEGIN CERTIFICATE-----{base64}\n-----END CERTIFICATE-----\n");
            let der = CertificateDer::from_pem_slice(block.as_bytes()).ok()?;
            Some((label.to_owned(), der.to_vec()))
        };
        let blocks: Vec<_> = text.split("\n-----BEGIN ").skip(1).filter_map(decode).collect();
        let is_unmatched = |marker: &str| text.matches(marker).count() > blocks.len();
        let is_binary = bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let has_bundle = blocks.iter().any(|(label, _)| label == "PKCS7");
        let is_partial =
            is_unmatched("\n-----BEGIN ") || is_unmatched("\n-----END ") || is_binary || has_bundle;
        Self { blocks, is_partial }
    }

    /// Describes a file that lacks the wanted block, for an error message.
    fn describe(bytes: &[u8]) -> String {
        let text = String::from_utf8_lossy(bytes);
        let pem = Self::parse(bytes);
        let labels: BTreeSet<_> = pem.blocks.iter().map(|(label, _)| label.as_str()).collect();
        let form = match bytes {
            _ if bytes.trim_ascii().is_empty() => "is empty",
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'-', 0, ..] | [0, b'-', ..] => {
                "is in UTF-16; save it as UTF-8"
            }
            [0x30, 0x81..=0x84, ..] | [0x30, _, 0x02, ..] => {
                "is binary, such as DER or PKCS #12; convert it to PEM"
            }
            _ if text.starts_with("LS0tLS1CRUdJ") => "is encoded in base64; decode it",
            _ if text.contains("-----\\n") => "has the characters \\n in place of line ends",
            _ if text.matches("-----BEGIN ").count() > pem.blocks.len() => {
                "has a block that is cut off or damaged, or whose BEGIN and END are not on lines of their own"
            }
            _ if labels.is_empty() => "has no PEM block",
            _ => return format!("the file has only {}", Vec::from_iter(labels).join(", ")),
        };
        format!("the file {form}")
    }

    /// Returns the contents of the blocks whose label is wanted.
    fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Vec<u8>> {
        self.blocks.iter().filter(|(label, _)| is_wanted(label)).map(|(_, der)| der.clone()).collect()
    }
}

/// A certificate with its key.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) certificate: Certificate,
}

/// The trusted CAs.
#[derive(Debug, Default)]
pub(super) struct TrustStore {
    /// The certificates in the bundle. Each is a trust anchor, and needs no chain itself.
    pub(super) trusted: Vec<(CertificateDer<'static>, Certificate)>,
    /// The issuers that a server names, so that a client with several certificates can choose.
    pub(super) hints: Vec<DistinguishedName>,
}

/// The revoked certificates, by issuer.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// For each list, the DER-encoded issuer name and the revoked serial numbers.
    pub(super) lists: Vec<(Vec<u8>, BTreeSet<String>)>,
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| {
        let why = match error.kind() {
            ErrorKind::NotFound => "no such file or directory".to_owned(),
            ErrorKind::PermissionDenied => "permission denied".to_owned(),
            _ => error.to_string(),
        };
        TlsError(format!("open {}: {why}", path.display()))
    })
}

fn warn_of_ignored_part(path: &Path) {
    tracing::warn!(file = %path.display(), "ignoring an unreadable part of a TLS file");
}

/// Reads a certificate chain and its key, which may be in the same file.
pub(super) fn identity(cert: &Path, key: &Path) -> Result<Identity, TlsError> {
    let bytes = read(cert)?;
    let pem = Pem::parse(&bytes);
    let chain = pem.select(|label| label == "CERTIFICATE");
    let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
    let found = read(key)?;
    let Some(leaf) = chain.first() else {
        let text = "tls: failed to find any PEM data in certificate input";
        return Err(TlsError(format!("{text} ({}): {}", cert.display(), Pem::describe(&bytes))));
    };
    let unreadable = || TlsError(format!("x509: malformed certificate ({})", cert.display()));
    let certificate = Certificate::parse(leaf).ok_or_else(unreadable)?;
    check_key_size(certificate.rsa_bits)
        .map_err(|fault| TlsError(format!("{fault} ({})", cert.display())))?;
    let keys =
        Pem::parse(&found).select(|label| label.ends_with("PRIVATE KEY") && !label.starts_with("ENCRYPTED"));
    let key_der = keys.first().ok_or_else(|| {
        let key = key.display();
        TlsError(if String::from_utf8_lossy(&found).contains("ENCRYPTED") {
            format!("tls: the private key is encrypted; decrypt it first, e.g. with `openssl pkey` ({key})")
        } else {
            format!("tls: failed to find any PEM data in key input ({key}): {}", Pem::describe(&found))
        })
    })?;
    let failed = |why: &str| TlsError(format!("tls: {why} ({}, {})", cert.display(), key.display()));
    let signing_key = signing_key(key_der).ok_or_else(|| {
        failed("failed to parse private key: it must be RSA with 2048 to 8192 bits and two primes, P-256, P-384, P-521 or Ed25519")
    })?;
    // rustls has this check too, but it rejects certificates of version 1.
    if signing_key.public_key().is_some_and(|public| *public != *certificate.public_key) {
        return Err(failed("private key does not match public key"));
    }
    if pem.is_partial {
        warn_of_ignored_part(cert);
    }
    Ok(Identity { key: Arc::new(CertifiedKey::new(chain, signing_key)), certificate })
}

/// Parses a private key. As in Go, its label does not decide the format.
fn signing_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let formats = [
        PrivateKeyDer::Pkcs8(der.to_vec().into()),
        PrivateKeyDer::Pkcs1(der.to_vec().into()),
        PrivateKeyDer::Sec1(der.to_vec().into()),
    ];
    formats.into_iter().find_map(|key| super::suites::provider().key_provider.load_private_key(key).ok())
}

/// Reads a CA bundle.
pub(super) fn trust_store(path: &Path) -> Result<TrustStore, TlsError> {
    let bytes = read(path)?;
    let pem = Pem::parse(&bytes);
    let listed = pem.select(|label| label.ends_with("CERTIFICATE"));
    if listed.is_empty() {
        return Err(TlsError(format!("no CA certificate in {}: {}", path.display(), Pem::describe(&bytes))));
    }
    let count = listed.len();
    let trusted = parse_all(listed.into_iter().map(CertificateDer::from));
    if pem.is_partial || trusted.len() < count {
        warn_of_ignored_part(path);
    }
    let mut names = BTreeSet::new();
    for (_, certificate) in &trusted {
        names.insert(&certificate.subject_der);
        // A client whose own certificate is in the bundle looks for the issuer of that certificate.
        if !certificate.is_ca {
            names.insert(&certificate.issuer);
        }
    }
    // Without hints, a client may send any certificate.
    if names.iter().map(|name| name.len() + 2).sum::<usize>() > HINTS_BYTES_MAX {
        names.clear();
    }
    let hints = names.into_iter().map(|name| name.clone().into()).collect();
    Ok(TrustStore { trusted, hints })
}

/// Loads the system's CAs. An empty store is not an error, but then every certificate is rejected.
pub(super) fn system_trust_store() -> TrustStore {
    TrustStore { trusted: parse_all(rustls_native_certs::load_native_certs().certs), hints: Vec::new() }
}

fn parse_all(
    listed: impl IntoIterator<Item = CertificateDer<'static>>,
) -> Vec<(CertificateDer<'static>, Certificate)> {
    listed.into_iter().filter_map(|der| Certificate::parse(&der).map(|parsed| (der, parsed))).collect()
}

/// Reads revocation lists: any number in DER, followed by any number in PEM.
pub(super) fn revocations(path: &Path) -> Result<Revocations, TlsError> {
    let bytes = read(path)?;
    let malformed = || TlsError(format!("malformed revocation list in {}", path.display()));
    let (mut parsed, mut rest) = (Vec::new(), bytes.as_slice());
    while let Ok((next, list)) = CertificateRevocationList::from_der(rest) {
        parsed.push(list);
        rest = next;
    }
    let pem = Pem::parse(rest);
    let encoded = pem.select(|label| label == "X509 CRL");
    for der in &encoded {
        parsed.push(CertificateRevocationList::from_der(der).map_err(|_| malformed())?.1);
    }
    if parsed.is_empty() {
        // A list may be in DER, so a binary file needs no conversion.
        let form =
            if bytes.starts_with(&[0x30]) { String::new() } else { format!(": {}", Pem::describe(&bytes)) };
        return Err(TlsError(format!("{}{form}", malformed().0)));
    }
    if pem.is_partial {
        warn_of_ignored_part(path);
    }
    let lists = parsed.iter().map(|list| {
        let serials = list.iter_revoked_certificates().map(|revoked| hexadecimal(revoked.raw_serial()));
        (list.issuer().as_raw().to_vec(), serials.collect())
    });
    Ok(Revocations { lists: lists.collect() })
}

/// Returns the certificate and key paths. Either both or neither must be set.
pub(super) fn pair(
    cert: &Option<PathBuf>,
    key: &Option<PathBuf>,
) -> Result<Option<(PathBuf, PathBuf)>, TlsError> {
    match (cert, key) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => Ok(Some((cert.clone(), key.clone()))),
        _ => {
            let text = |path: &Option<PathBuf>| path.as_deref().map(|p| p.display().to_string());
            Err(TlsError(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                text(key).unwrap_or_default(),
                text(cert).unwrap_or_default()
            )))
        }
    }
}
