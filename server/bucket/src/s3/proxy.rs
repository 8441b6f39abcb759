//! Chooses the HTTP proxy of a request from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use std::net::IpAddr;

use http::Uri;
use url::Url;

/// The proxy settings. By default, every connection is direct.
#[derive(Clone, Default)]
pub(super) struct Proxies {
    https: Option<String>,
    http: Option<String>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

impl std::fmt::Debug for Proxies {
    /// A proxy's URL may contain a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proxies").finish_non_exhaustive()
    }
}

impl Proxies {
    /// Reads the variables. `HTTP_PROXY` matters only for a bucket without TLS.
    pub(super) fn read(variable: impl Fn(&str) -> Option<String>, is_tls: bool) -> Result<Self, String> {
        let setting = |name: &str| {
            let values = [name, &name.to_ascii_lowercase()].map(&variable);
            values.into_iter().flatten().map(|value| value.trim().to_owned()).find(|value| !value.is_empty())
        };
        let proxy = |name: &str| {
            let invalid = || {
                format!(
                    "{name} must be http://[USER:PASSWORD@]HOST[:PORT] or https://..., with a percent-encoded password"
                )
            };
            setting(name).map(|value| parse(&value).ok_or_else(invalid)).transpose()
        };
        let exceptions = setting("NO_PROXY").unwrap_or_default().to_ascii_lowercase();
        Ok(Self {
            https: proxy("HTTPS_PROXY")?,
            http: if is_tls { None } else { proxy("HTTP_PROXY")? },
            exceptions: exceptions
                .split([',', ' '])
                .filter(|entry| !entry.is_empty())
                .map(str::to_owned)
                .collect(),
        })
    }

    /// Returns the URL of the proxy for a request.
    pub(super) fn choose(&self, url: &Url) -> Option<&str> {
        let proxy = if url.scheme() == "https" { self.https.as_deref()? } else { self.http.as_deref()? };
        let host = url.host_str()?.trim_matches(['[', ']']).trim_end_matches('.');
        let port = url.port_or_known_default()?;
        (!self.exceptions.iter().any(|entry| covers(entry, host, port))).then_some(proxy)
    }
}

fn parse(text: &str) -> Option<String> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{scheme}{text}")).ok()?;
    // A raw `/`, `?` or `#` in a password would turn the user's name into the host.
    let is_origin = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
    let is_valid =
        is_origin && matches!(url.scheme(), "http" | "https") && url.as_str().parse::<Uri>().is_ok();
    is_valid.then(|| url.into())
}

/// An entry is `*`, a network, or an address or a domain with an optional port. A domain includes its subdomains.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    if let Some((network, length)) = entry.split_once('/') {
        return is_in_network(host, network, length) == Some(true);
    }
    let name = entry.strip_suffix(&format!(":{port}")).filter(|_| entry.parse::<IpAddr>().is_err());
    let name = name.unwrap_or(entry).trim_matches(['[', ']']);
    if let Ok(address) = host.parse::<IpAddr>() {
        return name == "*" || name.parse() == Ok(address);
    }
    let domain = name.trim_start_matches("*.").trim_matches('.');
    name == "*" || host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn is_in_network(host: &str, network: &str, length: &str) -> Option<bool> {
    let common_bits = match (host.parse().ok()?, network.parse().ok()?) {
        (IpAddr::V4(host), IpAddr::V4(network)) => (host.to_bits() ^ network.to_bits()).leading_zeros(),
        (IpAddr::V6(host), IpAddr::V6(network)) => (host.to_bits() ^ network.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common_bits >= length.parse::<u32>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Proxies, String> {
        Proxies::read(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()), false)
    }

    #[test]
    fn the_scheme_and_the_exceptions_choose_the_route() {
        let exceptions = "Corp.test, .svc,*.lan,store.test:9000,10.0.0.0/8,192.0.2.1,fd00::/8,::1,[::2]:443";
        let proxies =
            read(&[("HTTPS_PROXY", ""), ("https_proxy", "p:3128"), ("NO_PROXY", exceptions)]).unwrap();
        let route = |host: &str| proxies.choose(&Url::parse(&format!("https://{host}/b")).unwrap());
        let direct =
            "corp.test S3.corp.test. a.svc a.lan store.test:9000 10.2.3.4 192.0.2.1:1 [fd12::1] [::1] [::2]";
        direct.split(' ').for_each(|host| assert_eq!(route(host), None, "{host}"));
        let proxied = "notcorp.test svc.test store.test 11.0.0.1 192.0.2.11 [fe00::1] [::2]:1";
        proxied.split(' ').for_each(|host| assert_eq!(route(host), Some("http://p:3128/"), "{host}"));

        let plain = Url::parse("http://store.test").unwrap();
        assert_eq!(proxies.choose(&plain), None);
        assert_eq!(read(&[("HTTP_PROXY", "p")]).unwrap().choose(&plain), Some("http://p/"));
        assert_eq!(read(&[("HTTP_PROXY", "p"), ("no_proxy", "*")]).unwrap().choose(&plain), None);
    }

    #[test]
    fn an_unusable_proxy_is_refused_without_its_password() {
        for url in ["socks5://a:SECRET@p", "http://a:1/SECRET@p", "http://a:SECRET@p:x"] {
            let error = read(&[("HTTPS_PROXY", url)]).unwrap_err();
            assert!(error.starts_with("HTTPS_PROXY must") && !error.contains("SECRET"), "{error}");
        }
    }
}
