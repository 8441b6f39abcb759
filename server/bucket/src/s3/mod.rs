//! The objects of an archive in S3, on top of `object_store`.
//!
//! `transport` sends the requests, `proxy` chooses their route, and `listing` removes foreign names from the responses.
//! `failure` classifies the errors, and `retry` repeats requests.

mod failure;
mod listing;
mod proxy;
mod retry;
#[cfg(test)]
mod tests;
mod transport;

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_archive::Entry;
use cairn_client::dial::Dialer;
use http::StatusCode;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ListResult, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig};

pub(crate) use self::failure::COLD;
use self::proxy::Proxies;
pub(crate) use self::retry::Report;
use self::retry::Retries;
use self::transport::Transport;
use crate::credentials::CredentialSource;
use crate::location::S3Location;

/// A directory in a bucket. An error has the kind `NotFound` or `AlreadyExists` only if the server says so.
#[derive(Debug)]
pub(crate) struct S3 {
    root: Path,
    plain: AmazonS3,
    /// Adds a checksum header to each upload.
    checksummed: AmazonS3,
    /// Whether the last successful upload was a plain one.
    omits_checksum: AtomicBool,
    retries: Retries,
}

impl S3 {
    /// `variable` reads the environment. With `report`, requests wait for a busy server.
    pub(crate) fn open(
        location: &S3Location,
        source: &CredentialSource,
        dialer: Dialer,
        variable: impl Fn(&str) -> Option<String>,
        report: Option<Report>,
    ) -> Result<Self, String> {
        let S3Location { bucket, prefix, region, endpoint, is_virtual, uses_proxy } = location;
        let root = Path::parse(prefix).map_err(|error| format!("the archive's path is invalid: {error}"))?;
        let is_tls = endpoint.as_ref().is_none_or(|url| url.starts_with("https:"));
        let proxies = if *uses_proxy { Proxies::read(&variable, is_tls)? } else { Proxies::default() };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region)
            .with_virtual_hosted_style_request(*is_virtual)
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        if let Some(url) = endpoint {
            builder = builder.with_endpoint(url);
        }
        let build = |builder: AmazonS3Builder, proxies: &Proxies| {
            let transport = Transport { dialer: dialer.clone(), proxies: proxies.clone() };
            builder.with_http_connector(transport).build().map_err(|error| error.to_string())
        };

        // A proxy must not see the credentials of a service on this host, and would get those of its own host.
        let credential_proxies = if source.is_remote() { &proxies } else { &Proxies::default() };
        let with_source = source.configure(builder.clone(), variable);
        let with_source = with_source.map_err(|error| format!("--archive-credentials: {error}"))?;
        let builder = builder.with_credentials(build(with_source, credential_proxies)?.credentials().clone());
        Ok(Self {
            root,
            plain: build(builder.clone(), &proxies)?,
            checksummed: build(builder.with_checksum_algorithm(Checksum::SHA256), &proxies)?,
            omits_checksum: AtomicBool::new(false),
            retries: Retries::new(report),
        })
    }

    pub(crate) fn path(&self, name: &str) -> Path {
        self.root.parts().chain(Path::from(name).parts()).collect()
    }

    pub(crate) async fn create(&self, name: &str, data: Bytes) -> io::Result<()> {
        let path = self.path(name);
        self.retries.run("create", &path, || self.upload(&path, &data)).await
    }

    pub(crate) async fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        let path = self.path(name);
        let download = || async { self.plain.get(&path).await?.bytes().await };
        self.retries.run("read", &path, download).await.map(Vec::from)
    }

    pub(crate) async fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        self.retries.run("delete", &path, || self.plain.delete(&path)).await
    }

    pub(crate) async fn objects(&self, directory: &str) -> io::Result<Vec<Entry>> {
        let path = self.path(directory);
        let mut entries = Vec::new();
        let add = |page: ListResult| {
            for object in page.objects {
                let name =
                    object.location.prefix_match(&path).into_iter().flatten().collect::<Path>().to_string();
                if !name.is_empty() {
                    entries.push(Entry { name, created: object.last_modified.timestamp_micros() });
                }
            }
        };
        self.list(&path, PaginatedListOptions::default(), add).await?;
        Ok(entries)
    }

    pub(crate) async fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
        let add = |page: ListResult| {
            names.extend(page.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned));
        };
        self.list(&self.path(directory), options, add).await?;
        Ok(names)
    }

    /// Amazon requires the checksum header under Object Lock, and some other servers refuse it. Either form has the
    /// payload's hash in its signature.
    async fn upload(&self, path: &Path, data: &Bytes) -> object_store::Result<()> {
        let put = |omits_checksum: bool| async move {
            let client = if omits_checksum { &self.plain } else { &self.checksummed };
            let result = client.put_opts(path, data.clone().into(), PutMode::Create.into()).await;
            result.map(|_| self.omits_checksum.store(omits_checksum, Ordering::Relaxed))
        };
        let is_refused = |result: &object_store::Result<()>| {
            let status = result.as_ref().err().and_then(failure::status);
            matches!(status, Some(StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED))
        };
        let omits_checksum = self.omits_checksum.load(Ordering::Relaxed);
        let first = put(omits_checksum).await;
        if !is_refused(&first) {
            return first;
        }
        let second = put(!omits_checksum).await;
        if is_refused(&second) { first } else { second }
    }

    /// Repeats only the page that has failed.
    async fn list(
        &self,
        path: &Path,
        mut options: PaginatedListOptions,
        mut add: impl FnMut(ListResult),
    ) -> io::Result<()> {
        let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
        loop {
            let request = || self.plain.list_paginated(prefix.as_deref(), options.clone());
            let page = self.retries.run("list", path, request).await.map_err(|error| match error.kind() {
                ErrorKind::NotFound => io::Error::other(format!(
                    "{error} (the bucket must exist, and the endpoint must not name it)"
                )),
                _ => error,
            })?;
            add(page.result);
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(());
            }
        }
    }
}
