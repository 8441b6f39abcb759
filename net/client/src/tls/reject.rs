//! Reasons for rejecting a connection. The messages are those of Go's TLS library, which operators and their
//! tools know.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use super::certificate::Certificate;
use crate::{date, observed};

/// The maximum number of rejections that are logged per second.
const LINES_MAX: u64 = 100;

/// A failed handshake.
#[derive(Clone, Debug)]
pub struct Rejection {
    /// The remote side's certificate, if the handshake got that far.
    pub certificate: Option<Arc<Certificate>>,
    /// The server name that the client requested (SNI).
    pub server_name: String,
    /// The error message.
    pub reason: String,
    /// Whether the remote side closed the connection without sending anything, as load balancer health checks
    /// do.
    pub silent: bool,
    pub(super) kind: Kind,
}

/// What a failed handshake says about the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The caller has left, stalled or sent noise.
    Abandoned,
    /// The caller has no certificate or no common protocol. A balancer's health check needs neither.
    Incomplete,
    /// One side has refused the other's certificate, or the caller has sent a request in plain text.
    Refused,
}

impl Kind {
    /// Classifies a handshake in which this side has found no fault in a certificate.
    pub(super) fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            None
            | Some(Error::AlertReceived(AlertDescription::CloseNotify | AlertDescription::UserCanceled)) => {
                Self::Abandoned
            }
            Some(Error::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::UnknownCA
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnsupportedCertificate,
            )) => Self::Refused,
            Some(_) => Self::Incomplete,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        match &self.certificate {
            Some(certificate) => write!(f, " (certificate of {})", certificate.subject),
            None => Ok(()),
        }
    }
}

impl Rejection {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self {
            certificate: None,
            server_name: String::new(),
            reason: reason.into(),
            silent: false,
            kind: Kind::Abandoned,
        }
    }

    /// Logs the rejection. Beyond 100 per second, rejections are only counted, because any host that reaches
    /// the port can cause them.
    pub fn log(&self, endpoint: &str, remote: Option<SocketAddr>) {
        static LINES: Mutex<(u64, u64)> = Mutex::new((0, 0));
        let remote = remote.map(|remote| remote.to_string()).unwrap_or_default();
        if self.silent {
            tracing::debug!("remote-addr" = remote, "a connection closed before its TLS handshake");
            return;
        }
        let subject =
            self.certificate.as_ref().map(|certificate| certificate.subject.as_str()).unwrap_or_default();
        macro_rules! observe {
            ($target:expr) => {
                tracing::debug!(target: $target, { "remote-addr" = remote, subject, error = self.reason }, "refused a connection")
            };
        }
        match self.kind {
            Kind::Abandoned => {}
            Kind::Incomplete => observe!(observed::HANDSHAKE),
            Kind::Refused if endpoint == "peer" => observe!(observed::PEER_PORT),
            Kind::Refused => observe!(observed::CLIENT_PORT),
        }
        let second = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let omitted = {
            let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
            let omitted = if lines.0 == second { 0 } else { lines.1.saturating_sub(LINES_MAX) };
            *lines = if lines.0 == second { (second, lines.1 + 1) } else { (second, 1) };
            if lines.1 > LINES_MAX {
                return;
            }
            omitted
        };
        if omitted > 0 {
            tracing::warn!(target: observed::OMITTED, omitted, "too many rejected connections; some were not logged");
        }
        tracing::warn!(
            target: observed::OMITTED,
            { "remote-addr" = remote, "server-name" = self.server_name, subject, error = self.reason },
            "rejected connection on {endpoint} endpoint"
        );
    }
}

/// A reason why a certificate is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Malformed,
    Expired { now: i64, not_after: i64 },
    NotYetValid { now: i64, not_before: i64 },
    WrongUsage,
    UnknownIssuer,
    Revoked { serial: String },
    WrongHost(String),
    NotAllowed(String),
    NameNotAllowed(String),
    Other(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DATES: &str = "x509: certificate has expired or is not yet valid: current time";
        match self {
            Self::Malformed => f.write_str("x509: malformed certificate"),
            Self::Expired { now, not_after } => {
                write!(f, "{DATES} {} is after {}", date::from_seconds(*now), date::from_seconds(*not_after))
            }
            Self::NotYetValid { now, not_before } => {
                write!(
                    f,
                    "{DATES} {} is before {}",
                    date::from_seconds(*now),
                    date::from_seconds(*not_before)
                )
            }
            Self::WrongUsage => f.write_str("x509: certificate specifies an incompatible key usage"),
            Self::UnknownIssuer => f.write_str("x509: certificate signed by unknown authority"),
            Self::Revoked { serial } => write!(f, "transport: certificate serial {serial} revoked"),
            Self::NameNotAllowed(text) => {
                write!(
                    f,
                    "x509: a root or intermediate certificate is not authorized to sign for this name: {text}"
                )
            }
            Self::WrongHost(text) | Self::NotAllowed(text) | Self::Other(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Fault {}

impl Fault {
    /// Creates a fault with the prefix of Go's certificate errors.
    pub(super) fn x509(text: impl fmt::Display) -> Self {
        Self::Other(format!("x509: {text}"))
    }

    /// Returns the error that makes rustls send the matching alert.
    pub(super) fn alert(&self) -> Error {
        Error::InvalidCertificate(match self {
            Self::Malformed => CertificateError::BadEncoding,
            Self::Expired { .. } => CertificateError::Expired,
            Self::NotYetValid { .. } => CertificateError::NotValidYet,
            Self::WrongUsage => CertificateError::InvalidPurpose,
            Self::UnknownIssuer => CertificateError::UnknownIssuer,
            Self::Revoked { .. } => CertificateError::Revoked,
            // The alert is "bad certificate", as from Go.
            Self::WrongHost(_) | Self::NameNotAllowed(_) | Self::NotAllowed(_) => {
                CertificateError::NotValidForName
            }
            Self::Other(text) => {
                CertificateError::Other(rustls::OtherError(Arc::new(io::Error::other(text.clone()))))
            }
        })
    }
}

/// Returns Go's message for a certificate that is not valid for a host.
pub(super) fn wrong_host(certificate: &Certificate, host: &str) -> Fault {
    let addresses: Vec<String> = certificate.ip_addresses.iter().map(ToString::to_string).collect();
    Fault::WrongHost(if host.parse::<std::net::IpAddr>().is_ok() {
        if addresses.is_empty() {
            format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs")
        } else {
            format!("x509: certificate is valid for {}, not {host}", addresses.join(", "))
        }
    } else if certificate.dns_names.is_empty() && addresses.is_empty() && certificate.common_name == host {
        "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned()
    } else if certificate.dns_names.is_empty() {
        format!("x509: certificate is not valid for any names, but wanted to match {host}")
    } else {
        format!("x509: certificate is valid for {}, not {host}", certificate.dns_names.join(", "))
    })
}

/// Describes a handshake error that no certificate caused.
pub(super) fn reason(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
            _ => error.to_string(),
        };
    };
    match tls {
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => NOT_TLS.to_owned(),
        Error::AlertReceived(alert) => format!("{REMOTE_ERROR}{}", alert_text(*alert)),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".to_owned()
        }
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            // Clients that use TLS 1.1 or older do not send this extension.
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired,
        ) => "tls: client offered only unsupported versions".to_owned(),
        other => format!("tls: {other}"),
    }
}

/// The prefix of an alert's description.
pub(super) const REMOTE_ERROR: &str = "remote error: tls: ";

/// The error for plain text on a TLS port.
pub(super) const NOT_TLS: &str = "tls: first record does not look like a TLS handshake";

fn alert_text(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => "bad certificate".to_owned(),
        AlertDescription::UnknownCA => "unknown certificate authority".to_owned(),
        AlertDescription::CertificateExpired => "expired certificate".to_owned(),
        AlertDescription::CertificateRevoked => "revoked certificate".to_owned(),
        AlertDescription::CertificateUnknown => "unknown certificate".to_owned(),
        AlertDescription::CertificateRequired => "certificate required".to_owned(),
        AlertDescription::UnsupportedCertificate => "unsupported certificate".to_owned(),
        AlertDescription::AccessDenied => "access denied".to_owned(),
        AlertDescription::HandshakeFailure => "handshake failure".to_owned(),
        AlertDescription::ProtocolVersion => "protocol version not supported".to_owned(),
        other => format!("{other:?}"),
    }
}
