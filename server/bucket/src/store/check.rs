//! Tries whether a member can use a store, and tells a wrong setting from a failure that may pass.

use std::io::{self, ErrorKind};

use cairn_archive::Error;

use super::Store;

/// An empty object that all members try to create. It is never deleted, so concurrent checks do not disturb each other.
const PROBE: &str = "probe";

/// Why a store is not usable.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The storage has responded, and needs other settings or permissions.
    #[error("{0}")]
    Refused(Error),
    /// A request has failed as it would during an outage, or the storage is full.
    #[error("{0}")]
    Failed(Error),
}

impl Store {
    /// Lists the archive, and opens one of its objects. Writes nothing.
    ///
    /// # Errors
    /// A request has failed, or the archive has other keys.
    pub async fn check_reading(&self) -> Result<(), CheckError> {
        self.backend.directories("").await.map_err(|error| self.classify("list", "", &error))?;
        cairn_archive::check_keys(self).await.map_err(|error| match error {
            Error::Locked(..) => CheckError::Refused(error),
            _ => CheckError::Failed(error),
        })
    }

    /// Checks that the storage creates an object, and refuses to replace it.
    ///
    /// # Errors
    /// A request has failed, or the object was replaced.
    pub async fn check_writing(&self) -> Result<(), CheckError> {
        for _ in 0..2 {
            match self.backend.create(PROBE, self.keys.seal(PROBE, &[])).await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
                Err(error) => return Err(self.classify("create", PROBE, &error)),
            }
        }
        let text = "the storage server ignores conditional writes (If-None-Match), which the archive needs";
        Err(CheckError::Refused(Error::Refused(text.to_owned())))
    }

    fn classify(&self, verb: &str, name: &str, error: &io::Error) -> CheckError {
        let described = self.backend.unavailable(verb, name, error);
        match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::NotADirectory | ErrorKind::ReadOnlyFilesystem => {
                CheckError::Refused(described)
            }
            _ => CheckError::Failed(described),
        }
    }
}
