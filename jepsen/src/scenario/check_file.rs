//! Checks a history that a scenario, the simulator or another tool has recorded.

use std::path::{Path, PathBuf};

use cairn_checkers::{History, suite};
use cairn_harness::figures::Figures;
use cairn_harness::{Error, Result};

use crate::report;

/// The arguments of `check`.
#[derive(Clone, Debug, clap::Args)]
pub struct CheckFile {
    /// A history in JSON, in the format that jepsen/README.md describes.
    pub file: PathBuf,
}

impl CheckFile {
    /// Reads the file, whose report will be written to `report`.
    ///
    /// # Errors
    /// The file cannot be read or is not a valid history, or the report would replace it.
    pub fn read(&self, report: &Path) -> Result<History> {
        let file = self.file.display();
        if report.canonicalize().is_ok_and(|report| self.file.canonicalize().is_ok_and(|file| file == report))
        {
            return Err(Error::new(format!("the report would replace {file}")));
        }
        let json =
            std::fs::read(&self.file).map_err(|error| Error::new(format!("cannot read {file}: {error}")))?;
        History::parse(&json).map_err(|error| Error::new(format!("{file} is not a valid history: {error}")))
    }

    /// Makes `history` the history of the report, and checks it.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn run(history: History) -> Result<Figures> {
        let complete = history.changes.is_some();
        let report = report::current();
        report.import(history);
        report.check(suite::check)?;
        let mut figures = Figures::default();
        if !complete {
            figures.add(
                "not checked without `changes`",
                "durability, revisions, serializable reads, hashes, watches",
            );
        }
        Ok(figures)
    }
}
