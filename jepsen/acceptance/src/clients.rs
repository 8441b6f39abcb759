//! Client libraries that must get the same responses from Cairn as from etcd.
//!
//! Each script prints what its library returned. The script runs against both servers in turn on the same
//! ports, so that names, addresses and indexes are equal. The two outputs must be identical.

use std::path::{Path, PathBuf};

use cairn_harness::programs::{self, command};
use cairn_harness::{Cluster, Ports, diff};

use crate::support::{cairn, output};

/// Debian's Python, which sees the packages that `apt-get` installs. Another Python may come first on the
/// path.
const PYTHON: &str = "/usr/bin/python3";
/// The library version that the script is written for.
const ETCD3GW: &str = "etcd3gw==2.8.0";
/// etcd's client port before it moved to 2379.
const OLD_PORT: u16 = 4001;

/// Tests python-etcd, which uses the v2 API.
pub(crate) fn python_etcd() {
    expect_same(Path::new(PYTHON), include_str!("scripts/use_python_etcd.py"), None);
}

/// Tests etcd3gw, which uses the JSON gateway. Debian does not package this version.
pub(crate) fn etcd3gw() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let python = install(directory.path(), ETCD3GW);
    expect_same(&python, include_str!("scripts/use_etcd3gw.py"), None);
}

/// Replays the requests of a flannel version that supports only the v2 API.
pub(crate) fn flannel() {
    expect_same(Path::new(PYTHON), include_str!("scripts/act_as_flannel.py"), Some(OLD_PORT));
}

/// Installs a PyPI package into a new virtual environment and returns the environment's interpreter.
fn install(directory: &Path, package: &str) -> PathBuf {
    let environment = directory.join("environment");
    output(command(PYTHON).args(["-m", "venv"]).arg(&environment));
    let python = environment.join("bin/python");
    output(command(&python).args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        package,
    ]));
    python
}

/// Runs a script against both servers and compares the outputs. The servers also listen on `port`, if one is
/// given.
fn expect_same(python: &Path, script: &str, port: Option<u16>) {
    let ports = Ports::free();
    let mut flags = vec!["--enable-v2".to_owned()];
    if let Some(port) = port {
        flags.push(format!("--listen-client-urls={},http://127.0.0.1:{port}", ports.client_url()));
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let [theirs, ours] = [programs::etcd().expect("etcd is installed"), cairn()].map(|binary| {
        let cluster = Cluster::start_on(&binary, &[ports], &flags).expect("the server starts");
        let file = cluster.directory().join("script.py");
        std::fs::write(&file, script).expect("the temporary directory is writable");
        output(command(python).arg(&file).arg(ports.client.to_string()))
    });
    assert!(theirs == ours, "the outputs differ (- etcd, + Cairn):\n{}", diff(&theirs, &ours));
    println!("{} lines of output match etcd", ours.lines().count());
}
