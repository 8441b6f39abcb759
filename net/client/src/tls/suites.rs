//! Maps etcd's flags for TLS versions and cipher suites, which use Go's names, to rustls.

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

use super::p521::P521;
use super::{TlsError, TlsOptions};

/// A TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2, the lowest supported version.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl Version {
    /// Parses the value of `--tls-min-version` or `--tls-max-version`.
    ///
    /// # Errors
    /// The version is unknown. The message is etcd's.
    pub fn parse(text: &str) -> Result<Option<Self>, TlsError> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(TlsError(format!("unexpected TLS version {text:?}, must be TLS1.2 or TLS1.3"))),
        }
    }
}

/// The supported TLS 1.2 cipher suites, by their Go names.
const SUITES: [(&str, CipherSuite); 8] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Cipher suites that Go knows but that are too weak to offer.
const NOT_OFFERED: [&str; 18] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_FALLBACK_SCSV",
    "TLS_EMPTY_RENEGOTIATION_INFO_SCSV",
];

/// The TLS 1.3 cipher suites. All are strong, and they cannot be disabled.
const ALWAYS_ON: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Returns the default crypto provider, with the key exchange groups that Go offers in addition.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups.extend([&P521, kx_group::SECP256R1MLKEM768, kx_group::SECP384R1MLKEM1024]);
        Arc::new(provider)
    });
    PROVIDER.clone()
}

impl TlsOptions {
    /// Validates the options without opening any file. Returns warnings to log.
    ///
    /// # Errors
    /// The options contradict each other or name an unknown cipher suite.
    pub fn check(&self) -> Result<Vec<String>, TlsError> {
        if !self.allowed_common_names.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(TlsError(format!(
                "AllowedCN and AllowedHostname are mutually exclusive (cn={:?}, hostname={:?})",
                self.allowed_common_names.join(","),
                self.allowed_hostnames.join(",")
            )));
        }
        if self.version_max.is_some_and(|max| max < self.version_min) {
            return Err(TlsError("min version (TLS1.3) is greater than max version (TLS1.2)".to_owned()));
        }
        let mut warnings = Vec::new();
        for name in &self.cipher_suites {
            if NOT_OFFERED.contains(&name.as_str()) {
                warnings.push(format!("the cipher suite {name} is too weak and is not offered"));
            } else if !ALWAYS_ON.contains(&name.as_str()) && !SUITES.iter().any(|(known, _)| known == name) {
                return Err(TlsError(format!("unexpected TLS cipher suite {name:?}")));
            }
        }
        if self.cipher_suites.is_empty() {
            return Ok(warnings);
        }
        if self.version_min == Version::Tls13 {
            let text = "cipher suites cannot be configured when only TLS1.3 is enabled";
            return Err(TlsError(text.to_owned()));
        }
        if self.version_max == Some(Version::Tls12) && !self.chosen().any(|_| true) {
            return Err(TlsError("none of the cipher suites is supported".to_owned()));
        }
        Ok(warnings)
    }

    fn chosen(&self) -> impl Iterator<Item = CipherSuite> {
        let known =
            self.cipher_suites.iter().filter_map(|name| SUITES.iter().find(|(known, _)| known == name));
        known.map(|(_, suite)| *suite)
    }

    /// Returns a crypto provider with the cipher suites that these options allow.
    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        if self.cipher_suites.is_empty() {
            return provider();
        }
        let all = provider();
        let allowed = |suite: &&SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls13(_) => true,
            SupportedCipherSuite::Tls12(suite) => self.chosen().any(|chosen| chosen == suite.common.suite),
        };
        let cipher_suites = all.cipher_suites.iter().filter(allowed).copied().collect();
        Arc::new(CryptoProvider { cipher_suites, ..CryptoProvider::clone(&all) })
    }

    /// Returns the versions that these options allow. TLS 1.2 is disabled if none of its suites is allowed.
    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let max = self.version_max.unwrap_or(Version::Tls13);
        let tls12 = self.cipher_suites.is_empty() || self.chosen().any(|_| true);
        let all = [(Version::Tls13, &rustls::version::TLS13), (Version::Tls12, &rustls::version::TLS12)];
        let allowed = all.into_iter().filter(|(version, _)| {
            (self.version_min..=max).contains(version) && (*version != Version::Tls12 || tls12)
        });
        allowed.map(|(_, supported)| supported).collect()
    }
}
