//! Writes a run's report directory: the options, the trace, the history as JSON, the replay command, an HTML
//! page and, for a failed run, the members' disks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cairn_checkers::Violation;
use cairn_checkers::page::{Explanation, Page};

use super::run_catching_panics;
use crate::disk::Directory;
use crate::options::{OpId, Options};
use crate::simulation::Report;
use crate::world::recording::{RecordedData, RecordedEvent, Recording};

/// The limits of an event's description: its lines, and the characters of each.
const EVENT_LINES_MAX: usize = 12;
const EVENT_LINE_CHARS_MAX: usize = 200;

/// A finished run and its recording.
#[derive(Debug)]
pub struct Run {
    options: Options,
    replay: String,
    recording: Recording,
    /// The report of a run that passed, or the violation.
    pub outcome: Result<Report, Violation>,
    /// The probability of the failure over time, if it was measured.
    pub(super) explanation: Option<Explanation>,
}

/// Runs and records a simulation. `replay` is the command that repeats it.
pub fn record(options: Options, replay: String) -> Run {
    record_events(options, replay, std::iter::empty())
}

/// Like [`record`], and also describes the events with the given numbers.
pub(super) fn record_events(options: Options, replay: String, events: impl Iterator<Item = u64>) -> Run {
    let recording = Recording::default();
    recording
        .with(|recorded| recorded.described.extend(events.map(|event| (event, RecordedEvent::default()))));
    let outcome = run_catching_panics(options.clone(), Some(recording.clone()));
    Run { options, replay, recording, outcome, explanation: None }
}

impl Run {
    /// Returns the number of events.
    pub(super) fn events(&self) -> u64 {
        self.recording.with(|recorded| recorded.events)
    }

    /// Returns a short description of an event that was passed to [`record_events`], with names instead of member IDs.
    /// A number beyond the last event stands for the end of the run.
    pub(super) fn event(&self, number: u64) -> RecordedEvent {
        self.recording.with(|recorded| {
            let Some(event) = recorded.described.get(&number).filter(|_| number <= recorded.events) else {
                return RecordedEvent { at: recorded.now, lines: Vec::new() };
            };
            let shorten = |line: &String| {
                let named = recorded.history.members.iter().fold(line.clone(), |line, (id, name)| {
                    line.replace(&format!("{id:x}"), name).replace(&id.to_string(), name)
                });
                named.trim().chars().take(EVENT_LINE_CHARS_MAX).collect()
            };
            RecordedEvent {
                at: event.at,
                lines: event.lines.iter().take(EVENT_LINES_MAX).map(shorten).collect(),
            }
        })
    }

    /// Returns the numbers of the run's faults and the IDs of its operations.
    pub(super) fn faults_and_ops(&self) -> (Vec<u64>, Vec<OpId>) {
        self.recording.with(|recorded| (recorded.fault_numbers.clone(), recorded.op_ids.clone()))
    }

    /// Writes the report into `directory`, and returns the path of the HTML page.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, directory: &Path) -> io::Result<PathBuf> {
        fs::create_dir_all(directory)?;
        let page = directory.join("report.html");
        self.recording.with(|recorded| {
            fs::write(directory.join("options.txt"), format!("{:#?}\n", self.options))?;
            fs::write(directory.join("replay.txt"), format!("{}\n", self.replay))?;
            fs::write(directory.join("trace.txt"), recorded.lines.join("\n") + "\n")?;
            fs::write(directory.join("history.json"), serde_json::to_vec_pretty(&recorded.history)?)?;
            if let Err(violation) = &self.outcome {
                fs::write(directory.join("violation.txt"), format!("{violation}\n"))?;
                write_disks(directory, recorded)?;
            }
            fs::write(&page, self.page(recorded))
        })?;
        Ok(page)
    }

    fn page(&self, recorded: &RecordedData) -> String {
        let page = Page {
            title: format!("Cairn: seed {}", self.options.seed),
            replay: self.replay.clone(),
            violation: self.outcome.as_ref().err(),
            ended_at: recorded.now,
            verdicts: &recorded.verdicts,
            figures: &self.outcome.as_ref().map_or(Vec::new(), figures),
            members: &recorded.history.members,
            operations: &recorded.history.operations,
            marks: &recorded.history.marks,
            explanation: self.explanation.as_ref(),
        };
        page.html()
    }
}

fn write_disks(root: &Path, recorded: &RecordedData) -> io::Result<()> {
    for (member, disk) in &recorded.disks {
        for (directory, name) in [(Directory::Wal, "wal"), (Directory::Snap, "snap")] {
            let path = root.join("disks").join(member).join(name);
            fs::create_dir_all(&path)?;
            for file in disk.list(directory) {
                fs::write(path.join(&file), disk.bytes(directory, &file).unwrap_or_default())?;
            }
        }
    }
    Ok(())
}

fn figures(report: &Report) -> Vec<(String, String)> {
    let stats = &report.stats;
    let figures = [
        ("trace hash", format!("{:016x}", report.hash)),
        ("simulated time", format!("{:.1} s", report.simulated as f64 / 1e9)),
        ("last revision", report.revision.to_string()),
        ("requests, responses", format!("{}, {}", stats.operations, stats.responses)),
        ("peer messages", stats.messages.to_string()),
        ("crashes", stats.crashes.to_string()),
        ("snapshots installed", stats.snapshots.to_string()),
        ("membership changes", stats.membership_changes.to_string()),
    ];
    figures.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use cairn_checkers::{History, Verdicts, suite};

    use super::*;

    #[test]
    fn the_report_of_a_passing_run_lists_the_verdicts() {
        let run = record(Options::steady(1, 4, 50), "again".to_owned());
        assert_eq!(run.outcome.as_ref().err(), None);
        let directory = tempfile::tempdir().unwrap();
        let page = fs::read_to_string(run.write(directory.path()).unwrap()).unwrap();
        let data = page.split("const data = ").nth(1).and_then(|rest| rest.split(";\n").next()).unwrap();
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        assert!(data["violation"].is_null());
        let verdicts = data["verdicts"].as_array().unwrap();
        let checked = |name: &str| {
            let verdict = verdicts.iter().find(|verdict| verdict["checker"] == name);
            verdict.and_then(|verdict| verdict["judged"].as_u64()).unwrap_or(0)
        };
        assert!(verdicts.iter().all(|verdict| verdict["holds"] == true), "{verdicts:?}");
        for name in ["linearizability", "watch", "state machine safety", "durability of acknowledged writes"]
        {
            assert!(checked(name) > 0, "{name}: {verdicts:?}");
        }
        assert!(data["operations"].as_array().unwrap().len() > 10);
    }

    #[test]
    fn the_history_file_of_a_passing_run_passes_the_checkers() {
        for seed in 1..=3 {
            let run = record(Options::draw(seed, 2), String::new());
            assert_eq!(run.outcome.as_ref().err(), None);
            let directory = tempfile::tempdir().unwrap();
            run.write(directory.path()).unwrap();
            let history = History::parse(&fs::read(directory.path().join("history.json")).unwrap()).unwrap();
            assert!(history.changes.is_some());
            assert_eq!(suite::check(&history, &mut Verdicts::default()), Ok(()), "seed {seed}");
        }
    }
}
