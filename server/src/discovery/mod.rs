//! How a new member finds its peers: `--initial-cluster`, a v2 or v3 discovery service, or DNS SRV records.
//!
//! Every method yields a `name=url,...` string, which is then used like a value of `--initial-cluster`. A
//! member that already has data skips discovery.

mod srv;
mod v2;
mod v3;

use cairn_client::dial::Dialer;
use cairn_core::cluster::Cluster;

use crate::config::Config;
use crate::log::hex;

pub(crate) use self::v2::{Discovery, DiscoveryError};

/// The result of discovery.
#[derive(Debug)]
pub(crate) enum Found {
    /// The configuration, completed with an initial cluster that includes this member.
    Members(Box<Config>),
    /// The cluster is full. Contains its members.
    Full(String),
}

/// Completes the configuration of a new member by discovery.
///
/// # Errors
/// A message with the problem and its remedy.
pub(crate) async fn find(config: Config) -> Result<Found, String> {
    if !config.discovery.url.is_empty() {
        return discover(config).await;
    }
    if let Some(options) = config.discovery.registry.clone() {
        let members = v3::members(&config, &options).await?;
        let (initial_cluster, initial_cluster_token) = (members, options.token);
        return Ok(Found::Members(Box::new(Config { initial_cluster, initial_cluster_token, ..config })));
    }
    if !config.discovery.srv.is_empty() {
        let members = srv::members(&config).await?;
        return Ok(Found::Members(Box::new(Config { initial_cluster: members, ..config })));
    }
    Ok(Found::Members(Box::new(config)))
}

async fn discover(config: Config) -> Result<Found, String> {
    let url = &config.discovery.url;
    let (id, own) = registration(&config, url)?;
    let discovery = Discovery::new(url, &config.discovery.proxy, Dialer::default())?;

    match discovery.join(&id, &own).await {
        Ok(members) => {
            let token = url.clone();
            Ok(Found::Members(Box::new(Config {
                initial_cluster: members,
                initial_cluster_token: token,
                ..config
            })))
        }
        Err(DiscoveryError::Full(members)) => Ok(Found::Full(members)),
        Err(error) => Err(explain(&error, &config)),
    }
}

/// Returns this member's ID and the `name=url,...` value that it registers with a discovery service. The ID depends on
/// `token`, so that two clusters with the same addresses have different member IDs.
fn registration(config: &Config, token: &str) -> Result<(String, String), String> {
    let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    let pairs: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
    let cluster =
        Cluster::from_initial(token, &[(config.name.clone(), urls)]).map_err(|error| error.to_string())?;
    let member = cluster.members().next().ok_or("this member has no peer URL")?;
    Ok((hex(member.id), pairs.join(",")))
}

/// Formats the error with advice for the operator.
fn explain(error: &DiscoveryError, config: &Config) -> String {
    let (name, url) = (&config.name, &config.discovery.url);
    let advice = match error {
        DiscoveryError::DuplicateId => format!(
            "member {name:?} has registered at {url} before, but {} has no data for it: check --data-dir, or use a new \
             discovery URL",
            config.data_dir
        ),
        DiscoveryError::DuplicateName(_) => {
            format!("two members registered at {url} with the same --name: use a new discovery URL")
        }
        DiscoveryError::SizeNotFound => format!(
            "{url} has no size yet: write it first, for instance with curl -X PUT {}/_config/size -d value=3",
            url.trim_end_matches('/')
        ),
        _ => format!("check the discovery URL {url}"),
    };
    format!("{error}; {advice}")
}
