//! The file `member/snap/db.shadow`, which marks a data directory until its transition ends.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use cairn_core::error::Fatal;

use crate::data_dir::{DataDir, private_file, sync_parent};

/// A data directory's part in a transition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The member is an ordinary one. The file does not exist.
    Absent,
    /// The member is in a transition. The file is empty.
    Following,
    /// The member has stopped serving for good. The file has the reason in its first line, and a detail in each other line.
    Stopped(Report),
}

/// Why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// One line, which any client may see.
    pub reason: String,
    /// The differences. They name keys and users, so they go to the log only.
    pub details: Vec<String>,
}

impl Marker {
    /// Reads the marker of `dir`.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(dir: &DataDir) -> Result<Self, Fatal> {
        match fs::read(path(dir)) {
            Ok(text) => {
                Ok(Report::decode(&String::from_utf8_lossy(&text)).map_or(Self::Following, Self::Stopped))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::Absent),
            Err(error) => Err(Fatal::io(path(dir).display(), &error)),
        }
    }

    /// Stores the marker durably. An existing file is changed in place, so no crash can lose it.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn write(&self, dir: &DataDir) -> Result<(), Fatal> {
        let path = path(dir);
        let store = |text: &str| -> io::Result<()> {
            let mut file = private_file(&path)?;
            file.set_len(0)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        let changed = match self {
            Self::Absent if !path.exists() => return Ok(()),
            Self::Absent => fs::remove_file(&path),
            Self::Following => store(""),
            Self::Stopped(report) => store(&report.encode()),
        };
        changed.and_then(|()| sync_parent(&path)).map_err(|error| Fatal::io(path.display(), &error))
    }

    /// Returns whether the member starts in a transition, and therefore speaks etcd's peer protocol too.
    pub fn is_in_transition(&self) -> bool {
        *self != Self::Absent
    }

    /// Returns the report of a member that has stopped.
    pub fn report(&self) -> Option<&Report> {
        match self {
            Self::Absent | Self::Following => None,
            Self::Stopped(report) => Some(report),
        }
    }
}

impl Report {
    /// Creates a report without details.
    pub fn new(reason: String) -> Self {
        Self { reason, details: Vec::new() }
    }

    fn encode(&self) -> String {
        std::iter::once(&self.reason)
            .chain(&self.details)
            .map(|line| line.replace('\n', " ") + "\n")
            .collect()
    }

    fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(str::to_owned);
        Some(Self { reason: lines.next()?, details: lines.collect() })
    }
}

fn path(dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix("shadow")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_marker_has_the_bytes_of_the_released_format() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        fs::create_dir_all(dir.snap()).unwrap();
        let report =
            Report { reason: "differs".to_owned(), details: vec!["key a".to_owned(), "key b".to_owned()] };
        for (marker, bytes) in [
            (Marker::Absent, None),
            (Marker::Stopped(report), Some("differs\nkey a\nkey b\n")),
            (Marker::Stopped(Report::new(String::new())), Some("\n")),
            (Marker::Following, Some("")),
            (Marker::Absent, None),
        ] {
            marker.write(&dir).unwrap();
            assert_eq!(fs::read_to_string(root.path().join("member/snap/db.shadow")).ok().as_deref(), bytes);
            assert_eq!(Marker::read(&dir).unwrap(), marker);
        }
    }
}
