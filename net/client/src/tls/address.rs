//! Checks that a peer's certificate is valid for the address that it connects from, as etcd does.

use std::net::IpAddr;

use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::certificate::Certificate;
use super::reject::{Fault, wrong_host};
use crate::resolver::Resolver;

/// Checks that the certificate lists the address, or that one of its DNS names matches by forward or reverse lookup. A
/// certificate without addresses and names is valid for any address.
pub(super) async fn check(
    certificate: &Certificate,
    remote: IpAddr,
    addresses_of: impl AsyncFn(&str) -> Vec<IpAddr>,
    names_of: impl AsyncFn(IpAddr) -> Vec<String>,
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
    for host in names_of(remote).await {
        let host = host.trim_end_matches('.');
        // As in etcd, `*` matches any number of labels here.
        if names.iter().any(|name| name == host || (name.starts_with("*.") && host.ends_with(&name[1..]))) {
            return Ok(());
        }
    }
    let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    let text = format!("tls: \"{remote}\" does not match any of DNSNames [{}]", names.join(" "));
    Err(Fault::WrongHost(text))
}

/// Returns the addresses of a name.
pub(super) async fn addresses_of(name: &str) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((name, 0)).await;
    found.map(|found| found.map(|found| found.ip().to_canonical()).collect()).unwrap_or_default()
}

/// Returns all names of an address. The C library returns only one name, and the resolver library answers for loopback
/// addresses itself, so this function reads the hosts file and asks the name servers.
pub(super) async fn names_of(address: IpAddr) -> Vec<String> {
    let hosts = tokio::fs::read("/etc/hosts").await.unwrap_or_default();
    let listed = names_in_hosts_file(&String::from_utf8_lossy(&hosts), address);
    if !listed.is_empty() {
        return listed;
    }
    // The C library may have further sources of names.
    let first = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address).ok());
    let records = match Resolver::of_system() {
        Ok(mut resolver) => resolver.look_up(&Name::from(address).to_ascii(), RecordType::PTR).await.ok(),
        Err(_) => None,
    };
    let names = records.into_iter().flatten().filter_map(|record| match record.data {
        RData::PTR(name) => Some(name.0.to_ascii()),
        _ => None,
    });
    names.chain(first.await.ok().flatten()).collect()
}

fn names_in_hosts_file(text: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().is_some_and(|first| first.parse() == Ok(address)) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_in_the_hosts_file_counts() {
        let text = "10.0.0.1 a b # c\n10.0.0.2 d\n# 10.0.0.1 e\n 10.0.0.1\tf\n";
        assert_eq!(names_in_hosts_file(text, IpAddr::from([10, 0, 0, 1])), ["a", "b", "f"]);
    }
}
