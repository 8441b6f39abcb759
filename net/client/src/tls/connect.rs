//! TLS handshakes for outgoing connections.

use std::sync::{Arc, OnceLock};

use rustls::ClientConfig;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use super::certificate::Certificate;
use super::files::{Identity, identity, pair};
use super::profile::Role;
use super::reject::Rejection;
use super::reload::Reloaded;
use super::stream::ClientStream;
use super::verify::{Policy, ServerVerifier, with_details};
use super::{TlsError, TlsOptions};

/// A protocol that no server selects. By offering it, a client asks a starting member for the handshake.
pub const STATUS_PROTOCOL: &[u8] = b"cairn-status";

/// The application protocol to negotiate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http1,
    Http2,
    /// HTTP/1.1, with the offer of [`STATUS_PROTOCOL`].
    Status,
}

/// Performs client-side handshakes. Clones share the configuration.
#[derive(Clone, Debug)]
pub struct Connector(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
    identity: Option<Arc<Reloaded<Identity>>>,
    policy: Option<Arc<Policy>>,
}

/// Presents the most recently loaded certificate.
#[derive(Debug)]
struct CertificateResolver(Option<Arc<Reloaded<Identity>>>);

impl ResolvesClientCert for CertificateResolver {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.as_ref().map(|identity| identity.current().key.clone())
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}

impl Connector {
    /// Loads the files. Presents `client_cert_file` if it is set, and otherwise `cert_file`.
    ///
    /// # Errors
    /// A file is missing or invalid. The message names the file.
    pub fn open(options: &TlsOptions) -> Result<Self, TlsError> {
        let own = pair(&options.client_cert_file, &options.client_key_file)?;
        let own = match own {
            Some(own) => Some(own),
            None => pair(&options.cert_file, &options.key_file)?,
        };
        let identity = match own {
            Some((cert, key)) => {
                let refuse_common_name = options.refuse_common_name;
                Some(Reloaded::open(vec![cert.clone(), key.clone()], move || {
                    let identity = identity(&cert, &key)?;
                    let name = &identity.certificate.common_name;
                    if refuse_common_name && !name.is_empty() {
                        return Err(TlsError(format!("cert has non empty Common Name ({name})")));
                    }
                    Ok(identity)
                })?)
            }
            None => None,
        };
        let policy = match options.skip_verification {
            true => None,
            false => Some(Policy::open(Role::Server, options)?),
        };
        let mut config = ClientConfig::builder_with_provider(options.provider())
            .with_protocol_versions(&options.versions())
            .map_err(|error| TlsError(format!("tls: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier(policy.clone())))
            .with_client_cert_resolver(Arc::new(CertificateResolver(identity.clone())));
        // A resumed session would bypass later changes to the CAs and the revocation list.
        config.resumption = Resumption::disabled();
        let mut http1 = config.clone();
        http1.alpn_protocols = vec![b"http/1.1".to_vec()];
        let mut http2 = config;
        http2.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self(Arc::new(Shared { http1: Arc::new(http1), http2: Arc::new(http2), identity, policy })))
    }

    /// Returns a connector that trusts the system's CAs and presents no certificate.
    pub fn system() -> Result<Self, TlsError> {
        static SYSTEM: OnceLock<Result<Connector, TlsError>> = OnceLock::new();
        SYSTEM.get_or_init(|| Self::open(&TlsOptions::default())).clone()
    }

    /// Returns the client certificate, for the metrics. Also starts a check of its files, because the next handshake with a
    /// peer may be months away.
    pub fn certificate(&self) -> Option<Certificate> {
        let identity = self.0.identity.as_ref()?;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let identity = identity.clone();
            runtime.spawn(async move { identity.refresh().await });
        }
        Some(identity.current().certificate.clone())
    }

    /// Performs the handshake with `host`.
    pub(crate) async fn connect<S>(
        &self,
        host: &str,
        protocol: Protocol,
        stream: S,
    ) -> Result<ClientStream<S>, Rejection>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if let Some(identity) = &self.0.identity {
            identity.refresh().await;
        }
        if let Some(policy) = &self.0.policy {
            policy.refresh().await;
        }
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| Rejection::new(format!("tls: {host:?} is not a valid host name")))?;
        let mut config = if protocol == Protocol::Http2 { &self.0.http2 } else { &self.0.http1 }.clone();
        if protocol == Protocol::Status {
            Arc::make_mut(&mut config).alpn_protocols.push(STATUS_PROTOCOL.to_vec());
        }
        let (connected, details) = with_details(TlsConnector::from(config).connect(name, stream)).await;
        connected.map(ClientStream).map_err(|error| details.reject("", &error))
    }
}
