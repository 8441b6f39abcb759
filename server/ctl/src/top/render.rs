//! Formats a member's report as lines of text.
//!
//! A member sends printable text. Control characters are replaced here too, so that no endpoint can control the terminal.

use std::time::Duration;

use bytesize::ByteSize;
use cairn_core::go::format_duration;
use console::{Alignment, measure_text_width, pad_str};
use serde_json::Value;

use super::shorten::shorten_all;
use crate::output::size;

const GAP: &str = "  ";
/// The width below which a narrow terminal loses columns instead of more of each name.
const NAME_WIDTH_MIN: usize = 24;
/// The numbers that even a narrow terminal shows.
const ESSENTIAL: [&str; 9] = ["LOAD", "REQUESTS", "SENT", "LAG", "LIVE", "HISTORY", "USED", "LIMIT", "HELD"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Text,
    Count,
    Bytes,
    /// Bytes in the units in which operators give limits, and in which `doctor` reports them.
    BinaryBytes,
    BinaryBytesPerSecond,
    Micros,
    Seconds,
    /// A percentage of the same field of the total.
    Share,
    /// An amount in the unit that its row names.
    Amount,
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
const CONNECTIONS: Layout = ("CONNECTIONS", "connections", Unit::Count);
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
const RESOURCES: &[Layout] = &[
    ("MEMBER", "member", Unit::Text),
    ("USED", "used", Unit::Amount),
    ("LIMIT", "limit", Unit::Amount),
    ("HELD", "held", Unit::Amount),
    MAIN_CLIENT,
    MAIN_PREFIX,
];

const LIMITS: &[Layout] = &[
    ("NUMBER", "number", Unit::Count),
    ("USED", "bytes", Unit::BinaryBytes),
    ("HISTORY", "historyBytes", Unit::BinaryBytes),
    ("LIMIT", "bytesMax", Unit::BinaryBytes),
    ("KEYS", "keys", Unit::Count),
    ("KEY LIMIT", "keysMax", Unit::Count),
    ("RATE LIMIT", "writeBytesPerSecond", Unit::BinaryBytesPerSecond),
    ("REVERTING TO", "revertingTo", Unit::Count),
];

struct Column {
    /// The title, and then one cell for each row.
    cells: Vec<String>,
    width: usize,
    unit: Unit,
    is_zero: bool,
}

/// Returns the titles and the rows, in at most `width_max` columns of a terminal if possible. The column of `order` stays.
pub(crate) fn table(report: &Value, order: &str, width_max: usize) -> Vec<String> {
    let (title, rest) = match report["view"].as_str() {
        // This column appears only on request, so that scripts find the others in their places.
        Some("clients") if order == "connections" => {
            ("CLIENT", [REQUESTS, &[EVENTS, LEASES, CONNECTIONS, MAIN_PREFIX]].concat())
        }
        Some("resources") => ("RESOURCE", RESOURCES.to_vec()),
        Some("limits") => ("PREFIX", LIMITS.to_vec()),
        Some("clients") => ("CLIENT", [REQUESTS, &[EVENTS, LEASES, MAIN_PREFIX]].concat()),
        Some("keys") => ("KEY", [REQUESTS, &[MAIN_CLIENT]].concat()),
        Some("watchers") => ("WATCHER", WATCHERS.to_vec()),
        Some("space") => ("PREFIX", SPACE.to_vec()),
        _ => ("PREFIX", [REQUESTS, &[EVENTS, MAIN_CLIENT]].concat()),
    };
    let layouts = std::iter::once((title, "name", Unit::Text)).chain(rest);
    let mut columns: Vec<Column> = layouts.map(|layout| Column::new(report, layout)).collect();
    fit(&mut columns, order, width_max);
    for column in &mut columns {
        column.cells = shorten_all(&column.cells, column.width);
    }
    let line = |index| {
        let cells: Vec<String> = columns.iter().map(|column| column.padded(index)).collect();
        cells.join(GAP).trim_end().to_owned()
    };
    (0..=list(&report["rows"]).len()).map(line).collect()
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
        let cell = |(row, value): (&Value, &Value)| match unit {
            Unit::Text => text(value),
            Unit::Amount if value.is_null() => text(value),
            _ if value.is_null() && report["view"] == "limits" => text(value),
            Unit::Amount if row["unit"] == "bytes" => size(number(value)),
            Unit::Amount if row["unit"] == "millicores" => format!("{:.2}", number(value) as f64 / 1e3),
            Unit::Amount => number(value).to_string(),
            Unit::Count => value.as_number().map_or_else(|| "0".to_owned(), ToString::to_string),
            Unit::Bytes => size(number(value)),
            Unit::BinaryBytes => ByteSize(number(value)).display().iec().to_string(),
            Unit::BinaryBytesPerSecond => format!("{}/s", ByteSize(number(value)).display().iec()),
            Unit::Micros if number(value) < 1_000_000 => format!("{:.1}ms", number(value) as f64 / 1e3),
            Unit::Micros => format!("{:.1}s", number(value) as f64 / 1e6),
            Unit::Seconds => format_duration(Duration::from_secs(number(value))),
            Unit::Share => format!("{:.0}%", 100.0 * number(value) as f64 / total as f64),
        };
        let cells: Vec<String> = std::iter::once(title.to_owned())
            .chain(list(&report["rows"]).iter().zip(values()).map(cell))
            .collect();
        let width = cells.iter().map(|cell| measure_text_width(cell)).max().unwrap_or_default();
        Self { cells, width, unit, is_zero: values().all(|value| value == 0) }
    }

    fn padded(&self, index: usize) -> String {
        let alignment = if self.unit == Unit::Text { Alignment::Left } else { Alignment::Right };
        pad_str(&self.cells[index], self.width, alignment, None).into_owned()
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or("-").replace(char::is_control, " ")
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

pub(super) fn list(value: &Value) -> &[Value] {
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

    #[test]
    fn limits_have_binary_units() {
        let row = json!({ "name": "/a/", "bytesMax": 2_u64 << 30, "writeBytesPerSecond": 5 << 20 });
        let lines = table(&json!({ "view": "limits", "rows": [row] }), "", usize::MAX);
        assert!(lines[1].contains("2.0 GiB") && lines[1].contains("5.0 MiB/s"), "{lines:#?}");
    }
}
