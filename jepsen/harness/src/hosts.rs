//! The hosts of a cluster, as the command of `cairnctl convert run --exec` sees them.
//!
//! The command has the shape of the manual's example. Where that calls `systemctl`, this one leaves a request in a file
//! and waits for the test, which owns the processes.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{Cluster, Error, Result};

const HOOK: &str = r#"set -e
cd "$(dirname "$0")"
if env | grep -E '^ETCD(CTL)?_'; then exit 1; fi
case $CONVERT_ACTION in
check) "./$CONVERT_PROGRAM" --version ;;
stop | start)
  printf '%s\n' "$CONVERT_ACTION" "$CONVERT_PROGRAM" "$CONVERT_NAME" "$CONVERT_INITIAL_CLUSTER" >request.new
  # A second request means that two commands run at once.
  ln request.new request
  rm request.new
  while [ -e request ]; do sleep 0.02; done ;;
esac
"#;

/// Stops and starts the members of a cluster on request.
#[derive(Debug)]
pub struct Hosts {
    directory: PathBuf,
    /// The flags that only Cairn gets.
    cairn_flags: Vec<String>,
}

impl Hosts {
    /// Writes the command into the cluster's directory.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn new(cluster: &Cluster, cairn: &Path, etcd: &Path, cairn_flags: Vec<String>) -> Result<Self> {
        let hosts = Self { directory: cluster.directory().join("hosts"), cairn_flags };
        fs::create_dir(&hosts.directory)?;
        fs::write(hosts.directory.join("hook"), HOOK)?;
        hosts.install("cairn", cairn)?;
        hosts.install("etcd", etcd)?;
        Ok(hosts)
    }

    /// Sets the binary that later starts of `cairn` or `etcd` use.
    ///
    /// # Errors
    /// The binary does not exist.
    pub fn install(&self, program: &str, binary: &Path) -> Result<()> {
        let new = self.directory.join("link");
        std::os::unix::fs::symlink(binary.canonicalize()?, &new)?;
        Ok(fs::rename(new, self.directory.join(program))?)
    }

    /// Returns the flag `--exec`.
    pub fn flag(&self) -> String {
        format!("--exec=sh '{}'", self.directory.join("hook").display())
    }

    /// Returns whether the command waits for [`Self::serve`].
    pub fn has_request(&self) -> bool {
        self.directory.join("request").exists()
    }

    /// Carries out the command's request, if there is one. Returns the request's action and the member's index.
    ///
    /// # Errors
    /// The request is invalid, or the member cannot be started.
    pub fn serve(&self, cluster: &mut Cluster) -> Result<Option<(String, usize)>> {
        let path = self.directory.join("request");
        let Ok(request) = fs::read_to_string(&path) else { return Ok(None) };
        let invalid = || Error::new(format!("invalid request {request:?}"));
        let [action, program, name, members] = request.lines().collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        let index = cluster.members.iter().position(|member| member.name == name).ok_or_else(invalid)?;
        let member = &mut cluster.members[index];
        if action == "stop" {
            member.kill();
            if member.data_dir.exists() {
                fs::remove_dir_all(&member.data_dir)?;
            }
        } else if !member.is_running() {
            member.binary = fs::read_link(self.directory.join(program))?;
            (member.initial_cluster, member.existing) = (members.to_owned(), true);
            member.flags.retain(|flag| !self.cairn_flags.contains(flag));
            member.flags.extend(self.cairn_flags.iter().filter(|_| program == "cairn").cloned());
            member.spawn()?;
        }
        fs::remove_file(path)?;
        Ok(Some((action.to_owned(), index)))
    }
}
