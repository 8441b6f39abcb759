//! Validates the logging flags.

use std::collections::BTreeSet;

use cairn_core::go::quote;

use super::super::values::Values;
use super::super::{ConfigError, Notice};
use crate::log::{LogConfig, LogFormat, LogLevel, LogOutput, Rotation};

pub(super) fn log_config(values: &Values, notices: &mut Vec<Notice>) -> Result<LogConfig, ConfigError> {
    match values.str("logger") {
        "zap" => {}
        "capnslog" => notices
            .push(Notice::warn("--logger=capnslog has no effect: the log has the format of --logger=zap")),
        other => return Err(values.error("logger", format!("unknown logger option {}", quote(other)))),
    }
    let level = match values.str("log-level") {
        _ if values.bool("debug") && values.source("log-level").is_none() => {
            notices.push(Notice::warn("--debug is deprecated, use --log-level=debug"));
            LogLevel::Debug
        }
        // zap has two more names.
        text if text.eq_ignore_ascii_case("warning") => LogLevel::Warn,
        text if text.eq_ignore_ascii_case("dpanic") => LogLevel::Panic,
        text => LogLevel::parse(text)
            .ok_or_else(|| values.error("log-level", format!("unrecognized level: {}", quote(text))))?,
    };
    let format = match values.str("log-format") {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => {
            let text = format!("unknown log format: {other}, supported values json, console");
            return Err(values.error("log-format", text));
        }
    };
    let mut names: Vec<&str> = values.str("log-outputs").split(',').collect();
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    if names.contains(&"") {
        return Err(values.error("log-outputs", "open sink \"\": open : no such file or directory"));
    }
    if names.len() > 1 && names.contains(&"default") {
        return Err(values.error("log-outputs", "multi logoutput for \"default\" is not supported yet"));
    }
    let outputs: Vec<LogOutput> = names.iter().map(|name| LogOutput::parse(name)).collect();
    let rotation = match values.bool("enable-log-rotation") {
        true => Some(rotation(values, &outputs, notices)?),
        false => None,
    };
    Ok(LogConfig { level, format, outputs, rotation })
}

fn rotation(
    values: &Values,
    outputs: &[LogOutput],
    notices: &mut Vec<Notice>,
) -> Result<Rotation, ConfigError> {
    let name = "log-rotation-config-json";
    if outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count() != 1 {
        let text = "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        return Err(values.error("log-outputs", text));
    }
    let json: serde_json::Value = serde_json::from_str(values.str(name))
        .map_err(|error| values.error(name, format!("improperly formatted log rotation config: {error}")))?;
    // Go's decoder ignores the case of a name, and skips null.
    let get = |key: &str| {
        let found = json.as_object()?.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(key));
        found.map(|(_, value)| value).filter(|value| !value.is_null())
    };
    let number = |key: &str| match get(key) {
        None => Ok(0),
        // etcd starts with a negative number too.
        Some(value) if value.as_i64().is_some_and(i64::is_negative) => Ok(0),
        Some(value) => value.as_u64().ok_or_else(|| {
            values.error(name, format!("invalid log rotation config: {key} must be a whole number"))
        }),
    };
    let (maxsize, maxage, maxbackups) = (number("maxsize")?, number("maxage")?, number("maxbackups")?);
    if !json.is_object() {
        return Err(values.error(name, "invalid log rotation config: not an object"));
    }
    let is_on = |key: &str| get(key).and_then(serde_json::Value::as_bool) == Some(true);
    if is_on("localtime") {
        notices.push(Notice::warn("log rotation option localtime has no effect in cairn"));
    }
    // The library etcd uses takes 0 as 100 MB.
    let size_mb = if maxsize == 0 { 100 } else { maxsize };
    Ok(Rotation {
        size_bytes_max: size_mb.saturating_mul(1024 * 1024),
        age_days_max: maxage,
        backups_max: maxbackups,
        compress: is_on("compress"),
    })
}
