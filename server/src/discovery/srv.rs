//! Finds the initial members in DNS SRV records: `--discovery-srv`.
//!
//! `_etcd-server-ssl._tcp.DOMAIN` lists members with TLS, and `_etcd-server._tcp.DOMAIN` members without;
//! either is enough. The record that matches one of this member's peer URLs gets this member's name, and the
//! other records are numbered.

use std::net::IpAddr;

use cairn_client::srv::{self, Record};
use cairn_datadir::peer_urls::resolve_host;

use crate::config::{Config, Url};

/// Returns the members that the records list, as `name=url,...`.
///
/// # Errors
/// There are no records, or no record matches this member.
pub(super) async fn members(config: &Config) -> Result<String, String> {
    let domain = &config.discovery.srv;
    let suffix = match config.discovery.srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (service, scheme) in
        [(format!("etcd-server-ssl{suffix}"), "https"), (format!("etcd-server{suffix}"), "http")]
    {
        match srv::lookup(&service, domain).await {
            Ok(records) => found.extend(records.into_iter().map(|record| (scheme, record))),
            Err(error) => errors.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    if found.is_empty() {
        return Err(format!("srv: too many errors querying DNS SRV records ({})", errors.join(", ")));
    }
    list(config, &found, &|host| resolve_host(host).map_err(|error| error.to_string()))
}

fn list(
    config: &Config,
    found: &[(&str, Record)],
    resolve: &dyn Fn(&str) -> Result<Vec<IpAddr>, String>,
) -> Result<String, String> {
    let own: Vec<&Url> = config.initial_advertise_peer_urls.iter().collect();
    let own_addresses: Vec<(IpAddr, Option<u16>)> = own
        .iter()
        .flat_map(|url| {
            let addresses = resolve(&url.host).unwrap_or_default();
            addresses.into_iter().map(|address| (address, url.port_number()))
        })
        .collect();
    let mut members = Vec::new();
    let mut others = 0;
    let mut is_listed = false;
    for (scheme, Record { target, port, .. }) in found {
        let same_text = own.iter().any(|url| url.host == *target && url.port_number() == Some(*port));
        let same_address = || {
            let addresses = resolve(target).unwrap_or_default();
            addresses.iter().any(|address| own_addresses.contains(&(*address, Some(*port))))
        };
        let name = if same_text || same_address() {
            is_listed = true;
            config.name.clone()
        } else {
            others += 1;
            (others - 1).to_string()
        };
        tracing::info!(name, scheme, target, port, "got bootstrap from DNS for etcd-server");
        members.push(format!("{name}={scheme}://{target}:{port}"));
    }
    if is_listed {
        return Ok(members.join(","));
    }
    Err(format!(
        "cannot find local etcd member {:?} in SRV records; the records of {} name {}, and \
         --initial-advertise-peer-urls is {}",
        config.name,
        config.discovery.srv,
        members.join(","),
        crate::config::join_urls(&config.initial_advertise_peer_urls)
    ))
}
