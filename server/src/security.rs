//! Builds the member's TLS state from the flags: one acceptor for each kind of port, and the dialer for
//! peers.
//!
//! This module also generates the certificates for `--auto-tls` and `--peer-auto-tls`, and lists expiry
//! dates. As in etcd, no acceptor is opened for a kind of port that has no `https` URL.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_client::dial::Dialer;
use cairn_client::tls::{Acceptor, Certificate, Connector, TlsOptions, create_self_signed};
use cairn_datadir::data_dir::{DataDir, create_dir};

use crate::config::{Config, Tls, Url};

/// The member's TLS acceptors and its dialer for peers.
#[derive(Debug, Clone)]
pub(crate) struct Security {
    pub(crate) peer: Option<Acceptor>,
    /// For the connections that the member lends to its peers. Its peer URL may get TLS before its listener does.
    pub(crate) lent: Option<Acceptor>,
    pub(crate) client: Option<Acceptor>,
    /// Uses the client ports' certificate. Unlike on those ports, a client's certificate must match its
    /// address.
    pub(crate) metrics: Option<Acceptor>,
    pub(crate) dialer: Dialer,
}

/// A certificate in use, with the days until it expires.
pub(crate) struct CertificateExpiry {
    /// The certificate's role: `client`, `client-ca`, `peer`, `peer-ca` or `peer-client`.
    pub(crate) usage: &'static str,
    pub(crate) certificate: Certificate,
    pub(crate) days: i64,
}

impl Security {
    /// Loads the certificates, and generates self-signed certificates where configured.
    pub(crate) fn open(config: &Config, dir: &DataDir) -> Result<Self, String> {
        let any = |urls: &[Url]| urls.iter().any(Url::is_tls);
        let peer = options(&config.peer_tls, dir, "peer", &[&config.listen_peer_urls])?;
        let clients = [&config.listen_client_urls[..], &config.listen_client_http_urls];
        let client = options(
            &config.client_tls,
            dir,
            "client",
            &[clients[0], clients[1], &config.listen_metrics_urls],
        )?;
        let accept = |wanted: bool, options: &TlsOptions, check_address| match wanted {
            true => Acceptor::open(options, check_address).map(Some).map_err(|error| error.to_string()),
            false => Ok(None),
        };
        let check_address = config.peer_tls.check_address;
        let peer_acceptor = accept(any(&config.listen_peer_urls), &peer, check_address)?;
        let security = Self {
            lent: peer_acceptor
                .clone()
                .or_else(|| accept(peer != TlsOptions::default(), &peer, check_address).ok()?),
            peer: peer_acceptor,
            client: accept(clients.iter().any(|urls| any(urls)), &client, false)?,
            metrics: accept(any(&config.listen_metrics_urls), &client, true)?,
            dialer: match peer == TlsOptions::default() {
                true => Dialer::default(),
                false => Dialer::from(Connector::open(&peer).map_err(|error| error.to_string())?),
            }
            .with_source(config.peer_source())
            .with_peer_timeout(config.peer_dial_timeout()),
        };
        for (message, options, acceptor) in [
            ("starting with peer TLS", &peer, &security.peer),
            ("starting with client TLS", &client, &security.client),
        ] {
            if acceptor.is_some() {
                tracing::info!("tls-info" = describe(options), "{message}");
            }
        }
        Ok(security)
    }

    /// Returns the member's own certificates and its CA certificates, with the days until each expires.
    pub(crate) fn expiring(&self) -> Vec<CertificateExpiry> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let now = i64::try_from(now).unwrap_or(i64::MAX);
        let mut found = Vec::new();
        let mut add = |usage, certificate: Certificate| {
            let days = certificate.days_left(now);
            found.push(CertificateExpiry { usage, certificate, days });
        };
        let client = self.client.as_ref().or(self.metrics.as_ref());
        for (own, ca, acceptor) in [("client", "client-ca", client), ("peer", "peer-ca", self.peer.as_ref())]
        {
            let Some((certificate, cas)) = acceptor.map(Acceptor::certificates) else { continue };
            add(own, certificate);
            cas.into_iter().for_each(|certificate| add(ca, certificate));
        }
        if let Some(certificate) = self.dialer.tls().and_then(Connector::certificate) {
            add("peer-client", certificate);
        }
        found
    }
}

/// Returns the client or peer TLS options, with a self-signed certificate if auto TLS is enabled.
fn options(tls: &Tls, dir: &DataDir, side: &'static str, urls: &[&[Url]]) -> Result<TlsOptions, String> {
    let mut options = tls.options.clone();
    if !tls.auto {
        return Ok(options);
    }
    let mut hosts: Vec<String> =
        urls.iter().flat_map(|urls| urls.iter()).map(|url| url.host.clone()).collect();
    hosts.sort();
    hosts.dedup();
    let directory = dir.root().join("fixtures").join(side);
    create_dir(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let made = create_self_signed(&directory, &hosts, tls.self_signed_years);
    let (cert, key) = made.map_err(|error| error.to_string())?;
    (options.cert_file, options.key_file) = (Some(cert), Some(key));
    if side == "peer" {
        // Members cannot verify each other's self-signed certificates.
        options.skip_verification = true;
        if options.demands_certificate() {
            tracing::warn!("ignoring peer client cert auth since peer certificates are generated");
            (options.client_cert_auth, options.trusted_ca_file) = (false, None);
        }
    }
    Ok(options)
}

fn describe(options: &TlsOptions) -> String {
    let path = |path: &Option<std::path::PathBuf>| {
        path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    };
    format!(
        "cert = {}, key = {}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
        path(&options.cert_file),
        path(&options.key_file),
        path(&options.trusted_ca_file),
        options.demands_certificate(),
        path(&options.crl_file)
    )
}
