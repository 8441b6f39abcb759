//! Log lines on stderr in the formats of etcd's tools, for scripts that search them.
//!
//! Only the compatibility modes write these lines.

use std::fmt::Write as _;
use std::panic::Location;
use std::time::SystemTime;

use time::UtcDateTime;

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
    let (date, time, _) = now();
    let mut line = format!("{date}T{time}Z\t{level}\t{}\t{message}", caller());
    if !fields.is_empty() {
        let fields = fields.iter().map(|(name, value)| format!("\"{name}\": {value}"));
        let _ = write!(line, "\t{{{}}}", fields.collect::<Vec<_>>().join(", "));
    }
    eprintln!("{line}");
}

/// Prints a line about the environment like etcdctl 3.4. `level` is a letter.
pub(crate) fn flags(level: char, message: &str) {
    if Compat::V3_4.applies() {
        let (date, time, micros) = now();
        eprint!("{date} {time}.{micros:06} {level} | ");
    }
    eprintln!("pkg/flags: {message}");
}

fn encoded<'a>(fields: &[(&'a str, &str)]) -> Vec<(&'a str, String)> {
    fields.iter().map(|(name, value)| (*name, json::string(value))).collect()
}

#[track_caller]
fn json_line(level: &str, message: &str, fields: &[(&str, String)]) {
    if Compat::V3_4.applies() {
        let (date, time, micros) = now();
        let line = Object::new().text("level", level).text("ts", &format!("{date}T{time}.{micros:06}Z"));
        let line = line.text("caller", &caller()).text("msg", message);
        eprintln!("{}", fields.iter().fold(line, |line, (name, value)| line.raw(name, value)).end());
    }
}

#[track_caller]
fn caller() -> String {
    let location = Location::caller();
    format!("{}:{}", location.file().replace("server/ctl/src", "ctl"), location.line())
}

/// Returns the date, the time of day and the microseconds, in UTC.
fn now() -> (String, String, u32) {
    let now = UtcDateTime::from(SystemTime::now());
    let (hour, minute, second) = now.as_hms();
    let date = format!("{:04}-{:02}-{:02}", now.year(), u8::from(now.month()), now.day());
    (date, format!("{hour:02}:{minute:02}:{second:02}"), now.microsecond())
}
