//! The URL of an archive.

use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

/// Where an archive is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `file:///PATH`
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX?region=REGION&endpoint=URL&addressing=virtual`
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The directory in the bucket, which may be empty.
        prefix: String,
        /// The region for signatures, and for Amazon's endpoint.
        region: String,
        /// The server's URL, unless the server is Amazon's.
        endpoint: Option<String>,
        /// Whether the host name includes the bucket's name.
        is_virtual: bool,
    },
}

impl FromStr for Location {
    type Err = String;

    /// The errors do not repeat the URL, because a mistaken one may contain a secret.
    fn from_str(url: &str) -> Result<Self, String> {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let rest = match url.trim().split_once("://") {
            Some(("file", path)) if path.starts_with('/') => return Ok(Self::Directory(decode(path).into())),
            Some(("s3", rest)) => rest,
            _ => return Err("the URL must be s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH".to_owned()),
        };
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_name = |text: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        };
        if !is_name(bucket) {
            return Err("s3:// must be followed by a bucket's name; the server belongs in ?endpoint=URL, and keys in \
                        --archive-credentials"
                .to_owned());
        }
        let (mut region, mut endpoint, mut is_virtual) = ("us-east-1".to_owned(), None, false);
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("region", name) if is_name(name) => name.clone_into(&mut region),
                ("endpoint", url) => endpoint = Some(check_endpoint(&decode(url))?),
                ("addressing", style @ ("path" | "virtual")) => is_virtual = style == "virtual",
                (name, _) => {
                    return Err(format!(
                        "the parameter {name:?} is invalid; the URL accepts region=NAME, endpoint=URL and addressing=virtual"
                    ));
                }
            }
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix: decode(prefix), region, endpoint, is_virtual })
    }
}

fn check_endpoint(url: &str) -> Result<String, String> {
    let has_scheme = url.starts_with("http://") || url.starts_with("https://");
    let has_valid_port =
        |uri: http::Uri| uri.port().is_some() || uri.authority().map(|it| it.as_str()) == uri.host();
    if has_scheme
        && !url.contains(['@', '?', '#'])
        && url.parse().is_ok_and(has_valid_port)
        && cairn_client::dial::Target::parse(url).is_ok()
    {
        return Ok(url.trim_end_matches('/').to_owned());
    }
    Err("the endpoint must be https://HOST[:PORT] or http://HOST[:PORT]".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_decoded_and_errors_hide_secrets() {
        assert_eq!("file:///a%20b".parse(), Ok(Location::Directory("/a b".into())));
        let expected = Location::S3 {
            bucket: "b".into(),
            prefix: "p/q".into(),
            region: "r".into(),
            endpoint: Some("http://h:1".into()),
            is_virtual: false,
        };
        assert_eq!("s3://b/p/q?region=r&endpoint=http%3A%2F%2Fh:1/".parse(), Ok(expected));
        for url in [
            "file://a",
            "/a",
            "s3://",
            "s3://a:SECRET@b",
            "s3://b?key=SECRET",
            "s3://b?endpoint=h:1",
            "s3://b?endpoint=http://h:99999",
            "s3://b?endpoint=http://a:SECRET@h",
        ] {
            assert!(!url.parse::<Location>().unwrap_err().contains("SECRET"), "{url}");
        }
    }
}
