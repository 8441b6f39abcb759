//! The storage of an archive, and the errors of all work on it.

use bytes::Bytes;
use cairn_core::error::Fatal;
use cairn_core::record::UnixMicros;

/// The result of work on an archive.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason why work on an archive has failed. The first field of an object's error is its name.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A request has failed. It may still take effect, at any later time.
    #[error("{0}")]
    Unavailable(String),
    /// The bucket has no room for a new object.
    #[error("{0}")]
    Full(String),
    /// The object does not exist.
    #[error("the object {0} is missing")]
    Missing(String),
    /// The object exists, or another request is creating it.
    #[error("the bucket reports a conflict for the object {0}")]
    Exists(String),
    /// The object is truncated or altered.
    #[error("the object {0} is damaged: {1}")]
    Damaged(String, String),
    /// The object needs another key or a later release.
    #[error("the object {0} cannot be opened: {1}")]
    Locked(String, String),
    /// The storage keeps the object, but offline.
    #[error("the object {0} is in cold storage, and must be thawed before it can be read")]
    Cold(String),
    /// A replay needs an unreadable segment. The second field describes the last state before it.
    #[error("{0}; the replay ends with {1}")]
    Interrupted(Box<Error>, String),
    /// The archive does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// A database has failed.
    #[error("{0}")]
    Database(Fatal),
}

impl Error {
    /// Returns whether the error concerns one object, and would recur.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged(..) | Self::Locked(..) | Self::Cold(_))
    }

    /// Returns whether an object is lost for every reader, so that later points need a new base.
    pub fn needs_new_base(&self) -> bool {
        match self {
            Self::Interrupted(cause, _) => cause.needs_new_base(),
            error => matches!(error, Self::Missing(_) | Self::Damaged(..) | Self::Cold(_)),
        }
    }
}

impl From<Fatal> for Error {
    fn from(fatal: Fatal) -> Self {
        Self::Database(fatal)
    }
}

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The name, relative to the listed directory.
    pub name: String,
    /// When the object was created, on the bucket's clock.
    pub created: UnixMicros,
}

/// Named objects that never change. Slashes divide the names into directories. Every call ends within a bounded time.
pub trait Bucket {
    /// Creates an object atomically, or fails with [`Error::Exists`].
    async fn create(&self, name: &str, data: Bytes) -> Result<()>;

    /// Returns exactly the data with which this name was created.
    async fn get(&self, name: &str) -> Result<Bytes>;

    /// Returns all objects below a directory, sorted by name.
    async fn objects(&self, directory: &str) -> Result<Vec<Entry>>;

    /// Returns the sorted names of the directories directly below a directory. Some of them may be empty.
    async fn directories(&self, directory: &str) -> Result<Vec<String>>;

    /// Deletes objects in any order. A missing object is not an error.
    async fn delete(&self, names: &[String]) -> Result<()>;

    /// Announces the next calls of [`Bucket::get`].
    fn read_ahead(&self, _names: impl Iterator<Item = String>) {}
}
