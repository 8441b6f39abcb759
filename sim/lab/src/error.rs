//! The errors that keep the lab from running or from reporting. None of them says anything about the user's program.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0} is not on the PATH; for a file in this directory, write ./{0}")]
    NotOnPath(String),
    #[error("{} lacks the permission to execute; add it with chmod +x, or name an interpreter first", .0.display())]
    NotExecutable(PathBuf),
    #[error("{} is a directory or a special file, and not a program", .0.display())]
    NotAFile(PathBuf),
    #[error("there is no server next to {}; name Cairn's or etcd's with --server", .0.display())]
    NoServer(PathBuf),
    #[error("{} is not a server of Cairn or of etcd 3.4 or later, according to its --version; a script must pass on \"$@\"", .0.display())]
    UnknownServer(PathBuf),
    #[error("{} --version {exit}\n{output}", server.display())]
    NoVersion { server: PathBuf, exit: cairn_machine::Exit, output: String },
    #[error("{} has files but no report of the lab; name an empty or a new directory with --report", .0.display())]
    ForeignDirectory(PathBuf),
    #[error("--replay names {0}, which this run does not have; see --copies and --members")]
    NoSuchHost(crate::fault::Host),
    #[error("--restart always needs --run-for, because the copies would never end")]
    EndlessRestarts,
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the simulator has failed in seed {seed}, which says nothing about the program: {message}")]
    Simulator { seed: u64, message: String },
}

impl Error {
    /// Returns a function that adds a path to an error.
    pub(crate) fn at(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.as_ref().to_owned(), source }
    }
}
