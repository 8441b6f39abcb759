//! Client programs that must get the same answers from Cairn as from etcd.
//!
//! A script prints what its library returned. It runs against both servers, one after the other on the same ports, so
//! that names, addresses and indexes are equal, and the outputs must be equal too.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_e2e::diff;
use cairn_e2e::process::{Cluster, Ports, Side};

/// Debian's own Python, whose packages `apt-get` installs; another one may come first on the path.
const PYTHON: &str = "/usr/bin/python3";
/// The version whose calls the script uses.
const ETCD3GW: &str = "etcd3gw==2.8.0";
/// Where clients looked for etcd before it had port 2379.
const OLD_PORT: u16 = 4001;

/// The library for the v2 API.
pub(crate) fn python_etcd() {
    expect_same(Path::new(PYTHON), include_str!("scripts/use_python_etcd.py"), None);
}

/// The library for the JSON gateway, which Debian does not have in this version.
pub(crate) fn etcd3gw() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let python = install(folder.path(), ETCD3GW);
    expect_same(&python, include_str!("scripts/use_etcd3gw.py"), None);
}

/// The requests of a flannel that knows the v2 API only.
pub(crate) fn flannel() {
    expect_same(Path::new(PYTHON), include_str!("scripts/act_as_flannel.py"), Some(OLD_PORT));
}

/// Puts a package of PyPI into an environment of its own, and returns its interpreter.
fn install(folder: &Path, package: &str) -> PathBuf {
    let environment = folder.join("environment");
    run(Command::new(PYTHON).args(["-m", "venv"]).arg(&environment));
    let python = environment.join("bin/python");
    run(Command::new(&python).args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        package,
    ]));
    python
}

/// Runs a script against both servers, which listen on one more port if it needs that, and compares the outputs.
fn expect_same(python: &Path, script: &str, port: Option<u16>) {
    let ports = Ports::free();
    let mut flags = vec!["--enable-v2".to_owned()];
    if let Some(port) = port {
        flags.push(format!("--listen-client-urls={},http://127.0.0.1:{port}", ports.client_url()));
    }
    let [theirs, ours] = Side::BOTH.map(|side| {
        let cluster = Cluster::start(side, &[ports], &flags);
        let file = cluster.folder().join("script.py");
        std::fs::write(&file, script).expect("the temporary folder is writable");
        run(Command::new(python).arg(&file).arg(ports.client.to_string()))
    });
    assert!(theirs == ours, "the answers differ (- etcd, + Cairn):\n{}", diff::lines(&theirs, &ours));
    println!("{} answers are those of etcd", ours.lines().count());
}

/// The output of a program that must succeed.
fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().expect("the README names the package of the program");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, errors) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{out}{errors}", output.status);
    out
}
