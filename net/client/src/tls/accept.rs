//! TLS handshakes for incoming connections.
//!
//! The first byte of a connection shows whether it is TLS or plain text. Plain text is refused, unless the
//! listener also has an `http` URL. Until that byte arrives, a connection costs only a socket and a few
//! hundred bytes.
//!
//! Invariant: a handshake ends within the listener's `header_timeout`, and sooner only if it has stalled in a
//! crowd. Sessions are never resumed, because resumption would bypass later changes to the CAs, the revocation
//! list and the allowed names.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ConfigBuilder, ServerConfig, WantsVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate::Certificate;
use super::files::{Identity, identity, pair};
use super::profile::Role;
use super::reject::{Kind, NOT_TLS, Rejection};
use super::reload::Reloaded;
use super::stalled::unless_stalled;
use super::verify::{ClientVerifier, Policy, record, with_details};
use super::{PeerCertificate, TlsError, TlsOptions, address};
use crate::prefixed::Prefixed;

/// The first byte of a TLS handshake.
pub const HANDSHAKE_FIRST_BYTE: u8 = 0x16;
/// Stalled handshakes beyond this number are aborted, to limit their memory.
const HANDSHAKES_MAX: usize = 8192;

/// Performs server-side handshakes. Clones share the configuration.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<Shared>);

#[derive(Clone, Debug)]
struct Shared {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    identity: Arc<Reloaded<Identity>>,
    policy: Option<Arc<Policy>>,
    check_address: bool,
    offers_http2: bool,
    /// Each handshake in progress holds a clone.
    pending: Arc<()>,
}

/// An accepted connection.
pub enum Accepted<S> {
    /// A TLS connection, with the client's certificate if one was required.
    Tls(Box<TlsStream<Prefixed<S>>>, Option<PeerCertificate>),
    /// A plain-text connection, which the caller may serve or refuse.
    Plain(Prefixed<S>),
}

/// Presents the most recently loaded certificate.
#[derive(Debug)]
struct CertificateResolver(Arc<Reloaded<Identity>>);

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        record(|details| details.server_name = hello.server_name().unwrap_or_default().to_owned());
        Some(self.0.current().key.clone())
    }
}

impl Acceptor {
    /// Loads the files. With `check_address`, a client's certificate must be valid for the client's address,
    /// as etcd requires of peers.
    ///
    /// # Errors
    /// A file is missing or invalid. The message names the file.
    pub fn open(options: &TlsOptions, check_address: bool) -> Result<Self, TlsError> {
        let Some((cert, key)) = pair(&options.cert_file, &options.key_file)? else {
            return Err(TlsError("KeyFile and CertFile are not presented".to_owned()));
        };
        let files = vec![cert.clone(), key.clone()];
        let identity = Reloaded::open(files, move || identity(&cert, &key))?;
        let policy = match options.demands_certificate() {
            true => Some(Policy::open(Role::Client, options)?),
            false => None,
        };
        let builder = ServerConfig::builder_with_provider(options.provider())
            .with_protocol_versions(&options.versions())
            .map_err(|error| TlsError(format!("tls: {error}")))?;
        Ok(Self(Arc::new(Shared {
            builder,
            identity,
            policy,
            check_address,
            offers_http2: true,
            pending: Arc::default(),
        })))
    }

    /// Returns an acceptor that negotiates no protocol, so that a client with a choice uses HTTP/1.1.
    #[must_use]
    pub fn without_http2(&self) -> Self {
        Self(Arc::new(Shared { offers_http2: false, ..Shared::clone(&self.0) }))
    }

    /// Returns the current certificate and the trusted CAs, for the metrics. Also starts a reload, whose
    /// result the next call sees.
    pub fn certificates(&self) -> (Certificate, Vec<Certificate>) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let shared = self.0.clone();
            runtime.spawn(async move { shared.refresh().await });
        }
        let cas = self.0.policy.as_ref().map(|policy| policy.cas()).unwrap_or_default();
        (self.0.identity.current().certificate.clone(), cas)
    }

    /// Performs the handshake within `timeout`. A stalled handshake is aborted while `is_full` says that another
    /// connection waits for its place.
    pub async fn accept<S>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
        timeout: Duration,
        is_full: impl Fn() -> bool,
    ) -> Result<Accepted<S>, Rejection>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let pending = self.0.pending.clone();
        let is_crowded = || is_full() || Arc::strong_count(&pending) > HANDSHAKES_MAX;
        // Pinned here, or the future below would hold two copies of it.
        let handshake = std::pin::pin!(self.0.handshake(stream, remote.map(|addr| addr.ip())));
        match tokio::time::timeout(timeout, unless_stalled(handshake, is_crowded)).await {
            Ok(Some(accepted)) => accepted,
            Ok(None) => Err(Rejection::new("tls: too many handshakes in progress")),
            Err(_) => Err(Rejection::new("tls: the handshake took too long")),
        }
    }
}

impl Shared {
    /// Returns the configuration for one handshake. rustls takes the CAs' names from it, and those can change.
    fn config(&self) -> Arc<ServerConfig> {
        let verifier = match &self.policy {
            Some(policy) => Arc::new(ClientVerifier::new(policy.clone())),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let resolver = Arc::new(CertificateResolver(self.identity.clone()));
        let mut config =
            self.builder.clone().with_client_cert_verifier(verifier).with_cert_resolver(resolver);
        // A client that offers both protocols gets HTTP/2. Without ALPN, the first bytes decide.
        if self.offers_http2 {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    async fn refresh(&self) {
        self.identity.refresh().await;
        if let Some(policy) = &self.policy {
            policy.refresh().await;
        }
    }

    async fn handshake<S>(&self, stream: S, remote: Option<IpAddr>) -> Result<Accepted<S>, Rejection>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = Prefixed::first_byte(stream).await.map_err(|error| {
            let silent = error.kind() == std::io::ErrorKind::UnexpectedEof;
            Rejection { silent, ..Rejection::new(super::reject::reason(&error)) }
        })?;
        if stream.ahead() != [HANDSHAKE_FIRST_BYTE] {
            return Ok(Accepted::Plain(stream));
        }
        self.refresh().await;
        let accept = TlsAcceptor::from(self.config()).accept(stream);
        let (accepted, details) = with_details(accept).await;
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => return Err(details.reject("tls: failed to verify client certificate: ", &error)),
        };
        let certificate = details.certificate;
        if let (true, Some(presented), Some(remote)) = (self.check_address, &certificate, remote) {
            let checked =
                address::check(presented, remote.to_canonical(), address::addresses_of, address::names_of)
                    .await;
            checked.map_err(|fault| Rejection {
                certificate: Some(presented.clone()),
                server_name: details.server_name,
                kind: Kind::Refused,
                ..Rejection::new(fault.to_string())
            })?;
        }
        Ok(Accepted::Tls(Box::new(stream), certificate.map(PeerCertificate)))
    }
}

/// Returns the rejection for a plain-text connection that starts with these bytes.
pub fn plain_text(ahead: &[u8]) -> Rejection {
    // A client starts with `GET`, `POST`, `PUT` or HTTP/2's `PRI`.
    let kind = if matches!(ahead, [b'G' | b'P', ..]) { Kind::Refused } else { Kind::Abandoned };
    Rejection { kind, ..Rejection::new(NOT_TLS) }
}
