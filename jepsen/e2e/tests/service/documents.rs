//! The commands of the documents that users follow, as scripts in namespaces of their own.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use cairn_e2e::process::{Side, cairnctl};

/// Runs a script after `common.sh`, with `etcd` standing for our server.
pub(super) fn run(name: &str, script: &str) {
    let folder = tempfile::Builder::new().prefix("proptests").tempdir().expect("a temporary folder");
    let programs = folder.path().join("bin");
    fs::create_dir(&programs).expect("the folder is new");
    symlink(Side::Ours.binary().canonicalize().expect("it exists"), programs.join("etcd"))
        .expect("a new name");
    symlink(cairnctl().canonicalize().expect("it exists"), programs.join("cairnctl")).expect("a new name");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash", "-c"]);
    command.arg(format!("{}\n{script}", include_str!("scripts/common.sh")));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD") {
            command.env_remove(name);
        }
    }
    command.env("PATH", path).current_dir(folder.path()).stdin(Stdio::null());
    let output = command.output().expect("unshare is installed");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{name}: {}\n{}\n{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
}

#[test]
fn a_managed_cluster() {
    run("managed", include_str!("scripts/managed.sh"));
}

#[test]
fn discovery_and_proxies() {
    run("discovery", include_str!("scripts/discovery.sh"));
}

#[test]
fn srv_records() {
    run("srv", include_str!("scripts/srv.sh"));
}
