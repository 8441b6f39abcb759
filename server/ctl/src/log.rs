//! Log lines on stderr in the formats of etcd's tools, for scripts that search them.
//!
//! Only the compatibility modes write these lines.

use std::fmt::Write as _;
use std::panic::Location;
use std::time::SystemTime;

use cairn_client::date::{self, Precision};

use crate::compat::Compat;
use crate::output::json::{self, Object};

/// Logs a step of an etcdctl command as JSON.
#[track_caller]
pub(crate) fn client(level: &str, message: &str, fields: &[(&str, &str)]) {
    json_line(level, message, &encoded(fields));
}

/// Logs a step of an offline command. Since 3.5 these lines are separated by tabs.
#[track_caller]
pub(crate) fn offline(level: &str, message: &str, fields: &[(&str, &str)]) {
    offline_json(level, message, &encoded(fields));
}

/// Like [`offline`], for values that are already JSON.
#[track_caller]
pub(crate) fn offline_json(level: &str, message: &str, fields: &[(&str, String)]) {
    if !Compat::V3_5.applies() {
        return json_line(level, message, fields);
    }
    let mut line = format!("{}\t{level}\t{}\t{message}", now(Precision::Seconds), caller());
    if !fields.is_empty() {
        let fields = fields.iter().map(|(name, value)| format!("\"{name}\": {value}"));
        let _ = write!(line, "\t{{{}}}", fields.collect::<Vec<_>>().join(", "));
    }
    eprintln!("{line}");
}

/// Prints a line about the environment like etcdctl 3.4. `level` is a letter.
pub(crate) fn flags(level: char, message: &str) {
    if Compat::V3_4.applies() {
        eprint!("{} {level} | ", now(Precision::Micros).trim_end_matches('Z').replace('T', " "));
    }
    eprintln!("pkg/flags: {message}");
}

fn encoded<'a>(fields: &[(&'a str, &str)]) -> Vec<(&'a str, String)> {
    fields.iter().map(|(name, value)| (*name, json::string(value))).collect()
}

#[track_caller]
fn json_line(level: &str, message: &str, fields: &[(&str, String)]) {
    if Compat::V3_4.applies() {
        let line = Object::new().text("level", level).text("ts", &now(Precision::Micros));
        let line = line.text("caller", &caller()).text("msg", message);
        eprintln!("{}", fields.iter().fold(line, |line, (name, value)| line.raw(name, value)).end());
    }
}

#[track_caller]
fn caller() -> String {
    let location = Location::caller();
    format!("{}:{}", location.file().replace("server/ctl/src", "ctl"), location.line())
}

fn now(precision: Precision) -> String {
    date::rfc3339(SystemTime::now(), precision)
}
