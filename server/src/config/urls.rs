//! Parses the URL lists and `name=url` maps that flags contain.

use cairn_core::go::quote;

pub use cairn_core::url::Url;

fn parse(text: &str) -> Result<Url, String> {
    Url::parse(text).map_err(|error| error.to_string())
}

/// Parses a comma-separated list into sorted URLs without duplicates. An empty string is an empty list.
pub(super) fn parse_list(text: &str) -> Result<Vec<Url>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let mut urls = text.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort_by_key(ToString::to_string);
    urls.dedup();
    Ok(urls)
}

/// Parses `name=url,name2=url2` into a list sorted by name. A repeated name has several URLs.
pub(crate) fn parse_map(text: &str) -> Result<Vec<(String, Vec<Url>)>, String> {
    let mut map = std::collections::BTreeMap::<String, Vec<Url>>::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        if name.is_empty() {
            return Err(format!("empty member name in {}", quote(pair)));
        }
        map.entry(name.to_owned()).or_default().push(parse(url)?);
    }
    for urls in map.values_mut() {
        urls.sort_by_key(ToString::to_string);
    }
    Ok(map.into_iter().collect())
}

/// Formats the list as etcd does.
pub fn join(urls: &[Url]) -> String {
    urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_match_go() {
        for (text, want) in [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://", "URL address does not have the form \"host:port\": http://"),
            ("http://127.0.0.1:1/", "URL must not contain a path: http://127.0.0.1:1/"),
            ("http://a:b", "parse \"http://a:b\": invalid port \":b\" after host"),
            ("http://1.1.1.1:1 # x", "parse \"http://1.1.1.1:1 \": invalid port \":1 \" after host"),
            ("127.0.0.1:2379", "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon"),
            ("localhost:1", "URL scheme must be http, https, unix, or unixs: localhost:1"),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name"),
            ("http://[::1", "parse \"http://[::1\": missing ']' in host"),
            (":", "parse \":\": missing protocol scheme"),
        ] {
            assert_eq!(parse(text), Err(want.to_owned()), "{text}");
        }
    }

    #[test]
    fn accepted_urls_keep_their_text() {
        for text in [
            "http://127.0.0.1:2379",
            "http://[::1]:2379",
            "https://a.b:1",
            "unix://localhost:1",
            "unix:///a/b",
        ] {
            assert_eq!(Url::parse(text).expect(text).to_string(), text);
        }
        assert_eq!(Url::parse("HTTP://a:1").expect("legal").to_string(), "http://a:1");
    }

    #[test]
    fn lists_are_sorted_and_unique() {
        let urls = parse_list("http://b:1, http://a:1,http://b:1").expect("legal");
        assert_eq!(join(&urls), "http://a:1,http://b:1");
        assert!(parse_list("http://a:1,").is_err());
        assert!(parse_list("").expect("legal").is_empty());
    }

    #[test]
    fn maps_merge_repeated_names() {
        let map = parse_map("b=http://b:1, a=http://a:2,a=http://a:1").expect("legal");
        assert_eq!(map[0].0, "a");
        assert_eq!(join(&map[0].1), "http://a:1,http://a:2");
        assert_eq!(map[1].0, "b");
        assert!(parse_map("x").is_err());
    }
}
