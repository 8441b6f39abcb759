//! The HTML report of a scenario. It shows the history, the faults and the checkers' verdicts in the same
//! format as the simulator's report, and is written whether the scenario passed or failed.
//!
//! [`record`] runs a scenario with a task-local report, and the other functions add to that report. They do
//! nothing outside of [`record`], as in most tests. Spawned tasks do not inherit the report, so the scenario
//! adds their results after they finish, or gives them a [`Report`].

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use cairn_checkers::history::NEVER;
use cairn_checkers::page::{Kind, Mark, Page};
use cairn_checkers::{History, Operation, Verdict, Verdicts, Violation};
use cairn_harness::figures::Figures;
use cairn_harness::{Error, Result};

tokio::task_local! {
    static CURRENT: Report;
}

/// Checks a history and notes each verdict, as [`cairn_checkers::suite::check`] does.
pub type Checkers = fn(&History, &mut Verdicts) -> std::result::Result<(), Violation>;

/// The data recorded so far. Clones share the data.
#[derive(Clone, Debug)]
pub struct Report {
    begin: Instant,
    recorded: Arc<Mutex<Recorded>>,
}

#[derive(Debug, Default)]
struct Recorded {
    history: History,
    /// Whether the history comes from a file, and so has its own clock.
    imported: bool,
    figures: Figures,
    verdicts: Verdicts,
    violation: Option<Violation>,
}

impl Report {
    fn new() -> Self {
        Self { begin: Instant::now(), recorded: Arc::default() }
    }

    /// Returns the current time on the history's clock.
    pub fn now(&self) -> u64 {
        self.since_begin(Instant::now())
    }

    /// Gives access to the history.
    pub fn history<T>(&self, body: impl FnOnce(&mut History) -> T) -> T {
        self.with(|recorded| body(&mut recorded.history))
    }

    /// Runs `checkers` on the history, and records and prints their verdicts.
    ///
    /// # Errors
    /// Returns the first violation, with its operations and those around the first one.
    pub fn check(&self, checkers: Checkers) -> Result<()> {
        self.with(|recorded| {
            let mut verdicts = Verdicts::default();
            let outcome = checkers(&recorded.history, &mut verdicts);
            for Verdict { checker, checked, what, .. } in verdicts.0.iter().filter(|verdict| verdict.holds) {
                println!("{checker:<44} holds for {} {what}", checked.unwrap_or(0));
            }
            recorded.verdicts.0.extend(verdicts.0);
            let Err(violation) = outcome else { return Ok(()) };
            let operations = &recorded.history.operations;
            let blamed = operations.iter().filter(|op| violation.operations.contains(&op.number));
            let mut error = blamed.take(20).fold(Error::new(&violation), Error::with);
            if let Some(at) =
                operations.iter().position(|op| violation.operations.first() == Some(&op.number))
            {
                let around = operations.iter().skip(at.saturating_sub(12)).take(24);
                error = around.fold(error.with("the surrounding operations:"), Error::with);
            }
            recorded.violation = Some(violation);
            Err(error)
        })
    }

    /// Replaces the history with one from a file.
    pub(crate) fn import(&self, history: History) {
        self.with(|recorded| (recorded.history, recorded.imported) = (history, true));
    }

    /// Makes this report the current one while `future` runs.
    pub(crate) async fn scope<T>(self, future: impl Future<Output = T>) -> T {
        CURRENT.scope(self, future).await
    }

    fn since_begin(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.begin).as_nanos()).unwrap_or(NEVER)
    }

    fn with<T>(&self, body: impl FnOnce(&mut Recorded) -> T) -> T {
        body(&mut self.recorded.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Returns the current report. Outside of [`record`], returns a new report that is never written.
pub fn current() -> Report {
    CURRENT.try_with(Report::clone).unwrap_or_else(|_| Report::new())
}

/// Runs a scenario and writes its report to `path`, and its history to [`history_path`].
///
/// # Errors
/// Returns the scenario's failure with the report's path added, or an error from writing the report.
pub async fn record(
    scenario: impl Future<Output = Result<Figures>>,
    command: &str,
    path: &Path,
) -> Result<Figures> {
    let unwritable = |error| Error::new(format!("cannot write the report {}: {error}", path.display()));
    // A long run must not be lost to a wrong path.
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(path, ""))
        .map_err(unwritable)?;
    let report = Report::new();
    let outcome = report.clone().scope(scenario).await;
    let written = report.with(|recorded| {
        fs::write(path, page(recorded, command, &outcome, report.now()))?;
        if recorded.imported || recorded.history.operations.is_empty() {
            return Ok(());
        }
        recorded.history.write(File::create(history_path(path))?)
    });
    written.map_err(unwritable)?;
    outcome.map_err(|error| error.with(format!("report: {}", path.display())))
}

fn page(recorded: &mut Recorded, command: &str, outcome: &Result<Figures>, now: u64) -> String {
    let violation = outcome.as_ref().err().map(|error| {
        let other =
            || Violation::new("the scenario", error.to_string().lines().next().unwrap_or_default(), &[]);
        recorded.violation.take().unwrap_or_else(other)
    });
    let history = &mut recorded.history;
    let ended_at = if recorded.imported { last_time(history) } else { now };
    end_faults(&mut history.marks, ended_at);
    let page = Page {
        title: if recorded.imported { "Cairn: a recorded history" } else { "Cairn: real processes" }
            .to_owned(),
        replay: command.to_owned(),
        violation: violation.as_ref(),
        ended_at,
        verdicts: &recorded.verdicts.0,
        figures: &[recorded.figures.all(), outcome.as_ref().map_or(&[][..], Figures::all)].concat(),
        members: &history.members,
        operations: &history.operations,
        marks: &history.marks,
        explanation: None,
    };
    page.html()
}

fn last_time(history: &History) -> u64 {
    let times = history.operations.iter().flat_map(|op| [op.call, op.ret]);
    times.chain(history.marks.iter().map(|mark| mark.at)).filter(|at| *at != NEVER).max().unwrap_or(0)
}

/// Returns the path of the history that belongs to a report.
pub fn history_path(report: &Path) -> PathBuf {
    report.with_extension("history.json")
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
    add_mark(url, name, kind, 0, text);
}

/// Records a fault of the member `name` at `url` that lasts until [`faults_end`].
pub fn fault_starts(url: &str, name: &str, text: &str) {
    add_mark(url, name, Kind::Fault, NEVER, text);
}

/// Records that all faults have ended.
pub fn faults_end() {
    update(|report, recorded| end_faults(&mut recorded.history.marks, report.now()));
}

fn end_faults(marks: &mut [Mark], now: u64) {
    for mark in marks.iter_mut().filter(|mark| mark.kind == Kind::Fault && mark.value == NEVER) {
        mark.value = now.saturating_sub(mark.at);
    }
}

fn add_mark(url: &str, name: &str, kind: Kind, value: u64, text: &str) {
    update(|report, Recorded { history, .. }| {
        let (at, member) = (report.now(), member(url));
        if !history.members.iter().any(|(known, _)| *known == member) {
            history.members.push((member, name.to_owned()));
        }
        history.marks.push(Mark { at, member, kind, value, text: text.to_owned() });
    });
}

/// Records that the member at `url` is the leader in `term`.
pub fn leader(url: &str, name: &str, term: u64) {
    update(|report, recorded| {
        let (at, member) = (report.now(), member(url));
        let before = recorded.history.marks.iter().rev().find(|mark| mark.kind == Kind::Leader);
        let before = before.map(|mark| (mark.member, mark.value));
        if before == Some((member, term)) {
            return;
        }
        let mark = |member, kind| Mark { at, member, kind, value: term, text: name.to_owned() };
        if let Some((last, _)) = before.filter(|(last, _)| *last != member) {
            recorded.history.marks.push(mark(last, Kind::Follower));
        }
        recorded.history.marks.push(mark(member, Kind::Leader));
    });
}

/// Records operations whose times are relative to `begin`.
pub fn operations(operations: &[Operation], begin: Instant) {
    update(|report, recorded| {
        let offset = report.since_begin(begin);
        let later = |at: u64| if at == NEVER { NEVER } else { at + offset };
        let shifted = operations.iter().cloned();
        recorded.history.operations.extend(shifted.map(|op| Operation {
            call: later(op.call),
            ret: later(op.ret),
            ..op
        }));
    });
}

/// Records figures that the report shows even if the scenario fails.
pub fn figures(figures: Figures) {
    update(|_, recorded| recorded.figures.extend(figures));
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
