//! Compares peer URLs as etcd does, for the first start of a member and for a restore.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};

use cairn_core::go::quote;
use cairn_core::url::Url;

/// Resolves a host name with the system's resolver; one attempt.
pub fn resolve_host(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok((host, 0u16).to_socket_addrs()?.map(|addr| addr.ip()).collect())
}

/// Compares two URL lists after resolving names; the error is etcd's reason.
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
    let resolved = |urls: &[Url]| -> Result<Vec<String>, String> {
        let mut texts = Vec::new();
        for url in urls {
            let mut url = url.clone();
            // etcd leaves localhost as it is: it may be either address family.
            if !url.is_unix() && url.host != "localhost" && url.ip().is_none() {
                let failure = |why: String| format!("failed to resolve host {} ({why})", url.host);
                let ips = resolve(&url.host).map_err(|error| failure(error.to_string()))?;
                let ip = ips.iter().find(|ip| ip.is_ipv4()).or(ips.first());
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
