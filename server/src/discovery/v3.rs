//! Finds the initial members through the v3 discovery service: `--discovery-token` and
//! `--discovery-endpoints`.

use cairn_client::Pool;
use cairn_client::dial::Dialer;
use cairn_client::registry::{Registry, RegistryError};
use cairn_client::tls::{Connector, TlsOptions};

use crate::config::{Config, RegistryOptions};

/// Registers this member and returns all members as `name=url,...`.
///
/// # Errors
/// The cluster is full, or the service does not know the token. The message includes the remedy.
pub(super) async fn members(config: &Config, options: &RegistryOptions) -> Result<String, String> {
    let (id, own) = super::registration(config, &options.token)?;
    let dialer = match options.tls == TlsOptions::default() {
        true => Dialer::default(),
        false => Connector::open(&options.tls).map_err(|error| error.to_string())?.into(),
    };
    let pool = Pool::fail_fast(dialer, options.endpoints.clone(), options.connection.clone());
    let registry = Registry {
        pool: match options.login.clone() {
            Some((name, password)) => pool.logged_in(name, password),
            None => pool,
        },
        token: options.token.clone(),
        request_timeout: options.request_timeout,
    };

    registry.join(&id, &own).await.map_err(|error| {
        let (token, endpoints) = (&options.token, options.endpoints.join(","));
        let advice = match &error {
            RegistryError::SizeNotFound => format!(
                "write the number of members first: etcdctl --endpoints {endpoints} put \
                 /_etcd/registry/{token}/_config/size 3"
            ),
            RegistryError::BadSize => {
                format!("/_etcd/registry/{token}/_config/size must be a number above 0")
            }
            RegistryError::Full(members) => {
                format!(
                    "the cluster has {members}; add this member with etcdctl member add, or use a new token"
                )
            }
            RegistryError::Refused(_) => "check --discovery-user".to_owned(),
        };
        format!("{error}; {advice}")
    })
}
