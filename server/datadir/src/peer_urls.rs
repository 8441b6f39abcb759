//! Compares peer URLs as etcd does, for the first start of a member and for a restore.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};

use cairn_core::go::quote;
use cairn_core::url::{Url, has_url};

/// Resolves a host name with the system's resolver; one attempt.
pub fn resolve_host(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok((host, 0u16).to_socket_addrs()?.map(|addr| addr.ip()).collect())
}

/// Compares two URL lists, and resolves names only if the lists differ. The error is etcd's reason.
pub fn same_endpoints(
    a: &[Url],
    b: &[Url],
    resolve: &dyn Fn(&str) -> io::Result<Vec<IpAddr>>,
) -> Result<(), String> {
    if a.len() != b.len() {
        let list = |urls: &[Url]| {
            let texts: Vec<String> = urls.iter().map(|url| quote(&url.to_string())).collect();
            format!("[{}]", texts.join(" "))
        };
        return Err(format!("len({}) != len({})", list(a), list(b)));
    }
    let texts = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>();
    if same_without_lookup(&texts(a), &texts(b)).is_ok() {
        return Ok(());
    }
    let literals: Vec<IpAddr> = a.iter().chain(b).filter_map(|url| url.normalized().ip()).collect();
    let resolved = |urls: &[Url]| -> Result<Vec<String>, String> {
        let mut texts = Vec::new();
        for url in urls {
            let mut url = url.normalized();
            // etcd leaves localhost as it is: it may be either address family.
            if !url.is_unix() && url.host != "localhost" && url.ip().is_none() {
                let failure = |why: String| format!("failed to resolve host {} ({why})", url.host);
                let ips = resolve(&url.host).map_err(|error| failure(error.to_string()))?;
                // A name matches any of its addresses, and name servers rotate their order.
                let ip = ips.iter().min_by_key(|ip| (!literals.contains(ip), **ip));
                url.host = ip.ok_or_else(|| failure("no address".to_owned()))?.to_string();
            }
            texts.push(url.to_string());
        }
        texts.sort();
        Ok(texts)
    };
    for (a, b) in resolved(a)?.iter().zip(&resolved(b)?) {
        if a != b {
            return Err(format!("resolved urls: {} != {}", quote(a), quote(b)));
        }
    }
    Ok(())
}

/// Checks that two URL lists name the same endpoints after their hosts are resolved.
pub fn same_urls(left: &[String], right: &[String]) -> Result<(), String> {
    let parse = |urls: &[String]| -> Result<Vec<Url>, String> {
        urls.iter().map(|url| Url::parse(url).map_err(|error| error.to_string())).collect()
    };
    same_endpoints(&parse(left)?, &parse(right)?, &resolve_host)
}

/// Checks that two URL lists differ only in their order and spelling.
pub fn same_without_lookup(left: &[String], right: &[String]) -> Result<(), String> {
    let covers = |a: &[String], b: &[String]| b.iter().all(|url| has_url(a, url));
    let is_same = left.len() == right.len() && covers(left, right) && covers(right, left);
    if is_same { Ok(()) } else { Err(format!("{left:?} != {right:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_compared_as_addresses() {
        let resolve = |host: &str| match host {
            "dual" => Ok(vec!["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()]),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        for (a, b, is_same) in [
            ("[::1]:1", "[0:0:0:0:0:0:0:1]:01", true),
            ("[FE80::0A%25lo]:1", "[fe80::a%25lo]:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
            ("Unknown:1", "unknown:1", true),
            ("dual:1", "[0::1]:1", true),
            ("dual:1", "127.0.0.1:1", true),
            ("dual:1", "[::2]:1", false),
            ("[::1]:1", "[::1]:2", false),
            ("[fe80::a%25a]:1", "[fe80::a%25b]:1", false),
        ] {
            let urls = |address| [Url::parse(&format!("http://{address}")).unwrap()];
            assert_eq!(same_endpoints(&urls(a), &urls(b), &resolve).is_ok(), is_same, "{a} and {b}");
        }
    }
}
