//! The HTML report of a scenario. It shows the history, the faults and the checkers' verdicts in the same
//! format as the simulator's report, and is written whether the scenario passed or failed.
//!
//! [`record`] runs a scenario with a task-local report, and the other functions add to that report. They do
//! nothing outside of [`record`], as in most tests. Spawned tasks do not inherit the report, so the scenario
//! adds their results after they finish.
//!
//! **Invariant:** recording never changes a scenario's outcome.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use cairn_checkers::history::NEVER;
use cairn_checkers::page::{Kind, Mark, Page};
use cairn_checkers::{Operation, Verdicts, Violation};
use cairn_harness::Result;
use cairn_harness::figures::Figures;

tokio::task_local! {
    static CURRENT: Report;
}

/// The data recorded so far. Clones share the data.
#[derive(Clone)]
struct Report {
    begin: Instant,
    recorded: Arc<Mutex<Recorded>>,
}

#[derive(Default)]
struct Recorded {
    members: Vec<(u64, String)>,
    marks: Vec<Mark>,
    operations: Vec<Operation>,
    verdicts: Verdicts,
    violation: Option<Violation>,
}

impl Report {
    fn since_begin(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.begin).as_nanos()).unwrap_or(NEVER)
    }

    fn with<T>(&self, body: impl FnOnce(&mut Recorded) -> T) -> T {
        body(&mut self.recorded.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs a scenario and writes its report to `path`.
///
/// # Errors
/// Returns the scenario's failure with the report's path added, or an error from writing the report.
pub async fn record(
    scenario: impl Future<Output = Result<Figures>>,
    command: &str,
    path: &Path,
) -> Result<Figures> {
    let report = Report { begin: Instant::now(), recorded: Arc::default() };
    let outcome = CURRENT.scope(report.clone(), scenario).await;
    let page = report.with(|recorded| page(recorded, command, &outcome, report.since_begin(Instant::now())));
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, page)?;
    outcome.map_err(|error| error.with(format!("report: {}", path.display())))
}

fn page(recorded: &mut Recorded, command: &str, outcome: &Result<Figures>, now: u64) -> String {
    let violation = outcome.as_ref().err().map(|error| {
        let other =
            || Violation::new("the scenario", error.to_string().lines().next().unwrap_or_default(), &[]);
        recorded.violation.take().unwrap_or_else(other)
    });
    let page = Page {
        title: "Cairn: real processes".to_owned(),
        replay: command.to_owned(),
        violation: violation.as_ref(),
        ended_at: now,
        verdicts: &recorded.verdicts.0,
        figures: outcome.as_ref().map_or(&[][..], Figures::all),
        members: &recorded.members,
        operations: &recorded.operations,
        marks: &recorded.marks,
    };
    page.html()
}

/// Returns the default path of a scenario's report.
pub fn default_path(scenario: &str) -> PathBuf {
    Path::new("target/jepsen-reports").join(format!("{scenario}.html"))
}

/// Derives a member's number in a history from its client address. The number is an FNV-1a hash, truncated to
/// fit a JavaScript number.
pub fn member(url: &str) -> u64 {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let hash = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    address.bytes().fold(0xcbf2_9ce4_8422_2325, hash) >> 12
}

/// Records an event on the timeline of the member `name` at `url`.
pub fn mark(url: &str, name: &str, kind: Kind, text: &str) {
    update(|report, recorded| {
        let (at, member) = (report.since_begin(Instant::now()), member(url));
        if !recorded.members.iter().any(|(known, _)| *known == member) {
            recorded.members.push((member, name.to_owned()));
        }
        recorded.marks.push(Mark { at, member, kind, value: 0, text: text.to_owned() });
    });
}

/// Records that the member at `url` is the leader in `term`.
pub fn leader(url: &str, name: &str, term: u64) {
    update(|report, recorded| {
        let (at, member) = (report.since_begin(Instant::now()), member(url));
        let before = recorded.marks.iter().rev().find(|mark| mark.kind == Kind::Leader);
        let before = before.map(|mark| (mark.member, mark.value));
        if before == Some((member, term)) {
            return;
        }
        let mark = |member, kind| Mark { at, member, kind, value: term, text: name.to_owned() };
        if let Some((last, _)) = before.filter(|(last, _)| *last != member) {
            recorded.marks.push(mark(last, Kind::Follower));
        }
        recorded.marks.push(mark(member, Kind::Leader));
    });
}

/// Records operations whose times are relative to `begin`.
pub fn operations(operations: &[Operation], begin: Instant) {
    update(|report, recorded| {
        let offset = report.since_begin(begin);
        let later = |at: u64| if at == NEVER { NEVER } else { at + offset };
        let shifted = operations.iter().cloned();
        recorded.operations.extend(shifted.map(|op| Operation {
            call: later(op.call),
            ret: later(op.ret),
            ..op
        }));
    });
}

/// Records the checkers' verdicts and the violation that they found, if any.
pub fn verdicts(verdicts: Verdicts, violation: Option<&Violation>) {
    update(|_, recorded| {
        recorded.verdicts.0.extend(verdicts.0);
        recorded.violation = violation.cloned().or(recorded.violation.take());
    });
}

/// Records a property that the scenario verified itself, and the number of items that it checked.
pub fn holds(property: &str, checked: u64, what: &str) {
    update(|_, recorded| recorded.verdicts.holds(property, checked, what));
}

fn update(body: impl FnOnce(&Report, &mut Recorded)) {
    // Outside of `record` there is no report to add to.
    let _ = CURRENT.try_with(|report| report.with(|recorded| body(report, recorded)));
}

#[cfg(test)]
mod tests {
    use cairn_harness::Error;

    use super::*;

    #[tokio::test]
    async fn a_report_is_written_for_either_outcome() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("reports/one.html");
        let scenario = |fails: bool| async move {
            mark("http://127.0.0.1:2379", "etcd0", Kind::Fault, "SIGKILL <b>");
            holds("nothing is lost", 7, "writes");
            let mut figures = Figures::default();
            figures.add("kills", 1);
            if fails { Err(Error::new("it <i>fails</i>")) } else { Ok(figures) }
        };
        record(scenario(false), "again", &path).await.unwrap();
        let page = fs::read_to_string(&path).unwrap();
        assert!(page.contains("\"violation\":null") && page.contains("\"figures\":[[\"kills\",\"1\"]]"));
        assert!(page.contains("\"judged\":7") && page.contains("SIGKILL") && !page.contains("<b>"));
        let error = record(scenario(true), "again", &path).await.unwrap_err();
        assert!(error.to_string().contains("one.html"));
        let page = fs::read_to_string(&path).unwrap();
        assert!(page.contains("fails\\u003c/i>") && !page.contains("<i>"));
    }
}
