//! TLS for listeners and outgoing connections, with certificate verification and reloading.
//!
//! [`TlsOptions`] holds the flags for either the client port or the peer port. An [`Acceptor`] performs a
//! listener's handshakes, and a [`Connector`] performs the handshakes of outgoing connections
//! ([`crate::dial`]). Both reload their files when the files change, so certificates, keys, CAs and
//! revocation lists rotate without a restart.
//!
//! **Client identity.** If a listener requires client certificates, every request carries the verified
//! certificate: `request.extensions().get::<PeerCertificate>()` works for `http` and tonic requests.
//! [`PeerCertificate::common_name`] is the user name for certificate
//! authentication. A request without the extension arrived over plain text, or on a listener that does not
//! require certificates.
//!
//! **Limits of rustls 0.23** that Go 1.26 lacks:
//!
//! - A handshake message may have 64 KiB, which hold over 1,000 names of 50 bytes. Go allows 256 KiB for a certificate
//!   chain.
//! - One AES-GCM key protects 2^24 records, which is a cryptographic bound. TLS 1.3 then changes keys, and TLS 1.2
//!   closes the connection.
//! - A server name that is neither a host name nor an address is refused, as RFC 6066 requires.
//! - TLS 1.2 has no CBC suites.
//!
//! Invariant: the extension holds a certificate only if its chain, dates, usage, revocation status and names
//! were checked when the connection was established.

mod accept;
mod address;
mod certificate;
mod connect;
mod constraints;
mod der;
mod files;
mod p521;
mod path;
mod pem;
mod profile;
mod reject;
mod reload;
mod self_signed;
mod stalled;
mod stream;
mod suites;
#[cfg(test)]
mod tests;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;

pub use accept::{Accepted, Acceptor, HANDSHAKE_FIRST_BYTE, plain_text};
pub use certificate::Certificate;
pub(crate) use connect::Protocol;
pub use connect::{Connector, STATUS_PROTOCOL};
pub use pem::{Pem, PemError};
pub use reject::Rejection;
pub use self_signed::create as create_self_signed;
pub(crate) use stream::alert;
pub use suites::Version;

/// Seeds the random generator, which otherwise delays a process's first handshake by about 100 ms.
pub fn warm_up() {
    // A handshake reports a broken generator.
    let _ = aws_lc_rs::rand::fill(&mut [0]);
}

/// A verified client certificate. Clones are cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate(Arc<Certificate>);

impl PeerCertificate {
    /// Returns the subject's common name, or an empty string if it has none.
    pub fn common_name(&self) -> &str {
        &self.0.common_name
    }

    /// Returns the parsed certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.0
    }
}

/// The TLS flags of one port: the flags without a prefix for clients, `--peer-*` for peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate, followed by its intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// The certificate's key.
    pub key_file: Option<PathBuf>,
    /// Presented on outgoing connections instead of `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The trusted CAs. Defaults to the system's CAs.
    pub trusted_ca_file: Option<PathBuf>,
    /// The certificate revocation list.
    pub crl_file: Option<PathBuf>,
    /// Whether clients must present a certificate. As in etcd, `trusted_ca_file` implies this.
    pub client_cert_auth: bool,
    /// The certificate must have one of these common names; empty accepts all.
    pub allowed_common_names: Vec<String>,
    /// The certificate must be valid for one of these host names; empty accepts all.
    pub allowed_hostnames: Vec<String>,
    /// Whether outgoing connections accept any certificate. Needed for self-signed certificates, which cannot
    /// be verified.
    pub skip_verification: bool,
    /// Whether a certificate for outgoing connections is refused if it has a common name, which names a user.
    pub refuse_common_name: bool,
    /// The minimum TLS version.
    pub version_min: Version,
    /// The maximum TLS version.
    pub version_max: Option<Version>,
    /// The allowed TLS 1.2 cipher suites, by their Go names; empty allows all.
    pub cipher_suites: Vec<String>,
}

impl TlsOptions {
    /// Returns whether incoming connections can be encrypted.
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some()
    }

    /// Returns whether clients must present a certificate.
    pub fn demands_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}

/// An invalid TLS configuration. The message is etcd's where etcd has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub String);
