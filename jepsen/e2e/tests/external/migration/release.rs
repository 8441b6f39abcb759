//! The etcd releases that the tests migrate from and return to.

use std::path::{Path, PathBuf};

use cairn_e2e::ctl::{output, run};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

/// The binaries of one etcd release.
pub(super) struct Release {
    pub(super) version: String,
    pub(super) server: PathBuf,
    pub(super) restore_tool: PathBuf,
    pub(super) can_bump: bool,
}

impl Release {
    /// Returns the releases in `CAIRN_ETCD_RELEASES`, or else the etcd on the path.
    pub(super) fn all() -> Vec<Self> {
        match std::env::var_os("CAIRN_ETCD_RELEASES") {
            Some(directories) => {
                std::env::split_paths(&directories).map(|directory| Self::at(&directory)).collect()
            }
            None => vec![Self::at(Side::Etcd.binary().parent().unwrap())],
        }
    }

    fn at(directory: &Path) -> Self {
        let server = directory.join("etcd");
        let restore_tool =
            ["etcdutl", "etcdctl"].map(|name| directory.join(name)).into_iter().find(|tool| tool.exists());
        let restore_tool =
            restore_tool.unwrap_or_else(|| panic!("{} has no etcdutl or etcdctl", directory.display()));
        let version = output(programs::command(&server).arg("--version"))
            .lines()
            .next()
            .unwrap()
            .replace("Version: ", "");
        let can_bump = run(programs::command(&restore_tool).args(["snapshot", "restore", "--help"]))
            .text()
            .contains("--bump-revision");
        Self { version, server, restore_tool, can_bump }
    }
}
