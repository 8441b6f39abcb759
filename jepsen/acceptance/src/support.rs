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
    let target_directory = binary.ancestors().nth(2).expect("the server is in target/release");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/packaging").join(script);
    let printed = output(Command::new(script).arg(target).env("CARGO_TARGET_DIR", target_directory));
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
