//! The JSON log format, and the timestamp format that both log formats use.
//!
//! Keys are in zap's order: `level`, `ts`, `caller`, `msg`, then the event's fields in the order given.

use std::time::SystemTime;

use cairn_client::date::{self, Precision};

use super::Record;

/// Formats a record as one line, including the newline.
pub(super) fn line(record: &Record) -> String {
    let mut out = format!("{{\"level\":\"{}\",\"ts\":\"{}\"", record.level.as_str(), timestamp(record.time));
    let mut pair = |key: &str, value: &serde_json::Value| {
        out.push(',');
        out.push_str(&serde_json::Value::from(key).to_string());
        out.push(':');
        out.push_str(&value.to_string());
    };
    pair("caller", &record.caller.as_str().into());
    pair("msg", &record.msg.as_str().into());
    for (key, value) in &record.fields {
        pair(key, value);
    }
    out.push_str("}\n");
    out
}

/// Formats a time as `2006-01-02T15:04:05.000000Z`, always in UTC.
pub(crate) fn timestamp(time: SystemTime) -> String {
    date::rfc3339(time, Precision::Micros)
}
