//! Tests the release command: its checksums, its reproducibility, and the archive that replaces etcd's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Cluster, programs};
use tempfile::TempDir;

use crate::support::{build, cairn, etcd_version, output};

/// Runs the scenario.
pub(crate) fn run() {
    let directory = TempDir::with_prefix("cairn-release-").expect("a temporary directory");
    let release = directory.path().join("release");
    let [sums, again] = [&release, &directory.path().join("again")]
        .map(|target| fs::read_to_string(build("build-release", target)).expect("the checksums exist"));
    assert_eq!(sums, again, "the release is not reproducible");
    let checked = output(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&release));
    assert_eq!(checked.lines().count(), 3, "{checked}");

    let version = etcd_version(&cairn());
    let arch = output(Command::new("dpkg").arg("--print-architecture"));
    let name = format!("etcd-v{version}-linux-{}", arch.trim());
    let archive = release.join(format!("{name}.tar.gz"));
    let [etcd, etcdctl, etcdutl] = ["etcd", "etcdctl", "etcdutl"]
        .map(|program| extract_alone(&archive, &name, program, &directory.path().join(program)));

    let alerts = extract_alone(&archive, &name, "chart/alerts.yaml", &directory.path().join("chart"));
    assert!(fs::read_to_string(alerts).expect("the chart has the alerts").contains("- alert: "));

    let (series, _) = version.rsplit_once('.').expect("a version has three numbers");
    for (tool, path) in [("etcdctl", &etcdctl), ("etcdutl", &etcdutl)] {
        let printed = output(programs::command(path).env_remove("CAIRNCTL_COMPAT").arg("version"));
        assert!(printed.starts_with(&format!("{tool} version: {series}.")), "{printed}");
    }
    let cluster = Cluster::start(&etcd, 1, &[]).expect("the archive's server starts");
    let snapshot = directory.path().join("snapshot.db");
    let mut save = programs::command(&etcdctl);
    output(save.args(["--endpoints", &cluster.client_url(0), "snapshot", "save"]).arg(&snapshot));
    output(programs::command(&etcdutl).args(["snapshot", "status"]).arg(&snapshot));
}

/// Extracts one program from the archive's directory `name` into an empty directory, as deployers do.
fn extract_alone(archive: &Path, name: &str, program: &str, directory: &Path) -> PathBuf {
    fs::create_dir(directory).expect("a new directory");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(directory).arg("--strip-components=1");
    output(tar.arg(format!("{name}/{program}")));
    directory.join(program)
}
