//! The three servers of a comparison.

use std::path::PathBuf;

use cairn_harness::{Binary, Error, Result, programs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Candidate,
    Release,
    Etcd,
}

impl Role {
    pub(super) const ALL: [Self; 3] = [Self::Candidate, Self::Release, Self::Etcd];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Candidate => "candidate",
            Self::Release => "release",
            Self::Etcd => "etcd",
        }
    }
}

pub(super) struct Server {
    pub(super) role: Role,
    pub(super) binary: Binary,
    /// The program and its version, such as `Cairn 0.4.0`.
    pub(super) title: String,
}

impl Server {
    /// Returns the servers in the order of [`Role::ALL`]. The environment supplies the paths that are not given.
    pub(super) fn all(
        candidate: &Binary,
        release: Option<PathBuf>,
        etcd: Option<PathBuf>,
    ) -> Result<[Self; 3]> {
        let release = release.or_else(|| std::env::split_paths(&variable("CAIRN_RELEASED_BINS")?).next());
        let release = release
            .ok_or_else(|| Error::new("name the last release with --release or CAIRN_RELEASED_BINS"))?;
        let etcd = etcd.or_else(|| Some(variable("CAIRN_ETCD_DIR")?.join("etcd")));
        let etcd = etcd.map_or_else(programs::etcd, Ok)?;
        Ok([
            Self::at(Role::Candidate, candidate.path.clone())?,
            Self::at(Role::Release, release)?,
            Self::at(Role::Etcd, etcd)?,
        ])
    }

    fn at(role: Role, path: PathBuf) -> Result<Self> {
        let binary = Binary::at(std::path::absolute(path)?)?;
        let program = if binary.cairn { "Cairn" } else { "etcd" };
        let output = programs::output(programs::command(&binary.path).arg("--version"))?;
        let version = output.lines().find_map(|line| line.strip_prefix(program)?.strip_prefix(" Version: "));
        let version = version
            .ok_or_else(|| Error::new(format!("{} is neither Cairn nor etcd", binary.path.display())))?;
        Ok(Self { role, title: format!("{program} {version}"), binary })
    }
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}
