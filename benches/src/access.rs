//! The clients' credentials: TLS certificates and a user's token.
//!
//! Without these options, clients connect in plain text and anonymously. With `--user`, the generator logs in
//! once before a load and sends the token with each request.

use std::path::{Path, PathBuf};

use cairn_client::proto::etcdserverpb::AuthenticateRequest;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_client::tls::{Connector, TlsOptions};
use clap::Args;
use http::HeaderValue;

use crate::connection::{Access, connect};
use crate::error::BenchError;

/// The command-line flags for credentials.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessOptions {
    /// CA certificates for `https://` endpoints [default: the system's CAs].
    #[arg(long)]
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of `--cert`.
    #[arg(long, requires = "cert")]
    pub key: Option<PathBuf>,
    /// User to log in as.
    #[arg(long, value_name = "NAME:PASSWORD")]
    pub user: Option<String>,
}

impl AccessOptions {
    /// Reads the certificates and logs in at `endpoint`.
    ///
    /// # Errors
    /// A file is unusable, or the server rejects the user.
    pub async fn open(&self, endpoint: &str) -> Result<Access, BenchError> {
        let mut access = Access::default();
        if endpoint.starts_with("https://") {
            let tls = TlsOptions {
                trusted_ca_file: self.cacert.clone(),
                cert_file: self.cert.clone(),
                key_file: self.key.clone(),
                ..TlsOptions::default()
            };
            let connector = Connector::open(&tls).map_err(|error| BenchError::Options(error.to_string()))?;
            access.dialer = connector.into();
        }
        let Some(user) = &self.user else { return Ok(access) };
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response = AuthClient::new(connect(endpoint, &access).await?).authenticate(request).await;
        let token = response.map_err(BenchError::prepare("logging in"))?.into_inner().token;
        let token = HeaderValue::from_str(&token);
        access.token = Some(token.map_err(|error| BenchError::Failed(format!("invalid token: {error}")))?);
        Ok(access)
    }

    /// Returns the CA, the certificate and the key, if all are given.
    pub(crate) fn tls_files(&self) -> Option<[&Path; 3]> {
        Some([self.cacert.as_deref()?, self.cert.as_deref()?, self.key.as_deref()?])
    }
}
