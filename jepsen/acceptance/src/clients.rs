//! Client libraries that must get the same responses from Cairn as from etcd.
//!
//! Each script prints what its library returned. The script runs against both servers in turn on the same
//! ports, so that names, addresses and indexes are equal. The two outputs must be identical.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_e2e::diff;
use cairn_e2e::process::{Cluster, Ports, Side};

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
    let folder = tempfile::tempdir().expect("a temporary folder");
    let python = install(folder.path(), ETCD3GW);
    expect_same(&python, include_str!("scripts/use_etcd3gw.py"), None);
}

/// Replays the requests of a flannel version that supports only the v2 API.
pub(crate) fn flannel() {
    expect_same(Path::new(PYTHON), include_str!("scripts/act_as_flannel.py"), Some(OLD_PORT));
}

/// Installs a PyPI package into a new virtual environment and returns the environment's interpreter.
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

/// Runs a script against both servers and compares the outputs. The servers also listen on `port`, if one is
/// given.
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
