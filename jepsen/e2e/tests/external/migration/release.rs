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
            None => vec![Self::installed()],
        }
    }

    /// Returns [`Self::all`], and also [`Self::current`] if that is another release.
    pub(super) fn all_and_current() -> Vec<Self> {
        let mut all = Self::all();
        let current = Self::current().filter(|current| all.iter().all(|it| it.version != current.version));
        all.extend(current);
        all
    }

    /// Returns the etcd on the path.
    pub(super) fn installed() -> Self {
        Self::at(Side::Etcd.binary().parent().unwrap())
    }

    /// Returns the release in `CAIRN_ETCD_DIR`, if that variable is set.
    pub(super) fn current() -> Option<Self> {
        std::env::var_os("CAIRN_ETCD_DIR").map(|directory| Self::at(Path::new(&directory)))
    }

    fn minor_and_patch(&self) -> (u32, u32) {
        let mut numbers = self.version.split('.').skip(1).map(|number| number.parse().unwrap());
        (numbers.next().unwrap(), numbers.next().unwrap())
    }

    /// Returns the release to which a cluster of this release can be upgraded, if that is among all releases.
    pub(super) fn successor(&self) -> Option<Self> {
        Self::all().into_iter().find(|it| it.minor_and_patch().0 == self.minor_and_patch().0 + 1)
    }

    /// Returns whether the release checks the permissions of a transaction as Cairn does.
    pub(super) fn has_strict_permissions(&self) -> bool {
        matches!(self.minor_and_patch(), (4, 44..) | (5, 30..) | (6, 11..) | (7.., _))
    }

    /// Returns whether every member evaluates the reads in a transaction. In earlier releases only the client's member
    /// does, so the members diverge if such a read fails or lacks a permission.
    pub(super) fn applies_reads_everywhere(&self) -> bool {
        self.minor_and_patch().0 >= 7
    }

    /// Returns the flags with which the leader compares the hashes of all members, often.
    pub(super) fn corruption_checks(&self) -> Vec<&'static str> {
        match self.minor_and_patch() {
            (4, _) => vec!["--experimental-corrupt-check-time=1s"],
            (5, _) => vec![
                "--experimental-corrupt-check-time=1s",
                "--experimental-compact-hash-check-enabled",
                "--experimental-compact-hash-check-time=1s",
            ],
            _ => vec![
                "--corrupt-check-time=1s",
                "--feature-gates=CompactHashCheck=true",
                "--compact-hash-check-time=1s",
            ],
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
