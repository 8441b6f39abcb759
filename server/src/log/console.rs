//! The console log format: tab-separated time, level, caller and message, followed by any fields as one JSON
//! object.

use super::Record;
use super::json::timestamp;

/// Formats a record as one line, including the newline.
pub(super) fn line(record: &Record) -> String {
    let mut out =
        format!("{}\t{}\t{}\t{}", timestamp(record.time), record.level.as_str(), record.caller, record.msg);
    if !record.fields.is_empty() {
        let pairs: Vec<String> = record
            .fields
            .iter()
            .map(|(key, value)| format!("{}: {value}", serde_json::Value::from(key.as_str())))
            .collect();
        out.push_str(&format!("\t{{{}}}", pairs.join(", ")));
    }
    out.push('\n');
    out
}
