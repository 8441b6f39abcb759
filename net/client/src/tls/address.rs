//! Checks that a peer's certificate is valid for the address that it connects from, as etcd does.

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::certificate::Certificate;
use super::reject::{Fault, wrong_host};
use crate::names::{Lookups, addresses};
use crate::resolver::Resolver;

/// The head start of each look-up over the next one. One certificate often names all members, and slow look-ups in turn
/// would outlast the handshake.
const STAGGER: Duration = Duration::from_millis(50);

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
    // The reverse look-up comes after the last name.
    let (addresses_of, names_of) = (&addresses_of, &names_of);
    let matches = |index: usize| async move {
        match names.get(index) {
            Some(name) => !name.starts_with("*.") && addresses_of(name).await.contains(&remote),
            None => names_of(remote).await.iter().any(|host| covers(names, host.trim_end_matches('.'))),
        }
    };
    let (mut untried, mut running) = (0..=names.len(), FuturesUnordered::new());
    while !(untried.is_empty() && running.is_empty()) {
        running.extend(untried.next().map(&matches));
        if tokio::time::timeout(STAGGER, running.next()).await == Ok(Some(true)) {
            return Ok(());
        }
    }
    let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    let text = format!("tls: \"{remote}\" does not match any of DNSNames [{}]", names.join(" "));
    Err(Fault::WrongHost(text))
}

/// As in etcd, `*` matches any number of labels here.
fn covers(names: &[String], host: &str) -> bool {
    names.iter().any(|name| name == host || (name.starts_with("*.") && host.ends_with(&name[1..])))
}

/// Returns the addresses of a name.
pub(super) async fn addresses_of(name: &str) -> Vec<IpAddr> {
    addresses(name, 0).await.unwrap_or_default().iter().map(|found| found.ip().to_canonical()).collect()
}

/// Returns all names of an address.
pub(super) async fn names_of(address: IpAddr) -> Vec<String> {
    static NAMES: Lookups<Vec<String>> = Lookups::new();
    let key = address.to_string();
    let found = NAMES.find(&key, |reply| {
        tokio::spawn(async move { reply.send(Ok(look_up_names(address).await)) });
    });
    found.await.unwrap_or_default()
}

/// The C library returns only one name, and the resolver library answers for loopback addresses itself, so this function
/// reads the hosts file and asks the name servers.
async fn look_up_names(address: IpAddr) -> Vec<String> {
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
