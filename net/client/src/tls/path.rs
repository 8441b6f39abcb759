//! Decides whether a certificate chain leads to a trusted certificate, with the verdicts of Go's `crypto/x509`.
//!
//! AWS-LC validates a path, but considers only one issuer for each certificate. Go tries them all, which matters when a
//! CA was renewed or cross-signed. This module therefore lists the paths and passes each to AWS-LC. `profile` has the
//! rules for single certificates in which Go differs from AWS-LC.
//!
//! Invariants: every certificate in the bundle is a trust anchor. A chain is accepted only if AWS-LC has validated a
//! whole path, the anchor's dates and constraints included.

use cairn_platform::x509::{Error, Link};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{ParsedExtension, X509Certificate};

use super::files::TrustStore;
use super::profile::{self, Role};
use super::reject::Fault;

/// The maximum number of issuers that are tried for one chain, as in Go.
const ISSUERS_MAX: usize = 100;

/// Verifies `leaf` at the Unix time `now`. `others` are the certificates that were sent with it, in any order.
pub(super) fn verify(
    leaf: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    trust_store: &TrustStore,
    role: Role,
    now: i64,
) -> Result<(), Fault> {
    let presented = std::iter::once(leaf).chain(others).map(|der| profile::parse_presented(der));
    let presented = presented.collect::<Result<Vec<_>, _>>()?;
    let (leaf, intermediates) = (&presented[0], &presented[1..]);
    if trust_store.trusted.iter().any(|(der, _)| **der == *leaf.as_raw()) {
        return validate(&[leaf], role, now);
    }
    let is_named = |subject: &[u8]| presented.iter().any(|child| child.issuer().as_raw() == subject);
    let anchors = trust_store.trusted.iter().filter(|(_, ca)| is_named(&ca.subject_der));
    let anchors: Vec<_> = anchors.filter_map(|(der, _)| profile::parse(der).ok()).collect();
    let mut search = Search { anchors: &anchors, intermediates, role, now, tried: 0, fault: None };
    if search.extend(&[leaf]) { Ok(()) } else { Err(search.fault.unwrap_or(Fault::UnknownIssuer)) }
}

/// A depth-first search for a valid path.
struct Search<'a> {
    anchors: &'a [X509Certificate<'a>],
    intermediates: &'a [X509Certificate<'a>],
    role: Role,
    now: i64,
    tried: usize,
    /// Why the first complete path is invalid.
    fault: Option<Fault>,
}

impl<'a> Search<'a> {
    /// Returns whether some valid path starts with `path`.
    fn extend(&mut self, path: &[&'a X509Certificate<'a>]) -> bool {
        let child = path[path.len() - 1];
        for (pool, is_trusted) in [(self.anchors, true), (self.intermediates, false)] {
            for issuer in issuers(child, pool) {
                self.tried += 1;
                if self.tried > ISSUERS_MAX {
                    return false;
                }
                if path.iter().any(|link| is_same_entity(link, issuer))
                    || !cairn_platform::x509::is_signed_by(child.as_raw(), issuer.as_raw())
                {
                    continue;
                }
                let path = [path, &[issuer]].concat();
                if if is_trusted { self.accepts(&path) } else { self.extend(&path) } {
                    return true;
                }
            }
        }
        false
    }

    fn accepts(&mut self, path: &[&X509Certificate<'_>]) -> bool {
        let Err(fault) = validate(path, self.role, self.now) else { return true };
        self.fault.get_or_insert(fault);
        false
    }
}

/// Returns the certificates that have the name of the issuer. Key identifiers only decide the order.
fn issuers<'a>(child: &X509Certificate<'_>, pool: &'a [X509Certificate<'a>]) -> Vec<&'a X509Certificate<'a>> {
    let wanted = child.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    });
    let is_wanted = |ca: &X509Certificate<'_>| {
        ca.iter_extensions().any(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(own) => wanted.is_some_and(|wanted| wanted.0 == own.0),
            _ => false,
        })
    };
    let mut found: Vec<_> =
        pool.iter().filter(|ca| ca.subject().as_raw() == child.issuer().as_raw()).collect();
    found.sort_by_key(|ca| !is_wanted(ca));
    found
}

/// Returns whether two certificates in one path would form a loop.
fn is_same_entity(a: &X509Certificate<'_>, b: &X509Certificate<'_>) -> bool {
    a.subject().as_raw() == b.subject().as_raw()
        && a.public_key().raw == b.public_key().raw
        && profile::extension(a, profile::ALTERNATIVE_NAMES)
            == profile::extension(b, profile::ALTERNATIVE_NAMES)
}

fn validate(path: &[&X509Certificate<'_>], role: Role, now: i64) -> Result<(), Fault> {
    let mut links = Vec::new();
    for (index, certificate) in path.iter().enumerate() {
        profile::check(certificate, role)?;
        // The signature of a trust anchor does not matter.
        if index + 1 < path.len() {
            profile::check_signature_algorithm(certificate)?;
        }
        links
            .push(Link { der: certificate.as_raw(), extensions: profile::enforced_extensions(path, index)? });
    }
    cairn_platform::x509::validate(&links, now).map_err(|error| match error {
        Error::Malformed => Fault::Malformed,
        Error::Expired(at) => Fault::Expired { now, not_after: path[at].validity().not_after.timestamp() },
        Error::NotYetValid(at) => {
            Fault::NotYetValid { now, not_before: path[at].validity().not_before.timestamp() }
        }
        Error::NotCa => Fault::x509("certificate is not authorized to sign other certificates"),
        Error::TooLong => Fault::x509("too many intermediates for path length constraint"),
        Error::NameNotAllowed(text) => Fault::NameNotAllowed(text),
        Error::Other(text) => Fault::x509(text),
    })
}
