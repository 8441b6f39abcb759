//! The bucket of an archive: sealed objects in a directory or in S3.

mod check;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_archive::{Bucket, Entry, Error, Result};
use cairn_client::dial::Dialer;
use cairn_client::tls::{Connector, TlsOptions};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::task::JoinHandle;

pub use self::check::CheckError;
use crate::directory::Directory;
use crate::s3::{COLD, Report, S3};
use crate::seal::Keys;
use crate::{CredentialSource, Location};

/// The number of concurrent downloads and deletions.
const CONCURRENCY: usize = 8;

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
    backend: Backend,
    keys: Arc<Keys>,
    downloads: Mutex<BTreeMap<String, JoinHandle<Result<Bytes>>>>,
}

#[derive(Clone, Debug)]
enum Backend {
    Directory(Directory),
    S3(Arc<S3>),
}

/// Returns a number for a unique name.
pub fn random() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    u64::from_le_bytes(bytes)
}

impl Store {
    /// Reads the keys, the credentials and the CAs. A failed request fails its call.
    ///
    /// # Errors
    /// A file or a setting is unusable. The message names its flag.
    pub fn open(options: &StoreOptions) -> std::result::Result<Self, String> {
        Self::new(options, None)
    }

    /// Like [`Self::open`], but a call waits through throttling and outages of S3, and passes the reason to `report`.
    ///
    /// # Errors
    /// A file or a setting is unusable. The message names its flag.
    pub fn open_patient(options: &StoreOptions, report: fn(&str)) -> std::result::Result<Self, String> {
        Self::new(options, Some(report))
    }

    fn new(options: &StoreOptions, report: Option<Report>) -> std::result::Result<Self, String> {
        let keys = options.key_file.as_deref().map(Keys::read).transpose();
        let keys = keys.map_err(|error| format!("--archive-key-file: {error}"))?.unwrap_or_default();
        let backend = match &options.location {
            Location::Directory(path) => Backend::Directory(Directory(path.clone())),
            Location::S3(location) => {
                let source = options.credentials.as_ref().ok_or_else(|| {
                    format!("an s3:// URL needs --archive-credentials: {}", CredentialSource::NAMES)
                })?;
                let variable = |name: &str| std::env::var(name).ok();
                Backend::S3(S3::open(location, source, dialer(options)?, variable, report)?.into())
            }
        };
        Ok(Self { backend, keys: keys.into(), downloads: Mutex::default() })
    }

    fn download(&self, name: &str) -> impl Future<Output = Result<Bytes>> + use<> {
        let backend = self.backend.clone();
        let keys = self.keys.clone();
        let name = name.to_owned();
        async move {
            let read = match &backend {
                Backend::Directory(files) => blocking(files, &name, Directory::get).await,
                Backend::S3(s3) => s3.get(&name).await,
            };
            match read {
                Ok(sealed) => keys.open(&name, sealed).map(Bytes::from),
                Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::Missing(name)),
                Err(error) => Err(backend.unavailable("read", &name, &error)),
            }
        }
    }

    fn downloads(&self) -> MutexGuard<'_, BTreeMap<String, JoinHandle<Result<Bytes>>>> {
        self.downloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn delete_one(&self, name: &str) -> Result<()> {
        let deleted = match &self.backend {
            Backend::Directory(files) => blocking(files, name, Directory::delete).await,
            Backend::S3(s3) => s3.delete(name).await,
        };
        match deleted {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(self.backend.unavailable("delete", name, &error))
            }
            _ => Ok(()),
        }
    }
}

impl Bucket for Store {
    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        let created = self.backend.create(name, self.keys.seal(name, &data)).await;
        created.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Error::Exists(name.to_owned()),
            _ => self.backend.unavailable("create", name, &error),
        })
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let started = self.downloads().remove(name);
        match started {
            Some(download) => {
                download.await.map_err(|error| self.backend.unavailable("read", name, &error.into()))?
            }
            None => self.download(name).await,
        }
    }

    async fn objects(&self, directory: &str) -> Result<Vec<Entry>> {
        let listed = match &self.backend {
            Backend::Directory(files) => blocking(files, directory, Directory::objects).await,
            Backend::S3(s3) => s3.objects(directory).await,
        };
        let mut entries = listed.map_err(|error| self.backend.unavailable("list", directory, &error))?;
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        entries.dedup_by(|one, other| one.name == other.name);
        Ok(entries)
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        let listed = self.backend.directories(directory).await;
        let mut names = listed.map_err(|error| self.backend.unavailable("list", directory, &error))?;
        names.sort();
        names.dedup();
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

impl Backend {
    async fn create(&self, name: &str, sealed: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Directory(files) => {
                blocking(files, name, move |files, name| files.create(name, &sealed, random())).await
            }
            Self::S3(s3) => s3.create(name, sealed.into()).await,
        }
    }

    async fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        match self {
            Self::Directory(files) => blocking(files, directory, Directory::directories).await,
            Self::S3(s3) => s3.directories(directory).await,
        }
    }

    fn unavailable(&self, verb: &str, name: &str, error: &io::Error) -> Error {
        let path = match self {
            Self::Directory(files) => files.0.join(name).display().to_string(),
            Self::S3(s3) => format!("/{}", s3.path(name)),
        };
        let text = format!("cannot {verb} {path}: {error}");
        match (self, error.kind()) {
            (Self::S3(_), COLD) => Error::Cold(name.to_owned()),
            (_, ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => Error::Full(text),
            _ => Error::Unavailable(text),
        }
    }
}

async fn blocking<T: Send + 'static>(
    files: &Directory,
    name: &str,
    call: impl FnOnce(&Directory, &str) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let files = files.clone();
    let name = name.to_owned();
    tokio::task::spawn_blocking(move || call(&files, &name)).await?
}

fn dialer(options: &StoreOptions) -> std::result::Result<Dialer, String> {
    if options.ca_file.is_none() {
        return Ok(Dialer::default());
    }
    let tls =
        Connector::open(&TlsOptions { trusted_ca_file: options.ca_file.clone(), ..TlsOptions::default() });
    tls.map(Dialer::from).map_err(|error| format!("--archive-ca-file: {error}"))
}
