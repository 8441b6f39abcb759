//! The error type of the load generator and the comparison.

/// The reason why a load cannot run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The options are invalid.
    #[error("{0}")]
    Options(String),
    /// A step failed for the given reason.
    #[error("{0}")]
    Failed(String),
    /// A server could not be started or controlled.
    #[error(transparent)]
    Harness(#[from] cairn_harness::Error),
    /// A connection could not be opened.
    #[error("cannot connect to {endpoint}: {text}; is the server running?")]
    Connect {
        /// The address.
        endpoint: String,
        /// The error message.
        text: String,
    },
    /// A request that prepares the load failed.
    #[error("{doing} failed: {status}")]
    Prepare {
        /// A description of the step.
        doing: &'static str,
        /// The server's error.
        status: Box<tonic::Status>,
    },
    /// An operation on a local process or file failed.
    #[error("{doing}: {source}")]
    Io {
        /// A description of the step.
        doing: String,
        /// The error.
        source: std::io::Error,
    },
}

impl BenchError {
    /// Returns a `map_err` adapter for requests that prepare a load.
    pub fn prepare(doing: &'static str) -> impl FnOnce(tonic::Status) -> Self {
        move |status| Self::Prepare { doing, status: Box::new(status) }
    }

    /// Returns a `map_err` adapter for system calls.
    pub fn io(doing: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { doing: doing.into(), source }
    }
}
