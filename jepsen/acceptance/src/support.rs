//! Harness calls that panic on failure, as scenarios do, and the packaging scripts.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Cluster, poll, programs};

/// Returns the server under test.
pub(crate) fn cairn() -> PathBuf {
    programs::cairn().expect("the server is built")
}

/// Starts a cluster of the server under test.
pub(crate) fn start_cluster(size: usize, flags: &[&str]) -> Cluster {
    Cluster::start(&cairn(), size, flags).expect("the cluster starts")
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn output(command: &mut Command) -> String {
    programs::output(command).expect("the command succeeds")
}

/// Polls until `attempt` returns a value.
pub(crate) fn until<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    poll(what, attempt).expect("the wait succeeds")
}

/// Runs a script from `server/packaging/` on the binaries under test and returns the path that the script prints.
pub(crate) fn build(script: &str, target: &Path) -> PathBuf {
    let binary = cairn().canonicalize().expect("the server is built");
    let binaries = binary.parent().expect("a file is in a directory");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/packaging").join(script);
    let printed = output(Command::new(script).arg(target).env("CAIRN_BINARIES", binaries));
    PathBuf::from(printed.trim())
}

/// Returns the version and the commit that the server under test reports.
pub(crate) fn version_and_commit() -> [String; 2] {
    let printed = output(Command::new(cairn()).arg("--version"));
    ["Cairn Version: ", "Git SHA: "].map(|label| {
        let value = printed.lines().find_map(|line| line.strip_prefix(label));
        value.unwrap_or_else(|| panic!("--version has no {label:?}")).to_owned()
    })
}

/// Returns the etcd release that a server reports.
pub(crate) fn etcd_version(server: &Path) -> String {
    let printed = output(programs::command(server).arg("--version"));
    let version = printed.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    version.unwrap_or_else(|| panic!("{} reports no version", server.display())).to_owned()
}
