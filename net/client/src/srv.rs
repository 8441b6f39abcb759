//! DNS SRV lookups, which members, clients and proxies use to find a cluster.

use futures::future::BoxFuture;
use hickory_resolver::proto::rr::{RData, RecordType};

use crate::resolver::Resolver;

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

/// Looks up `_SERVICE._tcp.DOMAIN` by the system's resolver rules. A domain that ends with a dot is absolute.
///
/// # Errors
/// The lookup failed or found no records.
pub fn lookup<'a>(service: &'a str, domain: &'a str) -> BoxFuture<'a, Result<Vec<Record>, String>> {
    Box::pin(async move {
        let name = format!("_{service}._tcp.{domain}");
        let failed = |why: &str| format!("lookup {name}: {why}");
        let mut resolver = Resolver::of_system().map_err(|why| failed(&why))?;
        let found = resolver.look_up(&name, RecordType::SRV).await.map_err(|why| failed(&why))?;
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
        Ok(records)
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
    let [secure, plain] = ["etcd-client-ssl", "etcd-client"].map(|service| format!("{service}{suffix}"));
    let (secure, plain) = tokio::join!(lookup(&secure, domain), lookup(&plain, domain));
    for (records, scheme) in [(secure, "https"), (plain, "http")] {
        match records {
            Ok(records) => found.extend(records.into_iter().map(|record| {
                let url = format!("{scheme}://{}:{}", record.target, record.port);
                (url, record)
            })),
            Err(error) => errors.push(error),
        }
    }
    if found.is_empty() { Err(format!("dns lookup errors: {}", errors.join(" and "))) } else { Ok(found) }
}
