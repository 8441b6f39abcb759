//! Reads certificates, keys, CA bundles and revocation lists.
//!
//! Invariant: a file is used whole or not at all. Errors name the file, and use etcd's message where one exists.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate};

use super::TlsError;
use super::certificate::{Certificate, hexadecimal};
use super::der::SEQUENCE;
use super::pem::{Pem, PemError};
use super::profile::check_key_size;

/// The limit for the CAs' names in a certificate request. Java refuses handshake messages above 32 KiB.
const HINTS_BYTES_MAX: usize = 30 << 10;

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

/// Returns a PEM file's blocks of the wanted kind, which are at least one. `failed` adds the file's name to a reason.
fn read_blocks(
    path: &Path,
    is_wanted: impl Fn(&str) -> bool,
    failed: impl Fn(&dyn Display) -> String,
) -> Result<Vec<Vec<u8>>, TlsError> {
    let pem = read_pem(path, &failed)?;
    match pem.select(is_wanted) {
        found if found.is_empty() => Err(TlsError(failed(&pem.describe()))),
        found => Ok(found.into_iter().map(<[u8]>::to_vec).collect()),
    }
}

/// Reads a PEM file. `failed` words the error for a file that is unusable from its beginning.
fn read_pem(path: &Path, failed: impl Fn(&dyn Display) -> String) -> Result<Pem, TlsError> {
    Pem::parse(&read(path)?).map_err(|error| match error {
        PemError::Damaged(2..) | PemError::Stray(2..) | PemError::Bundle(2..) => {
            TlsError(format!("cannot use {}: {error}", path.display()))
        }
        _ => TlsError(failed(&error)),
    })
}

/// Parses the certificates of the file at `path`.
fn parse_all(
    path: &Path,
    listed: Vec<Vec<u8>>,
) -> Result<Vec<(CertificateDer<'static>, Certificate)>, TlsError> {
    let malformed = |number| {
        TlsError(format!("x509: malformed certificate ({}): certificate {number} is damaged", path.display()))
    };
    (1..).zip(listed).map(|(number, der)| parse(der.into()).ok_or_else(|| malformed(number))).collect()
}

fn parse(der: CertificateDer<'static>) -> Option<(CertificateDer<'static>, Certificate)> {
    Certificate::parse(&der).map(|parsed| (der, parsed))
}

/// Reads a certificate chain and its key, which may be in the same file.
pub(super) fn identity(cert: &Path, key: &Path) -> Result<Identity, TlsError> {
    let failed = |why: &dyn Display| {
        format!("tls: failed to find any PEM data in certificate input ({}): {why}", cert.display())
    };
    let listed = read_blocks(cert, |label| label == "CERTIFICATE", failed)?;
    let (chain, mut parsed): (Vec<_>, Vec<_>) = parse_all(cert, listed)?.into_iter().unzip();
    let certificate = parsed.swap_remove(0);
    check_key_size(certificate.rsa_bits)
        .map_err(|fault| TlsError(format!("{fault} ({})", cert.display())))?;
    let no_key = |why: &dyn Display| {
        format!("tls: failed to find any PEM data in key input ({}): {why}", key.display())
    };
    let pem = read_pem(key, no_key)?;
    let keys = pem.select(|label| label.ends_with("PRIVATE KEY") && !label.starts_with("ENCRYPTED"));
    let key_der = keys.first().ok_or_else(|| {
        if pem.select(|label| label.starts_with("ENCRYPTED")).is_empty() {
            return TlsError(no_key(&pem.describe()));
        }
        let key = key.display();
        TlsError(format!(
            "tls: the private key is encrypted; decrypt it first, e.g. with `openssl pkey` ({key})"
        ))
    })?;
    let failed = |why: &str| TlsError(format!("tls: {why} ({}, {})", cert.display(), key.display()));
    let signing_key = signing_key(key_der).ok_or_else(|| {
        failed("failed to parse private key: it must be RSA with 2048 to 8192 bits and two primes, P-256, P-384, P-521 or Ed25519")
    })?;
    // rustls has this check too, but it rejects certificates of version 1.
    if signing_key.public_key().is_some_and(|public| *public != *certificate.public_key) {
        return Err(failed("private key does not match public key"));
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
    let listed = read_blocks(
        path,
        |label| label.ends_with("CERTIFICATE"),
        |why| format!("no CA certificate in {}: {why}", path.display()),
    )?;
    let trusted = parse_all(path, listed)?;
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
    let listed = rustls_native_certs::load_native_certs().certs;
    TrustStore { trusted: listed.into_iter().filter_map(parse).collect(), hints: Vec::new() }
}

/// Reads revocation lists: any number in DER, followed by any number in PEM. A trusted CA's list must have its signature.
pub(super) fn revocations(path: &Path, trust_store: &TrustStore) -> Result<Revocations, TlsError> {
    let bytes = read(path)?;
    let malformed =
        |why: &dyn Display| TlsError(format!("malformed revocation list in {}: {why}", path.display()));
    let damaged = |before: usize| malformed(&format_args!("list {} is cut off or damaged", before + 1));
    let (mut parsed, mut rest) = (Vec::new(), bytes.as_slice());
    while let Ok((next, list)) = CertificateRevocationList::from_der(rest) {
        parsed.push(list);
        rest = next;
    }
    if rest.first() == Some(&SEQUENCE) {
        return Err(damaged(parsed.len()));
    }
    let pem = Pem::parse(rest).map_err(|error| malformed(&error))?;
    for der in pem.select(|label| label.ends_with("CRL")) {
        match CertificateRevocationList::from_der(der) {
            Ok(([], list)) => parsed.push(list),
            _ => return Err(damaged(parsed.len())),
        }
    }
    if parsed.is_empty() {
        return Err(malformed(&pem.describe()));
    }
    // `openssl crl -text` describes each list before its block, so such text is the beginning of a missing list.
    if let Some(line) = pem.trailing_line {
        return Err(malformed(&format_args!(
            "no list follows the text at line {line}, so the file may be cut off"
        )));
    }
    if let Some(before) = parsed.iter().position(|list| lacks_its_signature(list, trust_store)) {
        return Err(malformed(&format_args!("list {} does not have the signature of its CA", before + 1)));
    }
    let lists = parsed.iter().map(|list| {
        let serials = list.iter_revoked_certificates().map(|revoked| hexadecimal(revoked.raw_serial()));
        (list.issuer().as_raw().to_vec(), serials.collect())
    });
    Ok(Revocations { lists: lists.collect() })
}

/// Returns whether a list names trusted CAs, none of which has signed it. A changed serial number shows in no other way.
fn lacks_its_signature(list: &CertificateRevocationList<'_>, trust_store: &TrustStore) -> bool {
    let key_id = list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    });
    // A new CA often has the name of the one that it replaces.
    let has_other_key = |der: &[u8]| {
        let is_other = |parsed: &ParsedExtension<'_>| matches!(parsed, ParsedExtension::SubjectKeyIdentifier(own) if key_id.is_some_and(|id| id.0 != own.0));
        X509Certificate::from_der(der)
            .is_ok_and(|(_, ca)| ca.iter_extensions().any(|it| is_other(it.parsed_extension())))
    };
    let named = trust_store
        .trusted
        .iter()
        .filter(|(der, ca)| ca.subject_der == list.issuer().as_raw() && !has_other_key(der));
    let mut named = named.peekable();
    named.peek().is_some()
        && !named.any(|(der, _)| cairn_platform::x509::is_list_signed_by(list.as_raw(), der))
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
