//! A server binary that may be Cairn or etcd.

use std::path::PathBuf;

use crate::{Result, programs};

/// A server binary, for scenarios that run against both servers and expect more of Cairn.
#[derive(Clone, Debug)]
pub struct Binary {
    /// The path of the binary.
    pub path: PathBuf,
    /// Whether the binary is Cairn.
    pub cairn: bool,
}

impl Binary {
    /// Identifies the binary at `path` by its `--version` output.
    ///
    /// # Errors
    /// The binary does not run.
    pub fn at(path: PathBuf) -> Result<Self> {
        let version = programs::output(programs::command(&path).arg("--version"))?;
        Ok(Self { path, cairn: version.contains("Cairn") })
    }

    /// Returns the server under test. See [`programs::cairn`].
    ///
    /// # Errors
    /// The binary is missing or does not run.
    pub fn under_test() -> Result<Self> {
        Self::at(programs::cairn()?)
    }

    /// Returns the `etcd` on the `PATH`.
    ///
    /// # Errors
    /// The binary is missing or does not run.
    pub fn etcd() -> Result<Self> {
        Self::at(programs::etcd()?)
    }

    /// Returns `cairn` or `etcd`, for the names of figures.
    pub fn label(&self) -> &'static str {
        if self.cairn { "cairn" } else { "etcd" }
    }
}
