//! The plan file, which records the replacement in progress, and the lock against a second command.
//!
//! After the old member's removal, the cluster knows neither its name and URLs nor its own former size.
//!
//! Invariant: the file is replaced atomically, and is durable before the first change that it describes.

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cairn_core::types::ClusterId;
use serde::{Deserialize, Serialize};

use super::refusal;
use super::step::Replacement;
use super::survey::Survey;
use crate::error::Outcome;

const PREFIX: &str = "cairn-convert-";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) cluster: ClusterId,
    /// The command's endpoints, which may lead only to the member that has left.
    pub(super) endpoints: Vec<String>,
    /// The client URLs of each voter.
    pub(super) voters: Vec<Vec<String>>,
    pub(super) replacement: Replacement,
}

/// A cluster's plan file in the current directory.
#[derive(Debug)]
pub(super) struct PlanFile {
    pub(super) path: PathBuf,
    cluster: ClusterId,
}

/// Excludes other commands on this host from changing a cluster, until the result is dropped or the process ends.
pub(super) fn lock(cluster: ClusterId) -> Outcome<Option<OwnedFd>> {
    match cairn_platform::try_lock_name(&format!("{PREFIX}{cluster:x}")) {
        Err(TryLockError::WouldBlock) => {
            Err(refusal("another \"convert\" command on this host is changing the cluster; end it first"))
        }
        // A sandbox may forbid the lock.
        locked => Ok(locked.ok()),
    }
}

impl Plan {
    /// Returns the plan in the current directory that a command with the same endpoints has left.
    pub(super) fn find(endpoints: &[String]) -> Option<Self> {
        let names =
            std::fs::read_dir(".").ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let names = names.filter(|name| name.starts_with(PREFIX) && name.ends_with(".json"));
        names.filter_map(|name| Self::read(Path::new(&name)).ok()).find(|plan| plan.endpoints == endpoints)
    }

    fn read(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // The file decides where commands and credentials go.
        if file.metadata()?.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other("the file belongs to another user"));
        }
        Ok(serde_json::from_reader(io::BufReader::new(file))?)
    }
}

impl PlanFile {
    pub(super) fn of(cluster: ClusterId) -> Self {
        Self { path: format!("{PREFIX}{cluster:x}.json").into(), cluster }
    }

    /// Returns the recorded replacement, if there is a file.
    pub(super) fn read(&self) -> Outcome<Option<Replacement>> {
        let failed = |why: &dyn std::fmt::Display| {
            refusal(format!("cannot use the plan file {}: {why}; move it away", self.path.display()))
        };
        match Plan::read(&self.path) {
            Ok(plan) if plan.cluster == self.cluster => Ok(Some(plan.replacement)),
            Ok(plan) => Err(failed(&format!("it is for the cluster {:x}", plan.cluster))),
            Err(_) if !self.path.exists() => Ok(None),
            Err(error) => Err(failed(&error)),
        }
    }

    /// Returns the recorded replacement, if it is open.
    pub(super) fn read_open(&self, survey: &Survey) -> Outcome<Option<Replacement>> {
        Ok(self.read()?.filter(|replacement| replacement.is_open(survey)))
    }

    pub(super) fn write(&self, plan: &Plan) -> Outcome {
        let write = || -> io::Result<()> {
            let mut file = tempfile::Builder::new().prefix(PREFIX).tempfile_in(".")?;
            file.write_all(&serde_json::to_vec_pretty(plan)?)?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            File::open(".")?.sync_all()
        };
        write()
            .map_err(|error| refusal(format!("cannot write the plan file {}: {error}", self.path.display())))
    }

    /// Deletes the file. A file that remains does no harm, because its replacement is not open.
    pub(super) fn delete(&self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
