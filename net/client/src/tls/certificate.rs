//! The fields of an X.509 certificate that Cairn uses, as owned values.
//!
//! This module only parses; `verify` decides whether a certificate is trusted.

use std::fmt::Write as _;
use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{ASN1Time, AttributeTypeAndValue, FromDer, X509Certificate};

// The object identifiers of the extended key usages.
pub(super) const ANY_USAGE: &str = "2.5.29.37.0";
pub(super) const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
pub(super) const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";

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
    /// The extended key usages, as object identifiers; empty means unrestricted.
    pub(super) usages: Vec<String>,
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
            usages: usages(&parsed),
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
        let host = host.trim_end_matches('.');
        self.dns_names.iter().any(|name| {
            name.eq_ignore_ascii_case(host)
                || name.strip_prefix("*.").is_some_and(|suffix| {
                    host.split_once('.')
                        .is_some_and(|(label, rest)| !label.is_empty() && rest.eq_ignore_ascii_case(suffix))
                })
        })
    }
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

fn usages(parsed: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(usage)) = parsed.extended_key_usage() else { return Vec::new() };
    let usage = usage.value;
    let mut found: Vec<String> = usage.other.iter().map(|other| other.to_id_string()).collect();
    for (set, name) in
        [(usage.any, ANY_USAGE), (usage.server_auth, SERVER_AUTH), (usage.client_auth, CLIENT_AUTH)]
    {
        if set {
            found.push(name.to_owned());
        }
    }
    if found.is_empty() {
        // The usage is restricted to purposes other than TLS, so the list must not be empty.
        found.push(String::new());
    }
    found
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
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

/// Formats Unix seconds as `2026-12-17T21:35:46Z`.
pub(super) fn timestamp(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return seconds.to_string() };
    let time = time.to_datetime();
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
        time.year(),
        u8::from(time.month()),
        time.day(),
        time.hour(),
        time.minute(),
        time.second()
    )
}
