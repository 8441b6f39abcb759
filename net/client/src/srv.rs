//! DNS SRV lookups, which members, clients and proxies use to find a cluster.

use futures::future::BoxFuture;
use hickory_proto::rr::{Name, RData, RecordType};

use crate::name_servers::NameServers;

/// How many times the list of name servers is tried.
const ATTEMPTS: usize = 2;

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Records with a lower priority value are used first.
    pub priority: u16,
    /// The relative weight among records of the same priority.
    pub weight: u16,
    /// The host name, without the trailing dot.
    pub target: String,
    /// The port.
    pub port: u16,
}

/// Looks up `_SERVICE._tcp.DOMAIN` with the system's name servers.
///
/// # Errors
/// The lookup failed or found no records.
pub fn lookup<'a>(service: &'a str, domain: &'a str) -> BoxFuture<'a, Result<Vec<Record>, String>> {
    Box::pin(async move {
        let name = format!("_{service}._tcp.{}.", domain.trim_end_matches('.'));
        let query_name = Name::from_ascii(&name).map_err(|error| format!("lookup {name}: {error}"))?;
        let failed = |why: &str| format!("lookup {}: {why}", name.trim_end_matches('.'));
        let servers = NameServers::of_this_machine();
        let mut found = None;
        for _ in 0..ATTEMPTS {
            // A UDP packet may be lost.
            found = servers.look_up(&query_name, RecordType::SRV).await;
            if found.is_some() {
                break;
            }
        }
        let found = found.ok_or_else(|| failed("no name server responded"))?;
        let mut records: Vec<Record> = found
            .iter()
            .filter_map(|record| match &record.data {
                RData::SRV(srv) => Some(Record {
                    priority: srv.priority,
                    weight: srv.weight,
                    target: srv.target.to_utf8().trim_end_matches('.').to_owned(),
                    port: srv.port,
                }),
                _ => None,
            })
            .collect();
        // Name servers rotate the records, so sort them to give every host the same order.
        records.sort_by(|a, b| (a.priority, &a.target, a.port).cmp(&(b.priority, &b.target, b.port)));
        if records.is_empty() { Err(failed("no such host")) } else { Ok(records) }
    })
}

/// Returns a cluster's client URLs with their records, TLS endpoints first.
///
/// # Errors
/// Neither TLS nor plain-text records exist.
pub async fn clients(domain: &str, name: &str) -> Result<Vec<(String, Record)>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (service, scheme) in [("etcd-client-ssl", "https"), ("etcd-client", "http")] {
        match lookup(&format!("{service}{suffix}"), domain).await {
            Ok(records) => found.extend(records.into_iter().map(|record| {
                let url = format!("{scheme}://{}:{}", record.target, record.port);
                (url, record)
            })),
            Err(error) => errors.push(error),
        }
    }
    if found.is_empty() { Err(format!("dns lookup errors: {}", errors.join(" and "))) } else { Ok(found) }
}
