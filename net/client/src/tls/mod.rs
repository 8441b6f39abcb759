//! TLS: which certificates a member presents, whose it accepts, and how both change while it runs.
//!
//! [`TlsOptions`] are the flags of one side (clients or peers). An [`Acceptor`] performs the handshakes of a
//! listener, a [`Connector`] those of outgoing connections ([`crate::dial`]). Both read the files again when
//! they change ([`reload`]), so certificates, keys, authorities and revocation lists rotate without a restart.
//!
//! **Who is connected.** Where a client certificate is demanded, the verified one travels with each request:
//! `request.extensions().get::<PeerCertificate>()`, in `http` requests and in tonic's, on the direct path too.
//! [`PeerCertificate::common_name`] is the user's name when authentication takes it from the certificate.
//! A request without the extension came over plain text, or over a connection that demands no certificate.
//!
//! Invariant: a certificate is in the extension only if its chain, its dates, its usage, the revocation list
//! and the allowed names were checked when the connection was made.

mod accept;
mod certificate;
mod connect;
mod files;
mod issued;
mod pending;
mod reject;
mod reload;
mod self_signed;
mod suites;
#[cfg(test)]
mod tests;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;

pub use accept::{Accepted, Acceptor, plain_text};
pub use certificate::Certificate;
pub use connect::Connector;
pub(crate) use connect::Protocol;
pub use reject::Rejection;
pub use self_signed::create as create_self_signed;
pub use suites::Version;

/// The certificate that a client presented and this member verified. Clones are cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate(Arc<Certificate>);

impl PeerCertificate {
    /// The subject's common name; empty if it has none.
    pub fn common_name(&self) -> &str {
        &self.0.common_name
    }

    /// Everything that is known of the certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.0
    }
}

/// The flags of one side: those without a prefix for clients, `--peer-*` for peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificate, followed by those that lead to its authority.
    pub cert_file: Option<PathBuf>,
    /// The certificate's key.
    pub key_file: Option<PathBuf>,
    /// Presented on outgoing connections instead of `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The authorities whose certificates are accepted; those of the system without it.
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificates that were revoked.
    pub crl_file: Option<PathBuf>,
    /// Whether clients must present a certificate; `trusted_ca_file` alone demands one too, as in etcd.
    pub client_cert_auth: bool,
    /// One of these common names must be the certificate's; empty accepts all.
    pub allowed_common_names: Vec<String>,
    /// The certificate must be valid for one of these host names; empty accepts all.
    pub allowed_hostnames: Vec<String>,
    /// Outgoing connections accept every certificate: nobody can verify one that a member made for itself.
    pub skip_verification: bool,
    /// The lowest version.
    pub version_min: Version,
    /// The highest version.
    pub version_max: Option<Version>,
    /// Go's names of the suites of TLS 1.2; empty allows all.
    pub cipher_suites: Vec<String>,
}

impl TlsOptions {
    /// Whether incoming connections can be encrypted.
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some()
    }

    /// Whether clients must present a certificate.
    pub fn demands_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}

/// Why a configuration cannot be used; the text is etcd's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub String);
