//! The harness's error type.

use std::fmt;

/// A result whose error is the harness's [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// A failure, described for the person who runs the test.
///
/// `Debug` prints the same text as `Display`, so that a log excerpt stays readable after `unwrap`.
#[derive(Clone, PartialEq, Eq)]
pub struct Error(String);

impl Error {
    /// Creates an error with this message.
    pub fn new(message: impl fmt::Display) -> Self {
        Self(message.to_string())
    }

    /// Appends further lines to the message, such as the end of a log.
    #[must_use]
    pub fn with(self, details: impl fmt::Display) -> Self {
        Self(format!("{self}\n{details}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::new(error)
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(error)
    }
}

/// Converts any error into an [`Error`] that names the failed operation.
pub(crate) trait Context<T> {
    fn context(self, operation: impl fmt::Display) -> Result<T>;
}

impl<T, E: fmt::Display> Context<T> for std::result::Result<T, E> {
    fn context(self, operation: impl fmt::Display) -> Result<T> {
        self.map_err(|error| Error(format!("{operation}: {error}")))
    }
}
