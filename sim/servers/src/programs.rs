//! The executables that a run starts.

use std::path::{Path, PathBuf};

use cairn_machine::Program;

/// The variables that programs inherit: the switches of an injected bug and of a mutant, and the files for coverage.
const INHERITED: [&str; 4] = ["CAIRN_BUG", "CAIRN_MUTANT", "CAIRN_REACHED", "LLVM_PROFILE_FILE"];

/// The executables of a run. Seeds use the optional programs only if they are given.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The directory with `cairn`, `cairnctl` and `cairn-guest`.
    pub directory: PathBuf,
    /// The server of the previous release.
    pub previous: Option<PathBuf>,
    /// The server of etcd 3.7.
    pub etcd: Option<PathBuf>,
    /// The server of etcd 3.4.
    pub old_etcd: Option<PathBuf>,
    /// The server that every member runs, under the settings and the events that both servers support.
    pub only: Option<Server>,
    /// The variables of all processes.
    pub env: Vec<(String, String)>,
}

/// One of the two servers that can run the same seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Server {
    /// This release.
    Cairn,
    /// The server of `--etcd`.
    Etcd,
}

impl Programs {
    /// Returns the programs in a directory, or else builds those of the workspace.
    ///
    /// # Errors
    /// The build fails.
    pub fn find(directory: Option<PathBuf>) -> Result<Self, String> {
        let built = || cairn_harness::programs::guest().map(|path| path.with_file_name(""));
        let directory = directory.map_or_else(built, Ok).map_err(|error| error.to_string())?;
        let env = INHERITED
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?)))
            .collect();
        Ok(Self { directory, previous: None, etcd: None, old_etcd: None, only: None, env })
    }

    /// Makes the servers shrink their segments and queues.
    #[must_use]
    pub fn in_miniature(mut self) -> Self {
        self.env.push(("SIMULATE_CAIRN_IN_MINIATURE".to_owned(), "1".to_owned()));
        self
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let own = ["cairn", "cairnctl", "cairn-guest"].map(|name| self.directory.join(name));
        let missing = own
            .iter()
            .chain(&self.previous)
            .chain(&self.etcd)
            .chain(&self.old_etcd)
            .find(|path| !path.is_file());
        missing.map_or(Ok(()), |path| Err(format!("{} is not a file", path.display())))
    }

    /// Returns a command with a program of the directory, or with an absolute path. No argument may contain a space.
    pub fn command(&self, program: impl AsRef<Path>, args: &str) -> Program {
        Program {
            launcher: self.directory.join("cairn-guest"),
            path: self.directory.join(program),
            args: args.split_whitespace().map(str::to_owned).collect(),
            env: self.env.clone(),
        }
    }
}

/// Returns whether a database has bbolt's magic number, and therefore needs etcd or a takeover.
pub fn is_etcd_database(database: &[u8]) -> bool {
    database.get(16..20) == Some(&0xED0C_DAED_u32.to_le_bytes())
}
