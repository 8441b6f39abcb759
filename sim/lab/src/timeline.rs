//! Turns a record into the HTML page of `cairn-checkers`. The copies, the members and the store each get a row.

use cairn_checkers::Violation;
use cairn_checkers::page::{Kind, Mark, Page};
use cairn_machine::Exit;

use crate::failure::Failure;
use crate::fault::Host;
use crate::lab::Lab;
use crate::record::{Event, NEW_LEADER, Record, Stream, Subject, What};
use crate::seconds;

/// The page has the lines that the check quotes, and this many of the copies' other lines, counted from the end.
const LINES_MAX: usize = 5_000;
const LINE_CHARS_MAX: usize = 1_000;
const STORE_ROW: u64 = 200;
/// Cairn and etcd log these phrases, followed by the term.
const ROLES: [(&str, Kind); 3] = [
    (NEW_LEADER, Kind::Leader),
    (" became follower at term ", Kind::Follower),
    (" became candidate at term ", Kind::Candidate),
];

/// Describes the digest by which two runs can be compared.
pub(crate) fn trace(record: &Record) -> String {
    format!("{:016x}, over {} system calls", record.trace.hash, record.trace.calls)
}

pub(crate) fn html(lab: &Lab, record: &Record, headline: &str, replay: &str) -> String {
    let mut marks = marks(record);
    let mut figures = vec![
        ("cluster".to_owned(), lab.server_name.clone()),
        ("simulated time".to_owned(), format!("{} s", seconds::short(record.ended_at))),
        ("trace".to_owned(), trace(record)),
    ];
    let omitted = drop_early_lines(&mut marks);
    if omitted > 0 {
        figures.push(("early lines that only the copies' files have".to_owned(), omitted.to_string()));
    }
    if record.dropped_notes > 0 {
        figures.push((
            "early requests and writes that are not shown".to_owned(),
            record.dropped_notes.to_string(),
        ));
    }
    figures.extend(record.tally.refusals.iter().map(|what| ("not simulated".to_owned(), what.clone())));
    let mut rows: Vec<(u64, String)> =
        lab.hosts().into_iter().map(|host| (row(host), host.to_string())).collect();
    rows.push((STORE_ROW, "store".to_owned()));
    let violation =
        record.failure.as_ref().map(|failure| Violation::new(&failure.to_string(), failure.output(), &[]));
    let page = Page {
        title: format!("{}: {headline}", lab.options.command[0]),
        replay: replay.to_owned(),
        violation: violation.as_ref(),
        ended_at: record.ended_at,
        verdicts: &[],
        figures: &figures,
        members: &rows,
        operations: &[],
        marks: &marks,
        explanation: None,
    };
    page.html()
}

fn row(host: Host) -> u64 {
    match host {
        Host::Member(number) => number.into(),
        Host::Copy(number) => 100 + u64::from(number),
    }
}

fn marks(record: &Record) -> Vec<Mark> {
    let quoted = record.failure.as_ref().map(Failure::quoted_lines).unwrap_or_default();
    let mut marks = Vec::new();
    for event in &record.events {
        let Some(mut mark) = event_mark(event) else { continue };
        let is_line = matches!(mark.kind, Kind::Stdout | Kind::Stderr);
        if is_line {
            mark.value = quoted.contains(mark.text.trim()).into();
            mark.text = mark.text.chars().take(LINE_CHARS_MAX).collect();
            // The lab's last kill reveals an unfinished line.
            mark.at = mark.at.min(record.ended_at);
        }
        // Later events belong to the lab's inspection of the cluster.
        let is_last_kill = matches!(event.what, What::Ended(Exit::Killed)) && event.at == record.ended_at;
        if mark.at <= record.ended_at && !is_last_kill {
            marks.push(mark);
        }
    }
    for note in &record.notes {
        let member = if let Subject::Message(copy) = note.subject { row(copy) } else { STORE_ROW };
        // The lab's watch may report the last write after the end.
        let at = note.at.min(record.ended_at);
        marks.push(Mark { at, member, kind: Kind::Note, value: 0, text: note.text.clone() });
    }
    for fault in &record.faults {
        let (member, text) = match fault.host {
            Some(host) => (row(host), fault.effect()),
            None => (0, format!("the store {}", fault.effect())),
        };
        marks.push(Mark { at: fault.at, member, kind: Kind::Fault, value: fault.duration, text });
    }
    marks.sort_by_key(|mark| mark.at);
    marks
}

fn event_mark(event: &Event) -> Option<Mark> {
    let mark = |kind, value, text: String| Mark { at: event.at, member: row(event.host), kind, value, text };
    match (&event.what, event.host) {
        (What::Started, _) => Some(mark(Kind::Up, 0, "starts".to_owned())),
        (What::Sigterm, _) => Some(mark(Kind::Note, 0, "receives SIGTERM".to_owned())),
        (What::Ended(exit), _) => Some(mark(Kind::Down, 0, exit.to_string())),
        (What::Printed(stream, line), Host::Copy(_)) => {
            Some(mark(line_kind(*stream), 0, String::from_utf8_lossy(line).into_owned()))
        }
        (What::Unfinished(stream, line), Host::Copy(_)) => {
            Some(mark(line_kind(*stream), 0, format!("{} [unfinished]", String::from_utf8_lossy(line))))
        }
        (What::Unfinished(..), Host::Member(_)) => None,
        (What::Printed(_, line), Host::Member(_)) => {
            let line = String::from_utf8_lossy(line);
            ROLES.iter().find_map(|(phrase, kind)| {
                let (_, rest) = line.split_once(phrase)?;
                let term = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
                Some(mark(*kind, term, String::new()))
            })
        }
    }
}

fn line_kind(stream: Stream) -> Kind {
    match stream {
        Stream::Stdout => Kind::Stdout,
        Stream::Stderr => Kind::Stderr,
    }
}

/// Bounds the size of the page, and returns the number of lines that it has dropped.
fn drop_early_lines(marks: &mut Vec<Mark>) -> usize {
    let is_plain_line = |mark: &Mark| matches!(mark.kind, Kind::Stdout | Kind::Stderr) && mark.value == 0;
    let excess = marks.iter().filter(|mark| is_plain_line(mark)).count().saturating_sub(LINES_MAX);
    let mut dropped = 0;
    marks.retain(|mark| {
        let is_dropped = dropped < excess && is_plain_line(mark);
        dropped += usize::from(is_dropped);
        !is_dropped
    });
    excess
}
