//! Validates the `--initial-*` flags, which apply only while the member has no data.
//!
//! etcd ignores these flags once a WAL exists, so they are not checked when the configuration is loaded. The
//! server calls `Config::bootstrap_cluster` when it is about to create or join a cluster.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use cairn_datadir::peer_urls::same_endpoints;

use cairn_core::go::quote;

use super::urls::{Url, parse_map};
use super::{ClusterState, Config, ConfigError};

impl Config {
    /// Returns the initial members by name, after etcd's checks for a new or joining member. Host names are
    /// resolved only if the URLs differ as strings, and a failed lookup is not retried.
    pub fn bootstrap_cluster(
        &self,
        resolve: &dyn Fn(&str) -> io::Result<Vec<IpAddr>>,
    ) -> Result<Vec<(String, Vec<Url>)>, ConfigError> {
        let members = parse_map(&self.initial_cluster).map_err(|why| {
            ConfigError::bare(format!("error setting up initial cluster: {why}")).note(self.given())
        })?;
        let Some((_, own)) = members.iter().find(|(name, _)| *name == self.name) else {
            let text = format!(
                "couldn't find local name {} in the initial cluster configuration",
                quote(&self.name)
            );
            return Err(ConfigError::bare(text).note(self.given()));
        };
        if self.initial_cluster_state == ClusterState::New {
            self.check_own_urls(own, resolve)?;
        }
        let mut seen = BTreeSet::new();
        if !members.iter().flat_map(|(_, urls)| urls).all(|url| seen.insert(url.to_string())) {
            return Err(ConfigError::bare(format!("initial cluster {} has duplicate url", pairs(&members))));
        }
        Ok(members)
    }

    fn given(&self) -> String {
        format!("--initial-cluster is {}", quote(&self.initial_cluster))
    }

    /// Checks that this member advertises the URLs that `--initial-cluster` lists for it.
    fn check_own_urls(
        &self,
        own: &[Url],
        resolve: &dyn Fn(&str) -> io::Result<Vec<IpAddr>>,
    ) -> Result<(), ConfigError> {
        let texts = |urls: &[Url]| {
            let mut texts: Vec<String> = urls.iter().map(ToString::to_string).collect();
            texts.sort();
            texts
        };
        let (advertised, expected) = (texts(&self.initial_advertise_peer_urls), texts(own));
        if advertised == expected {
            return Ok(());
        }
        let Err(why) = same_endpoints(&self.initial_advertise_peer_urls, own, resolve) else {
            return Ok(());
        };
        let name = &self.name;
        let missing = |from: &[String], of: &[String], prefix: &str| -> String {
            from.iter()
                .filter(|url| !of.contains(url))
                .map(|url| format!("{prefix}{url}"))
                .collect::<Vec<_>>()
                .join(",")
        };
        let not_advertised = missing(&expected, &advertised, &format!("{name}="));
        let not_expected = missing(&advertised, &expected, "");
        let advertised_map = pairs(&[(name.clone(), self.initial_advertise_peer_urls.clone())]);
        Err(ConfigError::bare(if !not_advertised.is_empty() {
            format!(
                "--initial-cluster has {not_advertised} but missing from --initial-advertise-peer-urls={} ({why})",
                advertised.join(",")
            )
        } else if !not_expected.is_empty() {
            format!(
                "--initial-advertise-peer-urls has {not_expected} but missing from --initial-cluster={advertised_map}"
            )
        } else {
            format!(
                "failed to resolve {} to match --initial-cluster={advertised_map} ({why})",
                advertised.join(",")
            )
        }))
    }
}

fn pairs(members: &[(String, Vec<Url>)]) -> String {
    let mut pairs: Vec<String> =
        members.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
    pairs.sort();
    pairs.join(",")
}
