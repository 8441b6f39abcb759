//! Certificates that are marked as authorities and used as a server's or a client's own. `openssl req -x509` marks
//! every certificate so, and Go accepts them; `webpki` does not, so their one signature is checked here.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::suites::provider;

/// Whether `authority`, which must not have expired, has signed the certificate itself. An authority that is limited to certain names has not,
/// because nobody would check the names.
pub(super) fn is_issued_by(
    certificate: &CertificateDer<'_>,
    authority: &CertificateDer<'_>,
    now: i64,
) -> bool {
    let parse = |der| X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed);
    let (Some(certificate), Some(authority)) = (parse(certificate), parse(authority)) else { return false };
    let may_sign = authority.is_ca()
        && now <= authority.validity().not_after.timestamp()
        && certificate.issuer().as_raw() == authority.subject().as_raw()
        && matches!(authority.name_constraints(), Ok(None));
    let key = &authority.public_key().subject_public_key.data;
    let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    let algorithms = provider().signature_verification_algorithms.all;
    may_sign && algorithms.iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}
