//! A run as a folder: the options, the trace, the history as JSON, the command that shows it again, one HTML
//! page, and the members' disks if it failed.

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use cairn_checkers::Violation;
use cairn_checkers::page::Page;

use crate::cli::planted::{assertion, finder};
use crate::cli::shrink::OpName;
use crate::disk::Folder;
use crate::options::Options;
use crate::simulation::{Report, run};
use crate::world::recording::{Recorded, Recording};

/// A run that was recorded, before it is written.
#[derive(Debug)]
pub struct Run {
    options: Options,
    replay: String,
    recording: Recording,
    /// Its end, or what was noticed.
    pub outcome: Result<Report, String>,
}

/// Runs a seed and keeps what its report needs; `replay` is the command that does the same.
pub fn record(options: Options, replay: String) -> Run {
    let recording = Recording::default();
    let recorded = Options { recording: Some(recording.clone()), ..options.clone() };
    let outcome = match catch_unwind(AssertUnwindSafe(|| run(recorded))) {
        Ok(mut report) => report.violation.take().map_or(Ok(report), Err),
        Err(panic) => Err(assertion(panic.as_ref())),
    };
    Run { options, replay, recording, outcome }
}

impl Run {
    /// What was noticed, if it failed.
    pub fn failure(&self) -> Option<&str> {
        self.outcome.as_ref().err().map(String::as_str)
    }

    /// The faults and the operations of the run, by their names.
    pub fn names(&self) -> (Vec<u64>, Vec<OpName>) {
        self.recording.with(|recorded| (recorded.faults.clone(), recorded.asked.clone()))
    }

    /// Writes the folder; the page's path.
    ///
    /// # Errors
    /// The file system refused.
    pub fn write(&self, folder: &Path) -> io::Result<PathBuf> {
        fs::create_dir_all(folder)?;
        let page = folder.join("report.html");
        self.recording.with(|recorded| {
            fs::write(folder.join("options.txt"), format!("{:#?}\n", self.options))?;
            fs::write(folder.join("replay.txt"), format!("{}\n", self.replay))?;
            fs::write(folder.join("trace.txt"), recorded.lines.join("\n") + "\n")?;
            let history = serde_json::to_vec_pretty(&recorded.operations)?;
            fs::write(folder.join("history.json"), history)?;
            if let Some(what) = self.failure() {
                fs::write(folder.join("violation.txt"), format!("{what}\n"))?;
                write_disks(folder, recorded)?;
            }
            fs::write(&page, self.page(recorded))
        })?;
        Ok(page)
    }

    fn page(&self, recorded: &Recorded) -> String {
        let violation =
            self.failure().map(|what| Violation::new(finder(what), what.to_owned(), &recorded.blamed));
        let page = Page {
            title: format!("Cairn: seed {}", self.options.seed),
            replay: self.replay.clone(),
            violation: violation.as_ref(),
            ended_at: recorded.now,
            verdicts: &recorded.verdicts,
            figures: &self.outcome.as_ref().map_or(Vec::new(), figures),
            members: &recorded.members,
            operations: &recorded.operations,
            marks: &recorded.marks,
        };
        page.html()
    }
}

fn write_disks(folder: &Path, recorded: &Recorded) -> io::Result<()> {
    for (member, disk) in &recorded.disks {
        for (place, name) in [(Folder::Wal, "wal"), (Folder::Snap, "snap")] {
            let folder = folder.join("disks").join(member).join(name);
            fs::create_dir_all(&folder)?;
            for file in disk.list(place) {
                fs::write(folder.join(&file), disk.bytes(place, &file).unwrap_or_default())?;
            }
        }
    }
    Ok(())
}

fn figures(report: &Report) -> Vec<(String, String)> {
    let stats = &report.stats;
    let figures = [
        ("hash of the run", format!("{:016x}", report.hash)),
        ("simulated", format!("{:.1} s", report.simulated as f64 / 1e9)),
        ("last revision", report.revision.to_string()),
        ("operations, answered", format!("{}, {}", stats.operations, stats.answered)),
        ("messages between members", stats.messages.to_string()),
        ("crashes", stats.crashes.to_string()),
        ("snapshots sent", stats.snapshots.to_string()),
        ("changes of the membership", stats.membership.to_string()),
    ];
    figures.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_passes_has_a_report_with_the_verdicts() {
        let run = record(Options::draw(1, 2), "again".to_owned());
        assert_eq!(run.failure(), None);
        let folder = tempfile::tempdir().unwrap();
        let page = fs::read_to_string(run.write(folder.path()).unwrap()).unwrap();
        let data = page.split("const data = ").nth(1).and_then(|rest| rest.split(";\n").next()).unwrap();
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        assert!(data["violation"].is_null());
        let verdicts = data["verdicts"].as_array().unwrap();
        let judged = |name: &str| {
            let verdict = verdicts.iter().find(|verdict| verdict["checker"] == name);
            verdict.and_then(|verdict| verdict["judged"].as_u64()).unwrap_or(0)
        };
        assert!(verdicts.iter().all(|verdict| verdict["holds"] == true), "{verdicts:?}");
        for name in ["linearizability", "watch", "state machine safety", "durability of answered writes"] {
            assert!(judged(name) > 0, "{name}: {verdicts:?}");
        }
        assert!(data["operations"].as_array().unwrap().len() > 10);
    }
}
