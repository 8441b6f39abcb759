//! The URL of an archive.

use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use url::Url;

/// Where an archive is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `file:///PATH`
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX?region=REGION&endpoint=URL&addressing=virtual&proxy=env`
    S3(S3Location),
}

/// A directory in a bucket, and the way to its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    pub(crate) bucket: String,
    /// The directory in the bucket, which may be empty.
    pub(crate) prefix: String,
    /// The region for signatures, and for Amazon's endpoint.
    pub(crate) region: String,
    /// The server's URL, unless the server is Amazon's.
    pub(crate) endpoint: Option<String>,
    /// Whether the host name includes the bucket's name.
    pub(crate) is_virtual: bool,
    /// Whether the proxy variables apply.
    pub(crate) uses_proxy: bool,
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
        let mut location = S3Location {
            bucket: bucket.to_owned(),
            prefix: decode(prefix),
            region: "us-east-1".to_owned(),
            endpoint: None,
            is_virtual: false,
            uses_proxy: false,
        };
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("region", name) if is_name(name) => name.clone_into(&mut location.region),
                ("endpoint", url) => location.endpoint = Some(normalise_endpoint(&decode(url))?),
                ("addressing", style @ ("path" | "virtual")) => location.is_virtual = style == "virtual",
                ("proxy", "env") => location.uses_proxy = true,
                (name, _) => {
                    return Err(format!(
                        "the parameter {name:?} is invalid; the URL accepts region=NAME, endpoint=URL, addressing=virtual \
                         and proxy=env"
                    ));
                }
            }
        }
        if let Some(url) = location.endpoint.as_mut().filter(|_| location.is_virtual) {
            let with_bucket = normalise_endpoint(&url.replacen("://", &format!("://{bucket}."), 1));
            *url = with_bucket.map_err(|_| "addressing=virtual needs an endpoint with a host name")?;
        }
        Ok(Self::S3(location))
    }
}

fn normalise_endpoint(text: &str) -> Result<String, String> {
    let is_valid = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && text.contains("://")
            && !text.contains(['@', '?', '#'])
            && cairn_client::dial::Target::parse(url.as_str()).is_ok()
    };
    match Url::parse(text).ok().filter(is_valid) {
        Some(url) => Ok(url.as_str().trim_end_matches('/').to_owned()),
        None => Err("the endpoint must be https://HOST[:PORT] or http://HOST[:PORT]".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_decoded_and_errors_hide_secrets() {
        assert_eq!("file:///a%20b".parse(), Ok(Location::Directory("/a b".into())));
        let expected = Location::S3(S3Location {
            bucket: "b".into(),
            prefix: "p/q".into(),
            region: "r".into(),
            endpoint: Some("http://h:1".into()),
            is_virtual: false,
            uses_proxy: false,
        });
        assert_eq!("s3://b/p/q?region=r&endpoint=http%3A%2F%2Fh:1/".parse(), Ok(expected));
        for url in [
            "file://a",
            "/a",
            "s3://",
            "s3://a:SECRET@b",
            "s3://b?key=SECRET",
            "s3://b?endpoint=h:1",
            "s3://b?endpoint=http://h:99999",
            "s3://b?endpoint=http://127.0.0.1&addressing=virtual",
            "s3://b?proxy=http://a:SECRET@h",
            "s3://b?endpoint=http://a:SECRET@h",
        ] {
            assert!(!url.parse::<Location>().unwrap_err().contains("SECRET"), "{url}");
        }
    }
}
