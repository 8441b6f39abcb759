//! The rules for single certificates in which Go's `crypto/x509` differs from AWS-LC.
//!
//! Where Go is stricter, a function here rejects the certificate. Where Go is more lenient, [`enforced_extensions`]
//! hides the extension from AWS-LC.

use std::collections::BTreeSet;

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer, X509Certificate, X509Extension, X509Name, X509Version};
use x509_parser::signature_algorithm::RsaSsaPssParams;

use super::certificate::rsa_bits;
use super::constraints::{self, Constraints};
use super::der::{self, OCTET_STRING, OID, SEQUENCE};
use super::reject::Fault;

// The encoded object identifiers of extensions.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 29, 14];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
pub(super) const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const CRL_LOCATIONS: &[u8] = &[0x55, 29, 31];
const POLICIES: &[u8] = &[0x55, 29, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 29, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 29, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 29, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 29, 54];
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

const RSA_BITS_MIN: usize = 2048;
/// The limit for the certificates that the remote side sends. It bounds the CPU time of a handshake.
const RSA_BITS_MAX: usize = 8192;

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const ECDSA: &str = "1.2.840.10045.2.1";
/// P-224, P-256, P-384 and P-521.
const CURVES: [&str; 4] = ["1.3.132.0.33", "1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];
/// Ed25519 and ML-DSA, whose keys and signatures have the same identifier.
const PURE_ALGORITHMS: [&str; 4] =
    ["1.3.101.112", "2.16.840.1.101.3.4.3.17", "2.16.840.1.101.3.4.3.18", "2.16.840.1.101.3.4.3.19"];
/// RSA and ECDSA with SHA-256, SHA-384 and SHA-512.
const HASHED_SIGNATURES: [&str; 6] = [
    "1.2.840.113549.1.1.11",
    "1.2.840.113549.1.1.12",
    "1.2.840.113549.1.1.13",
    "1.2.840.10045.4.3.2",
    "1.2.840.10045.4.3.3",
    "1.2.840.10045.4.3.4",
];
/// The hash functions for RSA-PSS, each with its length, which the salt must have too.
const PSS_HASHES: [(&str, u32); 3] =
    [("2.16.840.1.101.3.4.2.1", 32), ("2.16.840.1.101.3.4.2.2", 48), ("2.16.840.1.101.3.4.2.3", 64)];

/// The role of the remote side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

/// Like [`parse`], for a certificate that the remote side has sent.
pub(super) fn parse_presented(der: &[u8]) -> Result<X509Certificate<'_>, Fault> {
    let certificate = parse(der)?;
    if rsa_bits(&certificate).is_some_and(|bits| bits > RSA_BITS_MAX) {
        return Err(Fault::x509(format!("the RSA key is larger than {RSA_BITS_MAX} bits")));
    }
    Ok(certificate)
}

/// Parses a certificate, and rejects the encodings that Go's parser rejects.
pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Fault> {
    let Ok(([], certificate)) = X509Certificate::from_der(der) else { return Err(Fault::Malformed) };
    let mut seen = BTreeSet::new();
    for extension in certificate.extensions() {
        if !seen.insert(extension.oid.as_bytes()) {
            return Err(Fault::x509(format!("certificate contains duplicate extension {}", extension.oid)));
        }
        if !is_well_formed(extension) {
            return Err(Fault::x509(format!("malformed extension {}", extension.oid)));
        }
    }
    if !has_valid_strings(certificate.subject()) || !has_valid_strings(certificate.issuer()) {
        return Err(Fault::x509("invalid RDNSequence: invalid attribute value"));
    }
    let key = certificate.public_key();
    if key.algorithm.algorithm.to_id_string() == ECDSA {
        let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        let is_uncompressed = key.subject_public_key.data.first() == Some(&4);
        if !is_uncompressed || !curve.is_some_and(|curve| CURVES.contains(&&*curve.to_id_string())) {
            return Err(Fault::x509("unsupported elliptic curve"));
        }
    }
    constraints::names(&certificate)?;
    Ok(certificate)
}

fn is_well_formed(extension: &X509Extension<'_>) -> bool {
    let has_tag = |tag| der::contents(extension.value, tag).is_some();
    match extension.oid.as_bytes() {
        SUBJECT_KEY_ID => !extension.critical && has_tag(OCTET_STRING),
        AUTHORITY_KEY_ID | AUTHORITY_ACCESS => !extension.critical && has_tag(SEQUENCE),
        KEY_USAGE => has_tag(der::BIT_STRING),
        INHIBIT_ANY_POLICY => has_tag(der::INTEGER),
        NAME_CONSTRAINTS => Constraints::parse(extension.value).is_some(),
        BASIC_CONSTRAINTS | CRL_LOCATIONS | EXTENDED_KEY_USAGE => has_tag(SEQUENCE),
        POLICIES | POLICY_MAPPINGS | POLICY_CONSTRAINTS => has_tag(SEQUENCE),
        _ => true,
    }
}

fn has_valid_strings(name: &X509Name<'_>) -> bool {
    let is_printable = |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
    name.iter_attributes().map(|attribute| attribute.attr_value()).all(|value| match value.tag() {
        Tag::PrintableString => value.data.iter().all(is_printable),
        Tag::NumericString => value.data.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::Ia5String => value.data.is_ascii(),
        Tag::Utf8String => str::from_utf8(value.data).is_ok(),
        Tag::T61String | Tag::BmpString => true,
        _ => false,
    })
}

/// Checks the key, the critical extensions and the extended key usage of any certificate in a path. An issuer's
/// extended key usage limits all certificates below it.
pub(super) fn check(certificate: &X509Certificate<'_>, role: Role) -> Result<(), Fault> {
    check_key_size(rsa_bits(certificate))?;
    let key = certificate.public_key().algorithm.algorithm.to_id_string();
    if key != RSA && key != ECDSA && !PURE_ALGORITHMS.contains(&key.as_str()) {
        return Err(Fault::x509(format!("unsupported public key algorithm {key}")));
    }
    for extension in certificate.iter_extensions().filter(|extension| extension.critical) {
        let is_handled = match extension.oid.as_bytes() {
            ALTERNATIVE_NAMES => !constraints::names(certificate)?.is_empty(),
            NAME_CONSTRAINTS => Constraints::parse(extension.value).is_some_and(|all| !all.has_other_forms),
            KEY_USAGE | EXTENDED_KEY_USAGE | BASIC_CONSTRAINTS | CRL_LOCATIONS => true,
            POLICIES | POLICY_MAPPINGS | POLICY_CONSTRAINTS | INHIBIT_ANY_POLICY => true,
            _ => false,
        };
        if !is_handled {
            return Err(Fault::x509(format!("unhandled critical extension {}", extension.oid)));
        }
    }
    // An empty list restricts nothing.
    if extension(certificate, EXTENDED_KEY_USAGE).is_none_or(|usages| usages == [SEQUENCE, 0]) {
        return Ok(());
    }
    let usage = certificate.extended_key_usage().ok().flatten().ok_or(Fault::Malformed)?.value;
    let has_role = if role == Role::Client { usage.client_auth } else { usage.server_auth };
    if has_role || usage.any { Ok(()) } else { Err(Fault::WrongUsage) }
}

/// Rejects a small RSA key. Like other libraries, it counts whole bytes, so 2,047 bits are enough.
pub(super) fn check_key_size(rsa_bits: Option<usize>) -> Result<(), Fault> {
    match rsa_bits {
        Some(bits) if bits.next_multiple_of(8) < RSA_BITS_MIN => Err(Fault::x509(format!(
            "the RSA key has {bits} bits; keys below {RSA_BITS_MIN} bits are refused"
        ))),
        _ => Ok(()),
    }
}

/// Rejects signatures with MD5, SHA-1 and SHA-224, and unusual RSA-PSS parameters.
pub(super) fn check_signature_algorithm(certificate: &X509Certificate<'_>) -> Result<(), Fault> {
    let algorithm = &certificate.signature_algorithm;
    let id = algorithm.algorithm.to_id_string();
    let is_allowed = if id == RSA_PSS {
        let parameters = algorithm.parameters.as_ref().and_then(|any| RsaSsaPssParams::try_from(any).ok());
        parameters.is_some_and(|parameters| {
            let hash = parameters.hash_algorithm_oid();
            PSS_HASHES.contains(&(&hash.to_id_string(), parameters.salt_length()))
                && parameters.mask_gen_algorithm().is_ok_and(|mask| mask.hash == *hash)
        })
    } else {
        HASHED_SIGNATURES.contains(&id.as_str()) || PURE_ALGORITHMS.contains(&id.as_str())
    };
    if is_allowed {
        return Ok(());
    }
    Err(Fault::x509(format!(
        "cannot verify signature: insecure algorithm {id}; use SHA-256, SHA-384 or SHA-512, and with RSA-PSS a salt \
         of the same length"
    )))
}

/// Returns the extensions that AWS-LC must enforce for `path[index]`, in DER.
pub(super) fn enforced_extensions(
    path: &[&X509Certificate<'_>],
    index: usize,
) -> Result<Vec<Vec<u8>>, Fault> {
    let certificate = path[index];
    let mut enforced = Vec::new();
    let mut add = |id: &[u8], value: Option<&[u8]>| {
        let encode = |value| [der::encode(OID, id), der::encode(OCTET_STRING, value)].concat();
        enforced.extend(value.map(|value| der::encode(SEQUENCE, &encode(value))));
    };
    if index > 0 {
        // A trust anchor of version 1 cannot say that it is a CA, so it counts as one.
        let is_implied_ca = index + 1 == path.len() && certificate.version() != X509Version::V3;
        let implied = is_implied_ca.then_some(&[SEQUENCE, 3, 1, 1, 0xff][..]);
        add(BASIC_CONSTRAINTS, extension(certificate, BASIC_CONSTRAINTS).or(implied));
        // A key usage without any bit restricts nothing.
        let has_bits = |usage: &&[u8]| usage.iter().skip(3).any(|byte| *byte != 0);
        add(KEY_USAGE, extension(certificate, KEY_USAGE).filter(has_bits));
        let constraints = extension(certificate, NAME_CONSTRAINTS).and_then(Constraints::parse);
        add(NAME_CONSTRAINTS, constraints.and_then(Constraints::encode).as_deref());
    }
    if path[index + 1..].iter().any(|issuer| extension(issuer, NAME_CONSTRAINTS).is_some()) {
        add(ALTERNATIVE_NAMES, constraints::encode_names(certificate)?.as_deref());
    }
    // Without these two extensions no policy can invalidate a path, and Go does not read the policies' qualifiers.
    let restricts =
        |link| [POLICY_CONSTRAINTS, POLICY_MAPPINGS].iter().any(|id| extension(link, id).is_some());
    if path.iter().copied().any(restricts) {
        for id in [POLICIES, POLICY_MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY_POLICY] {
            add(id, extension(certificate, id));
        }
    }
    Ok(enforced)
}

/// Returns the value of an extension.
pub(super) fn extension<'a>(certificate: &X509Certificate<'a>, id: &[u8]) -> Option<&'a [u8]> {
    certificate.iter_extensions().find(|extension| extension.oid.as_bytes() == id).map(|found| found.value)
}
