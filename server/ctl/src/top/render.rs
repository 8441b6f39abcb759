//! Formats a member's report as lines of text.
//!
//! A member sends printable text. Control characters are replaced here too, so that no endpoint can control the terminal.

use std::time::Duration;

use cairn_core::go::format_duration;
use console::{Alignment, measure_text_width, pad_str};
use serde_json::Value;

use crate::output::size;

const GAP: &str = "  ";
/// The width below which a narrow terminal loses columns instead of more of each name.
const NAME_WIDTH_MIN: usize = 24;
/// The numbers that even a narrow terminal shows.
const ESSENTIAL: [&str; 6] = ["LOAD", "REQUESTS", "SENT", "LAG", "LIVE", "HISTORY"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Text,
    Count,
    Bytes,
    Micros,
    Seconds,
    /// A percentage of the same field of the total.
    Share,
}

/// A column's title, its field in a row, and its unit.
type Layout = (&'static str, &'static str, Unit);

const REQUESTS: &[Layout] = &[
    ("LOAD", "load", Unit::Share),
    ("REQUESTS", "requests", Unit::Count),
    ("WRITES", "writes", Unit::Count),
    ("FAILED", "failed", Unit::Count),
    ("RECEIVED", "receivedBytes", Unit::Bytes),
    ("SENT", "sentBytes", Unit::Bytes),
    ("TIME", "micros", Unit::Micros),
];
const EVENTS: Layout = ("EVENTS", "events", Unit::Count);
const LEASES: Layout = ("LEASES", "leases", Unit::Count);
const MAIN_CLIENT: Layout = ("MAIN CLIENT", "client", Unit::Text);
const MAIN_PREFIX: Layout = ("MAIN PREFIX", "prefix", Unit::Text);
const WATCHERS: &[Layout] = &[
    ("STATE", "state", Unit::Text),
    ("LAG", "lagSeconds", Unit::Seconds),
    ("REVISIONS", "lagRevisions", Unit::Count),
    ("PENDING", "pendingBytes", Unit::Bytes),
    ("SENT", "sentBytes", Unit::Bytes),
    ("WATCHERS", "watchers", Unit::Count),
    ("MEMBER", "member", Unit::Text),
    ("CLIENT", "client", Unit::Text),
];
const SPACE: &[Layout] = &[
    ("SHARE", "bytes", Unit::Share),
    ("LIVE", "liveBytes", Unit::Bytes),
    ("HISTORY", "historyBytes", Unit::Bytes),
    ("KEYS", "keys", Unit::Count),
    ("OLD VERSIONS", "oldVersions", Unit::Count),
    ("MAIN KEY", "key", Unit::Text),
    MAIN_CLIENT,
];

struct Column {
    /// The title, and then one cell for each row.
    cells: Vec<String>,
    width: usize,
    unit: Unit,
    is_zero: bool,
}

/// Returns the titles and the rows, in at most `width_max` columns of a terminal if possible. The column of `order` stays.
pub(super) fn table(report: &Value, order: &str, width_max: usize) -> Vec<String> {
    let (title, rest) = match report["view"].as_str() {
        Some("clients") => ("CLIENT", [REQUESTS, &[EVENTS, LEASES, MAIN_PREFIX]].concat()),
        Some("keys") => ("KEY", [REQUESTS, &[MAIN_CLIENT]].concat()),
        Some("watchers") => ("WATCHER", WATCHERS.to_vec()),
        Some("space") => ("PREFIX", SPACE.to_vec()),
        _ => ("PREFIX", [REQUESTS, &[EVENTS, MAIN_CLIENT]].concat()),
    };
    let layouts = std::iter::once((title, "name", Unit::Text)).chain(rest);
    let mut columns: Vec<Column> = layouts.map(|layout| Column::new(report, layout)).collect();
    fit(&mut columns, order, width_max);
    let line = |index| {
        let cells: Vec<String> = columns.iter().map(|column| column.padded(index)).collect();
        cells.join(GAP).trim_end().to_owned()
    };
    (0..=list(&report["rows"]).len()).map(line).collect()
}

/// Returns what the report covers, and which members it lacks.
pub(super) fn notes(report: &Value) -> Vec<String> {
    let members = list(&report["members"]);
    let missing: Vec<&Value> = members.iter().filter(|member| !member["error"].is_null()).collect();
    let coverage = format!("{} of {} members", members.len() - missing.len(), members.len());
    let total = |field: &str| number(&report["total"][field]);
    let mut notes = vec![match report["view"].as_str() {
        Some("watchers") => format!("Watch streams at {coverage}."),
        Some("space") => format!(
            "{} live and {} of history at revision {}, {}.",
            size(total("liveBytes")),
            size(total("historyBytes")),
            number(&report["revision"]),
            match number(&report["compactRevision"]) {
                0 => "never compacted".to_owned(),
                revision => format!("compacted at {revision}"),
            }
        ),
        _ => {
            let seconds = report["seconds"].as_f64().unwrap_or_default().max(1.0);
            let span = format_duration(Duration::from_secs(seconds as u64));
            let rate = total("requests") as f64 / seconds;
            format!("{} requests ({rate:.1}/s) in the last {span} at {coverage}.", total("requests"))
        }
    }];
    if report["exact"] == false {
        notes.push("There are too many prefixes for exact rows.".to_owned());
    }
    for member in missing {
        notes.push(format!(
            "The clients of {} are missing: {}.",
            text(&member["name"]),
            text(&member["error"])
        ));
    }
    notes
}

/// Narrows a table: first by columns of zeros, then by long names, then by the last numbers, and then by all names.
fn fit(columns: &mut Vec<Column>, order: &str, width_max: usize) {
    let is_optional = |column: &Column| {
        let title = column.cells[0].as_str();
        column.unit != Unit::Text && !ESSENTIAL.contains(&title) && !title.eq_ignore_ascii_case(order)
    };
    while columns.iter().map(|column| column.width + GAP.len()).sum::<usize>() - GAP.len() > width_max {
        let zeros = columns.iter().rposition(|column| is_optional(column) && column.is_zero);
        let last = columns.iter().rposition(is_optional);
        let names = columns.iter_mut().filter(|column| column.unit == Unit::Text && column.width > 1);
        let Some(widest) = names.max_by_key(|column| column.width) else { return };
        if let Some(at) = zeros.or(last.filter(|_| widest.width <= NAME_WIDTH_MIN)) {
            columns.remove(at);
        } else {
            widest.width -= 1;
        }
    }
}

impl Column {
    fn new(report: &Value, (title, field, unit): Layout) -> Self {
        let values = || list(&report["rows"]).iter().map(|row| &row[field]);
        let total = number(&report["total"][field]).max(1);
        let cell = |value: &Value| match unit {
            Unit::Text => text(value),
            Unit::Count => value.as_i64().unwrap_or_default().to_string(),
            Unit::Bytes => size(number(value)),
            Unit::Micros if number(value) < 1_000_000 => format!("{:.1}ms", number(value) as f64 / 1e3),
            Unit::Micros => format!("{:.1}s", number(value) as f64 / 1e6),
            Unit::Seconds => format_duration(Duration::from_secs(number(value))),
            Unit::Share => format!("{:.0}%", 100.0 * number(value) as f64 / total as f64),
        };
        let cells: Vec<String> = std::iter::once(title.to_owned()).chain(values().map(cell)).collect();
        let width = cells.iter().map(|cell| measure_text_width(cell)).max().unwrap_or_default();
        Self { cells, width, unit, is_zero: values().all(|value| value == 0) }
    }

    fn padded(&self, index: usize) -> String {
        let alignment = if self.unit == Unit::Text { Alignment::Left } else { Alignment::Right };
        pad_str(&shorten(&self.cells[index], self.width), self.width, alignment, None).into_owned()
    }
}

/// Cuts the middle out of a wide text, because keys differ at their ends.
pub(super) fn shorten(text: &str, width_max: usize) -> String {
    if measure_text_width(text) <= width_max {
        return text.to_owned();
    }
    let characters: Vec<char> = text.chars().collect();
    let mut cuts = (0..characters.len().min(width_max)).rev().map(|kept| {
        let end = &characters[characters.len() - kept / 2..];
        characters[..kept.div_ceil(2)].iter().chain(&['~']).chain(end).collect::<String>()
    });
    cuts.find(|cut| measure_text_width(cut) <= width_max).unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or("-").replace(char::is_control, " ")
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_narrow_table_keeps_both_names_and_its_order() {
        let row = json!({
            "name": format!("/start\u{1b}[2J/{}/end", "x".repeat(100)), "client": "10.0.0.1:4000 user=scheduler",
            "load": 3, "requests": 1, "writes": 1, "failed": 0, "receivedBytes": 1, "sentBytes": 1, "micros": 1500,
        });
        let lines = table(&json!({ "view": "keys", "total": { "load": 4 }, "rows": [row] }), "time", 80);
        assert!(lines.iter().all(|line| line.len() <= 80 && !line.contains(char::is_control)), "{lines:#?}");
        for part in ["/start", "/end", "75%", "1.5ms", "10.0.0.1", "scheduler"] {
            assert!(lines[1].contains(part), "{part} in {lines:#?}");
        }
    }
}
