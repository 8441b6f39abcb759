//! The fields of an X.509 certificate that Cairn uses, as owned values.
//!
//! This module only parses; `verify` decides whether a certificate is trusted.

use std::fmt::Write as _;
use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

const SECONDS_A_DAY: i64 = 24 * 60 * 60;

/// A parsed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The whole subject, e.g. `C=CN, O=k8s, CN=etcd`.
    pub subject: String,
    /// The subject's last common name, as in Go; empty if it has none.
    pub common_name: String,
    /// The DNS names that the certificate is valid for; they may start with `*.`.
    pub dns_names: Vec<String>,
    /// The IP addresses that the certificate is valid for.
    pub ip_addresses: Vec<IpAddr>,
    /// The serial number in lower-case hexadecimal digits.
    pub serial: String,
    /// The start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// The end of the validity period, in Unix seconds.
    pub not_after: i64,
    /// The DER-encoded name of the issuer.
    pub(super) issuer: Vec<u8>,
    /// The DER-encoded subject.
    pub(super) subject_der: Vec<u8>,
    /// The DER-encoded subject public key info.
    pub(super) public_key: Vec<u8>,
    /// The size of the key, if it is an RSA key.
    pub(super) rsa_bits: Option<usize>,
    /// Whether the basic constraints mark the certificate as a CA.
    pub(super) is_ca: bool,
}

impl Certificate {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let mut names = (Vec::new(), Vec::new());
        if let Ok(Some(alternatives)) = parsed.subject_alternative_name() {
            for name in &alternatives.value.general_names {
                match name {
                    GeneralName::DNSName(name) => names.0.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => names.1.extend(address(bytes)),
                    _ => {}
                }
            }
        }
        let common_name = parsed.subject().iter_common_name().last();
        Some(Self {
            subject: parsed.subject().to_string(),
            common_name: common_name.and_then(text).unwrap_or_default(),
            dns_names: names.0,
            ip_addresses: names.1,
            serial: hexadecimal(parsed.raw_serial()),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            issuer: parsed.issuer().as_raw().to_vec(),
            subject_der: parsed.subject().as_raw().to_vec(),
            public_key: parsed.public_key().raw.to_vec(),
            rsa_bits: rsa_bits(&parsed),
            is_ca: parsed.is_ca(),
        })
    }

    /// Returns the days until expiry, rounded down; negative after expiry.
    pub fn days_left(&self, now: i64) -> i64 {
        (self.not_after - now).div_euclid(SECONDS_A_DAY)
    }

    /// Returns whether the certificate is valid for a host name or an address. `*` matches one label.
    pub fn is_valid_for(&self, host: &str) -> bool {
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.ip_addresses.contains(&address.to_canonical());
        }
        let relative = host.strip_suffix('.').unwrap_or(host);
        let parent = relative.split_once('.').map(|(_, parent)| parent);
        self.dns_names.iter().any(|name| {
            let is_wildcard_match = || {
                name.strip_prefix("*.")
                    .zip(parent)
                    .is_some_and(|(name, parent)| name.eq_ignore_ascii_case(parent))
            };
            // A host with unusual characters matches only literally.
            (!relative.is_empty() && name.eq_ignore_ascii_case(host))
                || (is_host_name(relative) && (name.eq_ignore_ascii_case(relative) || is_wildcard_match()))
        })
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.chars().all(is_allowed))
}

/// Decodes the string types that Go decodes.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units = value.data.chunks(2).map(|pair| Some(u16::from_be_bytes(pair.try_into().ok()?)));
            String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// Returns the size of the certificate's key, if it is an RSA key.
pub(super) fn rsa_bits(certificate: &X509Certificate<'_>) -> Option<usize> {
    let Ok(PublicKey::RSA(key)) = certificate.public_key().parsed() else { return None };
    let start = key.modulus.iter().position(|byte| *byte != 0)?;
    Some((key.modulus.len() - start) * 8 - key.modulus[start].leading_zeros() as usize)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(|bytes| IpAddr::from(bytes).to_canonical())).ok()
}

/// Formats a big-endian number like Go's `%x`.
pub(super) fn hexadecimal(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        let _ = write!(text, "{byte:02x}");
    }
    let digits = text.trim_start_matches('0');
    if digits.is_empty() { "0".to_owned() } else { digits.to_owned() }
}
