//! Support for server and client certificates that are marked as CAs.
//!
//! `openssl req -x509` marks every certificate as a CA. Go accepts such certificates, but `webpki` does not,
//! so this module checks their signature directly.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::suites::provider;

/// Returns whether the unexpired CA `ca` signed the certificate directly. A CA with name constraints never
/// qualifies, because the constraints are not checked here.
pub(super) fn is_issued_by(certificate: &CertificateDer<'_>, ca: &CertificateDer<'_>, now: i64) -> bool {
    let parse = |der| X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed);
    let (Some(certificate), Some(ca)) = (parse(certificate), parse(ca)) else { return false };
    let may_sign = ca.is_ca()
        && now <= ca.validity().not_after.timestamp()
        && certificate.issuer().as_raw() == ca.subject().as_raw()
        && matches!(ca.name_constraints(), Ok(None));
    let key = &ca.public_key().subject_public_key.data;
    let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    let algorithms = provider().signature_verification_algorithms.all;
    may_sign && algorithms.iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}
