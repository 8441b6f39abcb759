//! Reads certificates, keys, CA bundles and revocation lists.
//!
//! These files are often pasted together by hand, so they may have a byte order mark, Windows line endings,
//! indentation, and comments between the PEM blocks. Errors name the file, and use etcd's message where one
//! exists.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::TlsError;
use super::certificate::{Certificate, hexadecimal};

/// A certificate with its key.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) certificate: Certificate,
}

/// The trusted CAs.
#[derive(Debug, Default)]
pub(super) struct TrustStore {
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    /// The certificates of `anchors`, in the same order.
    pub(super) certificates: Vec<Certificate>,
    /// All certificates in the bundle. A certificate that is listed here is trusted without a chain.
    pub(super) listed: Vec<CertificateDer<'static>>,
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

/// Returns the PEM blocks of a file.
fn sections(bytes: &[u8]) -> Vec<(SectionKind, Vec<u8>)> {
    let text = String::from_utf8_lossy(bytes);
    let text: Vec<&str> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
    // Parsing stops at a damaged block; the caller then reports the block as missing.
    <(SectionKind, Vec<u8>)>::pem_slice_iter(text.join("\n").as_bytes()).map_while(Result::ok).collect()
}

fn certificates(bytes: &[u8]) -> Vec<CertificateDer<'static>> {
    let blocks = sections(bytes).into_iter();
    blocks.filter(|(kind, _)| *kind == SectionKind::Certificate).map(|(_, der)| der.into()).collect()
}

/// Reads a certificate chain and its key, which may be in the same file.
pub(super) fn identity(cert: &Path, key: &Path) -> Result<Identity, TlsError> {
    let chain = certificates(&read(cert)?);
    let found = read(key)?;
    let Some(leaf) = chain.first() else {
        let text = "tls: failed to find any PEM data in certificate input";
        return Err(TlsError(format!("{text} ({})", cert.display())));
    };
    let unreadable = || TlsError(format!("x509: malformed certificate ({})", cert.display()));
    let certificate = Certificate::parse(leaf).ok_or_else(unreadable)?;
    let key_der = sections(&found).into_iter().find_map(|(kind, der)| PrivateKeyDer::from_pem(kind, der));
    let key_der = key_der.ok_or_else(|| {
        let text = String::from_utf8_lossy(&found);
        let why = if text.contains("ENCRYPTED") {
            "tls: the private key is encrypted; decrypt it first, e.g. with `openssl pkey`"
        } else {
            "tls: failed to find any PEM data in key input"
        };
        TlsError(format!("{why} ({})", key.display()))
    })?;
    let certified = CertifiedKey::from_der(chain, key_der, &super::suites::provider());
    let certified = certified.map_err(|error| {
        let why = match error {
            rustls::Error::InconsistentKeys(_) => "tls: private key does not match public key".to_owned(),
            other => format!("tls: failed to parse private key: {other}"),
        };
        TlsError(format!("{why} ({}, {})", cert.display(), key.display()))
    })?;
    Ok(Identity { key: Arc::new(certified), certificate })
}

/// Reads a CA bundle.
pub(super) fn trust_store(path: &Path) -> Result<TrustStore, TlsError> {
    let listed = certificates(&read(path)?);
    if listed.is_empty() {
        return Err(TlsError(format!("no CA certificate in {}", path.display())));
    }
    Ok(build_trust_store(listed))
}

/// Loads the system's CAs. An empty store is not an error, but then every certificate is rejected.
pub(super) fn system_trust_store() -> TrustStore {
    build_trust_store(rustls_native_certs::load_native_certs().certs)
}

fn build_trust_store(listed: Vec<CertificateDer<'static>>) -> TrustStore {
    let mut found = TrustStore::default();
    for der in &listed {
        if let (Ok(anchor), Some(certificate)) =
            (webpki::anchor_from_trusted_cert(der), Certificate::parse(der))
        {
            found.anchors.push(anchor.to_owned());
            found.certificates.push(certificate);
        }
    }
    found.listed = listed;
    found
}

/// Reads revocation lists: one in DER, or any number in PEM.
pub(super) fn revocations(path: &Path) -> Result<Revocations, TlsError> {
    let bytes = read(path)?;
    let blocks = sections(&bytes).into_iter();
    let mut encoded: Vec<Vec<u8>> =
        blocks.filter(|(kind, _)| *kind == SectionKind::Crl).map(|(_, der)| der).collect();
    if encoded.is_empty() {
        encoded.push(bytes);
    }
    let parse = |der: &Vec<u8>| {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|_| TlsError(format!("malformed revocation list in {}", path.display())))?;
        let serials = list.iter_revoked_certificates().map(|revoked| hexadecimal(revoked.raw_serial()));
        Ok((list.issuer().as_raw().to_vec(), serials.collect()))
    };
    Ok(Revocations { lists: encoded.iter().map(parse).collect::<Result<_, _>>()? })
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
