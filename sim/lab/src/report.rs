//! Presents a trial: a summary on the standard output, and the files of the report's directory.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use crate::error::Error;
use crate::failure::{self, Culprit, Failure};
use crate::fault::Host;
use crate::lab::Lab;
use crate::options::quote;
use crate::record::{Record, Stream, Subject, What};
use crate::report_directory::{SCRIPT, SCRIPT_HEADER, TIMELINE};
use crate::run::TTL_WAIT_MAX;
use crate::tally::{Tally, counted};
use crate::trial::{self, Trial};
use crate::{seconds, timeline};

/// The summary has this many of the check's first lines, and of the run's last events.
const LINES_MAX: usize = 12;
const LINE_CHARS_MAX: usize = 200;

/// Prints a line. A closed pipe must not hide the exit code.
pub(crate) fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

pub(crate) fn title(lab: &Lab) -> String {
    let options = &lab.options;
    let copies = if options.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", options.copies) };
    let members = counted(options.members.into(), "member");
    format!("Testing {copies} of {} with {members} of {}.", options.quoted_command(), lab.server_name)
}

pub(crate) fn present(lab: &Lab, trial: &Trial) -> Result<(), Error> {
    let tool = std::env::args_os().next().unwrap_or_default();
    let replay = lab.options.replay_command(&tool.to_string_lossy(), &trial.plan);
    let timeline = lab.options.report.join(TIMELINE);
    let seed = trial.plan.seed;
    let record = &trial.record;
    match &record.failure {
        Some(failure) => explain(trial, failure),
        None if lab.options.replay.is_some() => {
            say(&format!("PASSED: seed {seed}."));
            record.tally.summary(lab).iter().for_each(|line| say(line));
        }
        None => {
            say(&format!("Timeline of seed {seed}: {}", timeline.display()));
            return write_files(lab, trial, &replay);
        }
    }
    list_refusals(&record.tally);
    if lab.options.replay.is_some() {
        for fault in trial.plan.faults.0.iter().filter(|fault| !record.injected.contains(fault)) {
            say(&format!("Not injected: {fault} came after the end, or had nothing to hit."));
        }
    }
    say(&format!("\nTimeline: {}", timeline.display()));
    say(&format!("Replay:   {replay}"));
    say(&format!("Trace:    {}", timeline::trace(record)));
    write_files(lab, trial, &replay)
}

pub(crate) fn list_refusals(tally: &Tally) {
    if !tally.refusals.is_empty() {
        say("\nNot simulated, so the program got an error:");
    }
    for refusal in &tally.refusals {
        say(&format!("  {}", printable(refusal)));
    }
}

/// Returns the sentence that says who has failed.
fn headline(trial: &Trial, failure: &Failure) -> String {
    let seed = trial.plan.seed;
    match failure.culprit() {
        Culprit::Program if trial.record.faults.is_empty() => {
            format!("FAILED without any fault, in seed {seed}")
        }
        Culprit::Program => format!("FAILED in seed {seed}"),
        Culprit::Cluster => format!("NO VERDICT on the program, because the cluster failed in seed {seed}"),
        Culprit::Lab => format!("NO VERDICT on the program, because the lab cannot judge seed {seed}"),
    }
}

fn explain(trial: &Trial, failure: &Failure) {
    say(&format!("\n{}: {}.", headline(trial, failure), printable(&failure.to_string())));
    let output: Vec<&str> = failure.output().lines().collect();
    for line in output.iter().take(LINES_MAX) {
        say(&format!("  {}", printable(line)));
    }
    if output.len() > LINES_MAX {
        say(&format!("  (The timeline has {} more.)", counted(output.len() - LINES_MAX, "line")));
    }
    for hint in failure.hints(!trial.record.faults.is_empty()) {
        say(&hint);
    }
    if let (Failure::Hangs { .. }, Some(ttl)) =
        (failure, trial.record.tally.ttls.range(TTL_WAIT_MAX + 1..).last())
    {
        say(&format!(
            "The program may wait for a lease with a TTL of {} s, which exceeds the timeout.",
            seconds::short(*ttl)
        ));
    }
    let mut faults = trial.record.faults.clone();
    faults.sort_by_key(|fault| fault.at);
    if !faults.is_empty() {
        say("\nFaults:");
    }
    for fault in faults {
        let subject = fault.host.map_or("the store".to_owned(), |host| host.to_string());
        say(&format!("{:>9} s  {subject} {}", seconds::fixed(fault.at), fault.effect()));
    }
    let expiries: Vec<_> = trial.record.notes.iter().filter(|note| note.subject == Subject::Expiry).collect();
    if !expiries.is_empty() {
        say("\nExpiries:");
    }
    for note in &expiries[expiries.len().saturating_sub(LINES_MAX)..] {
        say(&format!("{:>9} s  {}", seconds::fixed(note.at), note.text));
    }
    let (heading, lines) = evidence(&trial.record, failure);
    if !lines.is_empty() {
        say(&format!("\n{heading}:"));
    }
    for line in &lines[lines.len().saturating_sub(LINES_MAX)..] {
        say(line);
    }
}

/// Returns the output that is most likely to explain a failure, with a heading.
fn evidence(record: &Record, failure: &Failure) -> (String, Vec<String>) {
    let lines = |is_wanted: &dyn Fn(Host, &str) -> bool| {
        let mut lines = Vec::new();
        for event in &record.events {
            let (What::Printed(_, bytes) | What::Unfinished(_, bytes)) = &event.what else { continue };
            let text = String::from_utf8_lossy(bytes);
            if is_wanted(event.host, &text) {
                lines.push(format!(
                    "{:>9} s  {}: {}",
                    seconds::fixed(event.at),
                    event.host,
                    printable(&text)
                ));
            }
        }
        lines
    };
    let failed = failure.hosts();
    if !failed.is_empty() {
        let heading = format!("Last output of {}", failure::list(failed));
        return (heading, lines(&|host, _| failed.contains(&host)));
    }
    let quoted = failure.quoted_lines();
    let found = lines(&|host, text| matches!(host, Host::Copy(_)) && quoted.contains(text.trim()));
    if found.is_empty() {
        ("Last output".to_owned(), lines(&|host, _| matches!(host, Host::Copy(_))))
    } else {
        ("Output that the check quotes".to_owned(), found)
    }
}

/// Shortens a line, and keeps its control characters from the terminal.
fn printable(line: &str) -> String {
    let shown = line.chars().take(LINE_CHARS_MAX);
    let mut text: String = shown.map(|c| if c.is_control() { ' ' } else { c }).collect();
    if line.chars().count() > LINE_CHARS_MAX {
        text.push_str("...");
    }
    text
}

fn write_files(lab: &Lab, trial: &Trial, replay: &str) -> Result<(), Error> {
    let directory = &lab.options.report;
    let write = |name: &str, contents: &[u8]| {
        let path = directory.join(name);
        fs::write(&path, contents).map_err(Error::at(&path))
    };
    // The script comes first, because it marks the directory as a report.
    let script = format!("{SCRIPT_HEADER}cd {} && exec {replay}\n", quote(&lab.directory.to_string_lossy()));
    write(SCRIPT, script.as_bytes())?;
    let path = directory.join(SCRIPT);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).map_err(Error::at(&path))?;
    trial::write_results(lab, &trial.record, directory)?;
    for member in lab.members() {
        let log = trial.record.output(member, &[Stream::Stdout, Stream::Stderr]);
        write(&format!("{}.log", member.file_stem()), &log)?;
    }
    let headline = trial.record.failure.as_ref().map(|failure| headline(trial, failure));
    let headline = headline.unwrap_or_else(|| format!("Seed {}", trial.plan.seed));
    write(TIMELINE, timeline::html(lab, &trial.record, &headline, replay).as_bytes())
}
