//! Chooses the advertised URLs of a member that listens on 0.0.0.0.

use std::io;
use std::net::IpAddr;

use super::super::urls::{Url, join};
use super::super::values::Values;
use super::super::{Notice, table};
use crate::log::LogLevel;

/// The advertised URLs, and the initial cluster derived from them.
pub(super) struct Hosts {
    pub(super) peer: Vec<Url>,
    pub(super) client: Vec<Url>,
    pub(super) initial_cluster: String,
}

/// Applies etcd's default-host rule: a member that listens on 0.0.0.0 and has the default advertised URLs
/// advertises the source address of its default route.
pub(super) fn default_hosts(
    values: &Values,
    default_host: &dyn Fn() -> io::Result<IpAddr>,
    notices: &mut Vec<Notice>,
) -> Hosts {
    let default_cluster = default_of("initial-cluster");
    let mut hosts = Hosts {
        peer: values.urls("initial-advertise-peer-urls"),
        client: values.urls("advertise-client-urls"),
        initial_cluster: values.str("initial-cluster").to_owned(),
    };
    let wants = |listen: &[Url], advertised: &[Url], default: &str| {
        listen.first().is_some_and(|url| url.host == "0.0.0.0") && join(advertised) == default
    };
    let (listen_peer, listen_client) = (values.urls("listen-peer-urls"), values.urls("listen-client-urls"));
    let peer = wants(&listen_peer, &hosts.peer, default_of("initial-advertise-peer-urls"));
    let client = wants(&listen_client, &hosts.client, default_of("advertise-client-urls"));
    let mut moved = false;
    if peer || client {
        match default_host() {
            Ok(host) => {
                let host = host.to_string();
                for (wanted, listen, advertised) in
                    [(peer, &listen_peer, &mut hosts.peer), (client, &listen_client, &mut hosts.client)]
                {
                    if wanted {
                        advertised[0].host.clone_from(&host);
                        advertised[0].port.clone_from(&listen[0].port);
                    }
                }
                moved = peer;
                notices.push(Notice::new(
                    LogLevel::Info,
                    "detected default host for advertise",
                    &[("host", &host)],
                ));
            }
            Err(error) => {
                let text = error.to_string();
                notices.push(Notice::new(
                    LogLevel::Info,
                    "failed to detect default host",
                    &[("error", &text)],
                ));
            }
        }
    }
    let name = values.str("name");
    // If the peer URL was replaced, update the initial cluster even for the default name. etcd leaves
    // localhost there, and then fails on a mismatch that the operator did not cause.
    if hosts.initial_cluster == default_cluster && (name != default_of("name") || moved) {
        let name = if name.is_empty() { default_of("name") } else { name };
        let pairs: Vec<String> = hosts.peer.iter().map(|url| format!("{name}={url}")).collect();
        hosts.initial_cluster = pairs.join(",");
    }
    hosts
}

fn default_of(name: &str) -> &'static str {
    table::find(name).expect("only table flags are read").default
}
