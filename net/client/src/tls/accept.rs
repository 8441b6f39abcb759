//! TLS handshakes for incoming connections.
//!
//! The first byte of a connection shows whether it is TLS or plain text. Plain text is refused, unless the
//! listener also has an `http` URL. Until that byte arrives, a connection costs only a socket and a few
//! hundred bytes.
//!
//! Invariant: a handshake ends within the listener's `header_timeout`, and at most `handshakes_max`
//! handshakes are in progress. Sessions are never resumed, because resumption would bypass later changes to
//! the CAs, the revocation list and the allowed names.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate::Certificate;
use super::files::{Identity, identity, pair};
use super::pending::Pending;
use super::reject::{Fault, NOT_TLS, Rejection};
use super::reload::Reloaded;
use super::verify::{ClientVerifier, Policy, Role, record, with_details, wrong_host};
use super::{PeerCertificate, TlsError, TlsOptions};
use crate::prefixed::Prefixed;

/// The first byte of a TLS handshake.
const HANDSHAKE_FIRST_BYTE: u8 = 0x16;

/// Performs server-side handshakes. Clones share the configuration.
#[derive(Clone, Debug)]
pub struct Acceptor(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: Arc<ServerConfig>,
    identity: Arc<Reloaded<Identity>>,
    policy: Option<Arc<Policy>>,
    check_address: bool,
    pending: Arc<Pending>,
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
        let verifier = match &policy {
            Some(policy) => Arc::new(ClientVerifier(policy.clone())),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let resolver = Arc::new(CertificateResolver(identity.clone()));
        let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(resolver);
        // A client that offers both protocols gets HTTP/2. Without ALPN, the first bytes decide.
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let (config, pending) = (Arc::new(config), Arc::default());
        Ok(Self(Arc::new(Shared { config, identity, policy, check_address, pending })))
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

    /// Performs the handshake within `timeout`. At most `max` handshakes run concurrently.
    pub async fn accept<S>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
        timeout: Duration,
        max: usize,
    ) -> Result<Accepted<S>, Rejection>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut slot = self.0.pending.enter(max);
        let accepted = tokio::time::timeout(timeout, self.0.handshake(stream, remote.map(|addr| addr.ip())));
        tokio::select! {
            accepted = accepted => {
                accepted.unwrap_or_else(|_| Err(Rejection::new("tls: the handshake took too long")))
            }
            () = slot.evicted() => Err(Rejection::new("tls: too many handshakes in progress")),
        }
    }
}

impl Shared {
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
        let accept = TlsAcceptor::from(self.config.clone()).accept(stream);
        let (accepted, details) = with_details(accept).await;
        let stream = match accepted {
            Ok(stream) => stream,
            Err(error) => return Err(details.reject("tls: failed to verify client certificate: ", &error)),
        };
        let certificate = details.certificate;
        if let (true, Some(presented), Some(remote)) = (self.check_address, &certificate, remote) {
            let checked =
                check_address(presented, remote.to_canonical(), look_up_name, look_up_address).await;
            checked.map_err(|fault| Rejection {
                certificate: Some(presented.clone()),
                server_name: details.server_name,
                ..Rejection::new(fault.to_string())
            })?;
        }
        Ok(Accepted::Tls(Box::new(stream), certificate.map(PeerCertificate)))
    }
}

/// Returns the rejection for a plain-text connection.
pub fn plain_text() -> Rejection {
    Rejection::new(NOT_TLS)
}

/// Checks that a certificate is valid for the client's address: it lists the address, or one of its DNS names
/// matches by forward or reverse lookup. A certificate without addresses and names is valid for any address.
pub(super) async fn check_address(
    certificate: &Certificate,
    remote: IpAddr,
    addresses_of: impl AsyncFn(&str) -> Vec<IpAddr>,
    name_of: impl AsyncFn(IpAddr) -> Option<String>,
) -> Result<(), Fault> {
    let (names, addresses) = (&certificate.dns_names, &certificate.ip_addresses);
    if addresses.contains(&remote) || (names.is_empty() && addresses.is_empty()) {
        return Ok(());
    }
    if names.is_empty() {
        return Err(wrong_host(certificate, &remote.to_string()));
    }
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        if addresses_of(name).await.contains(&remote) {
            return Ok(());
        }
    }
    let host = name_of(remote).await.unwrap_or_default();
    let host = host.trim_end_matches('.');
    // As in etcd, `*` matches any number of labels here.
    let fits = |name: &String| name.strip_prefix('*').map_or(name == host, |suffix| host.ends_with(suffix));
    if names.iter().any(fits) {
        return Ok(());
    }
    let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    let text = format!("tls: \"{remote}\" does not match any of DNSNames [{}]", names.join(" "));
    Err(Fault::WrongHost(text))
}

async fn look_up_name(name: &str) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((name, 0)).await;
    found.map(|found| found.map(|found| found.ip().to_canonical()).collect()).unwrap_or_default()
}

async fn look_up_address(address: IpAddr) -> Option<String> {
    tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address).ok()).await.ok().flatten()
}
