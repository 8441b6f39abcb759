//! An encrypted continuous archive for a test, with the flags of the server and of `cairnctl`.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::{Result, S3Server, poll, programs};

/// An archive and its key. Dropping it deletes both.
#[derive(Debug)]
pub struct Archive {
    /// The archive's URL.
    pub url: String,
    /// The server, unless the archive is a directory.
    pub s3: Option<S3Server>,
    cairnctl: PathBuf,
    directory: TempDir,
}

impl Archive {
    /// Prepares an archive in the directory `archive` below [`Self::path`], or on an S3 server.
    ///
    /// # Errors
    /// A file cannot be created, or `cairnctl` is missing.
    pub fn new(s3: Option<S3Server>) -> Result<Self> {
        let directory = TempDir::with_prefix("cairn-archive-")?;
        std::fs::write(directory.path().join("key"), "5a".repeat(32))?;
        let url = s3
            .as_ref()
            .map_or_else(|| format!("file://{}/archive", directory.path().display()), |s3| s3.url.clone());
        Ok(Self { url, s3, cairnctl: programs::cairnctl()?, directory })
    }

    /// Returns a path in the temporary directory, which has the file `key`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the flags that make a member use the archive.
    pub fn server_flags(&self) -> Vec<String> {
        self.access_flags().chain([format!("--archive-url={}", self.url)]).collect()
    }

    /// Returns `cairnctl backup SUBCOMMAND URL`.
    pub fn command(&self, subcommand: &str) -> Command {
        let mut command = programs::command(&self.cairnctl);
        command.args(["backup", subcommand, &self.url]).args(self.access_flags());
        command
    }

    /// Waits until the last listed period reaches a revision.
    ///
    /// # Errors
    /// That takes longer than [`crate::TIMEOUT`].
    pub fn wait_for(&self, revision: i64) -> Result<()> {
        poll(&format!("revision {revision} in the archive"), || {
            let listed = programs::output(&mut self.command("list")).ok()?;
            (listed.split_whitespace().last()?.parse::<i64>().ok()? >= revision).then_some(())
        })
    }

    fn access_flags(&self) -> impl Iterator<Item = String> {
        let credentials =
            self.s3.iter().map(|s3| format!("--archive-credentials=file:{}", s3.credentials.display()));
        credentials.chain([format!("--archive-key-file={}", self.path("key").display())])
    }
}
