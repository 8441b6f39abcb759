//! The bucket of an archive, on top of `object_store`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_archive::{Bucket, Entry, Error, Result};
use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::task::JoinHandle;

use crate::http::Transport;
use crate::seal::Keys;
use crate::{CredentialSource, Location};

/// The number of concurrent downloads and deletions.
const CONCURRENCY: usize = 8;
/// The length to which the body of an error response is cut.
const MESSAGE_CHARS_MAX: usize = 400;

/// The flags that give access to an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// The archive's URL.
    pub location: Location,
    /// The file with the keys; `None` if the archive is not encrypted.
    pub key_file: Option<PathBuf>,
    /// The source of the credentials, which S3 requires.
    pub credentials: Option<CredentialSource>,
    /// The CAs of the storage server; `None` for the system's CAs.
    pub ca_file: Option<PathBuf>,
}

/// An open archive. Use it on one runtime only, because its connections belong to that runtime.
#[derive(Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    root: Path,
    directory: Option<PathBuf>,
    keys: Arc<Keys>,
    downloads: Mutex<BTreeMap<String, JoinHandle<Result<Bytes>>>>,
}

/// Returns a number for a unique name.
pub fn random() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    u64::from_le_bytes(bytes)
}

impl Store {
    /// Reads the keys, the credentials and the CAs. A failed request to S3 is repeated up to `retries` times.
    ///
    /// # Errors
    /// A file or a setting is unusable. The message names its flag.
    pub fn open(options: &StoreOptions, retries: usize) -> std::result::Result<Self, String> {
        let keys = options.key_file.as_deref().map(Keys::read).transpose();
        let keys = keys.map_err(|error| format!("--archive-key-file: {error}"))?.unwrap_or_default();
        let (objects, root, directory): (Arc<dyn ObjectStore>, _, _) = match &options.location {
            Location::Directory(path) => {
                let files = LocalFileSystem::new().with_fsync(true);
                (Arc::new(files), Path::from_absolute_path(path), Some(path.clone()))
            }
            Location::S3 { bucket, prefix, region, endpoint, is_virtual } => {
                let mut builder = AmazonS3Builder::new()
                    .with_bucket_name(bucket)
                    .with_region(region)
                    .with_virtual_hosted_style_request(*is_virtual)
                    .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
                    .with_retry(RetryConfig { max_retries: retries, ..RetryConfig::default() })
                    .with_http_connector(Transport(dialer(options)?));
                if let Some(url) = endpoint {
                    let host = if *is_virtual { format!("://{bucket}.") } else { "://".to_owned() };
                    builder = builder.with_endpoint(url.replacen("://", &host, 1));
                }
                let source = options.credentials.as_ref();
                let source = source.ok_or_else(|| {
                    format!("an s3:// URL needs --archive-credentials: {}", CredentialSource::NAMES)
                })?;
                let builder = source.configure(builder, |name| std::env::var(name).ok());
                let builder = builder.map_err(|error| format!("--archive-credentials: {error}"))?;
                (Arc::new(builder.build().map_err(|error| error.to_string())?), Path::parse(prefix), None)
            }
        };
        let root = root.map_err(|error| format!("the archive's path is invalid: {error}"))?;
        Ok(Self { objects, root, directory, keys: keys.into(), downloads: Mutex::default() })
    }

    fn path(&self, name: &str) -> Path {
        self.root.parts().chain(Path::from(name).parts()).collect()
    }

    fn download(&self, name: &str) -> impl Future<Output = Result<Bytes>> + use<> {
        let (objects, keys, path, name) =
            (self.objects.clone(), self.keys.clone(), self.path(name), name.to_owned());
        async move {
            match async { objects.get(&path).await?.bytes().await }.await {
                Ok(sealed) => keys.open(&name, sealed.into()).map(Bytes::from),
                Err(object_store::Error::NotFound { .. }) => Err(Error::Missing(name)),
                Err(error) => Err(unavailable("read", &path, &error)),
            }
        }
    }

    fn downloads(&self) -> MutexGuard<'_, BTreeMap<String, JoinHandle<Result<Bytes>>>> {
        self.downloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn delete_one(&self, name: &str) -> Result<()> {
        let path = self.path(name);
        match self.objects.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(unavailable("delete", &path, &error)),
        }
        if let Some(root) = &self.directory {
            for directory in root.join(name).ancestors().skip(1).take_while(|directory| directory != root) {
                if tokio::fs::remove_dir(directory).await.is_err() {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Bucket for Store {
    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        let path = self.path(name);
        if let Some(root) = &self.directory {
            // The library would make the cluster's directory readable by everyone.
            let created = tokio::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(root.join(name.split('/').next().unwrap_or_default()))
                .await;
            created.map_err(|error| unavailable("create", &self.root, &error))?;
        }
        match self.objects.put_opts(&path, self.keys.seal(name, &data).into(), PutMode::Create.into()).await {
            Ok(_) => Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) => Err(Error::Exists(name.to_owned())),
            Err(error) => Err(unavailable("create", &path, &error)),
        }
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let started = self.downloads().remove(name);
        match started {
            Some(download) => {
                download.await.map_err(|error| unavailable("read", &self.path(name), &error))?
            }
            None => self.download(name).await,
        }
    }

    async fn objects(&self, directory: &str) -> Result<Vec<Entry>> {
        let (path, mut entries) = (self.path(directory), Vec::new());
        let mut listing = self.objects.list(Some(&path));
        while let Some(object) =
            listing.try_next().await.map_err(|error| unavailable("list", &path, &error))?
        {
            let name =
                object.location.prefix_match(&path).into_iter().flatten().collect::<Path>().to_string();
            if !name.is_empty() {
                entries.push(Entry { name, created: object.last_modified.timestamp_micros() });
            }
        }
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        entries.dedup_by(|one, other| one.name == other.name);
        Ok(entries)
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        let path = self.path(directory);
        let listing = self.objects.list_with_delimiter(Some(&path)).await;
        let found = listing.map_err(|error| unavailable("list", &path, &error))?.common_prefixes;
        let mut names: Vec<String> = found.iter().filter_map(Path::filename).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    async fn delete(&self, names: &[String]) -> Result<()> {
        futures::stream::iter(names)
            .map(|name| self.delete_one(name))
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    fn read_ahead(&self, names: impl Iterator<Item = String>) {
        let mut downloads = self.downloads();
        let mut earlier = std::mem::take(&mut *downloads);
        for name in names.take(CONCURRENCY) {
            let download = earlier.remove(&name).unwrap_or_else(|| tokio::spawn(self.download(&name)));
            downloads.insert(name, download);
        }
        earlier.values().for_each(JoinHandle::abort);
    }
}

fn dialer(options: &StoreOptions) -> std::result::Result<Dialer, String> {
    if options.ca_file.is_none() {
        return Ok(Dialer::default());
    }
    let tls =
        Connector::open(&TlsOptions { trusted_ca_file: options.ca_file.clone(), ..TlsOptions::default() });
    tls.map(Dialer::from).map_err(|error| format!("--archive-ca-file: {error}"))
}

/// Describes a failure by its root cause. The outer errors quote URLs, and the body of an S3 error quotes the request;
/// both may contain a token.
fn unavailable(verb: &str, path: &Path, error: &(dyn std::error::Error + 'static)) -> Error {
    let cause =
        std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string();
    let field = |name| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let cause = field("Code")
        .map_or(cause.clone(), |code| format!("{code}: {}", field("Message").unwrap_or_default()));
    let cause: String =
        cause.chars().take(MESSAGE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    Error::Unavailable(format!("cannot {verb} /{path}: {cause}"))
}
