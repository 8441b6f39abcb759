//! The raw flag values and the source of each.
//!
//! This module supplies defaults, and handles flags that are aliases, have no effect or are refused. Values
//! are strings in flag syntax that have passed `Kind::check`, so the typed getters cannot fail.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use cairn_core::go::{format_duration, parse_duration, quote};

use super::syntax::{parse_bool, parse_int, parse_uint};
use super::table::{self, Flag, Kind, Status};
use super::urls::{self, Url};
use super::{ConfigError, Notice, gates};
use crate::log::LogLevel;

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// A command-line flag.
    Flag(&'static str),
    /// An environment variable.
    Env(String),
    /// A configuration file and the key in it.
    File(String, &'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag(name) => write!(f, "flag --{name}"),
            Source::Env(name) => write!(f, "environment variable {name}"),
            Source::File(path, key) => write!(f, "key {key} in {path}"),
        }
    }
}

/// All values that were set.
#[derive(Debug, Clone, Default)]
pub(super) struct Values {
    set: BTreeMap<&'static str, (Source, String)>,
    /// The values of `Kind::Names` that were given as sequences.
    names: BTreeMap<&'static str, Vec<String>>,
    gates: Vec<(String, bool)>,
}

impl Values {
    pub(super) fn from_flags(set: Vec<(&'static Flag, String)>, notices: &mut Vec<Notice>) -> Values {
        let mut values = Values::default();
        for (flag, value) in set {
            if flag.status == Status::Legacy {
                let msg = format!("flag \"-{}\" is no longer supported - ignoring.", flag.name);
                notices.push(Notice::warn(msg));
            }
            values.insert(flag, Source::Flag(flag.name), value);
        }
        values
    }

    /// Sets a value. As in etcd, it replaces the earlier value, except that gates accumulate and a URL list stays
    /// if the new value is empty or one of its URLs.
    pub(super) fn insert(&mut self, flag: &'static Flag, source: Source, value: String) {
        let earlier = self.text(flag);
        let value = match flag.kind {
            Kind::Gates if !earlier.is_empty() => format!("{earlier},{value}"),
            Kind::Urls if value.is_empty() || earlier.split(',').any(|url| url == value) => {
                earlier.to_owned()
            }
            _ => value,
        };
        self.names.remove(flag.name);
        self.set.insert(flag.name, (source, value));
    }

    pub(super) fn insert_names(&mut self, flag: &'static Flag, source: Source, names: Vec<String>) {
        self.insert(flag, source, names.join(","));
        self.names.insert(flag.name, names);
    }

    /// Applies the status of each flag that is set: copies aliases to their targets, warns about flags
    /// without effect, and fails on refused flags.
    pub(super) fn apply_statuses(&mut self, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
        let explicit =
            gates::parse(self.str("feature-gates")).expect("the value was validated when it was set");
        for (name, (source, value)) in self.set.clone() {
            let flag = table::find(name).expect("only table flags are inserted");
            match flag.status {
                Status::Works | Status::Legacy => {}
                Status::NoOp(_) if is_same_value(flag, &value, flag.default) => {}
                Status::NoOp(why) => notices.push(no_effect(&source, why)),
                Status::Refused(_) if is_same_value(flag, &value, flag.default) => {}
                Status::Refused(_) if name == table::V2_ON_V3 && !self.bool("enable-v2") => {
                    notices.push(no_effect(&source, "the v2 API is off"));
                }
                Status::Refused(why) => return Err(unsupported_flag_error(name, why, &source)),
                Status::Alias(target) => {
                    notices.push(Notice::warn(format!("{source} is deprecated, use --{target}")));
                    let to = table::find(target).expect("a unit test checks that every alias target exists");
                    if let Some((other, theirs)) = self.set.get(target)
                        && !is_same_value(to, theirs, &value)
                        && !is_same_value(to, theirs, to.default)
                    {
                        // Templates often spell out the defaults of both names.
                        if is_same_value(to, &value, to.default) {
                            continue;
                        }
                        let text = format!("--{name} and --{target} are set to different values");
                        return Err(ConfigError::new(text).note(format!("set by {source} and by {other}")));
                    }
                    match to.status {
                        Status::Refused(why) if !is_same_value(to, &value, to.default) => {
                            return Err(unsupported_flag_error(name, why, &source));
                        }
                        Status::NoOp(why) => notices.push(no_effect(&source, why)),
                        _ => {}
                    }
                    self.set.insert(target, (source, value));
                }
                Status::GateAlias(gate) => {
                    notices.push(Notice::warn(format!(
                        "{source} is deprecated, use --feature-gates={gate}={value}"
                    )));
                    if explicit.iter().any(|(other, _)| other == gate) {
                        return Err(ConfigError::new(format!(
                            "cannot specify both flags: --{name}=(true|false) and --feature-gates={gate}=(true|false) \
                             at the same time, please just use --feature-gates={gate}=(true|false)"
                        )));
                    }
                    self.gates.push((
                        gate.to_owned(),
                        parse_bool(&value).expect("the value was validated when it was set"),
                    ));
                }
            }
        }
        self.gates.extend(explicit);
        notices.extend(self.gates.iter().filter_map(|(gate, on)| {
            let why = gates::no_effect(gate, *on)?;
            Some(Notice::warn(format!("the feature gate {gate}={on} has no effect: {why}")))
        }));
        Ok(())
    }

    pub(super) fn gates(&self) -> &[(String, bool)] {
        &self.gates
    }

    pub(super) fn source(&self, name: &str) -> Option<&Source> {
        self.set.get(name).map(|(source, _)| source)
    }

    /// Returns whether a flag or a variable set the value. As in etcd, a configuration file does not count.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.source(name).is_some_and(|source| !matches!(source, Source::File(..)))
    }

    /// Returns the value of a flag that takes effect. All typed getters pass through here.
    pub(super) fn str(&self, name: &str) -> &str {
        let flag = table::find(name).expect("only table flags are read");
        assert_eq!(flag.status, Status::Works, "--{name} is read, so the table must list it as working");
        self.text(flag)
    }

    /// Returns the value of any flag, whatever its status.
    pub(super) fn text(&self, flag: &Flag) -> &str {
        self.set.get(flag.name).map_or(flag.default, |(_, value)| value)
    }

    /// Warns if a duration is below `least`. It returns no value, so it may check a flag without effect.
    pub(super) fn warn_below(&self, name: &str, least: Duration, notices: &mut Vec<Notice>) {
        let given = duration(self.text(table::find(name).expect("only table flags are checked")));
        if given < least {
            notices.push(Notice::new(
                LogLevel::Warn,
                "value is below the minimum, using the minimum",
                &[("flag", name), ("given", &format_duration(given)), ("minimum", &format_duration(least))],
            ));
        }
    }

    pub(super) fn names(&self, name: &str) -> Vec<String> {
        let words = self.str(name).split(',').map(str::trim).filter(|word| !word.is_empty());
        self.names.get(name).cloned().unwrap_or_else(|| words.map(str::to_owned).collect())
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        parse_bool(self.str(name)).expect("the value was validated when it was set")
    }

    pub(super) fn uint(&self, name: &str) -> u64 {
        parse_uint(self.str(name), 64).expect("the value was validated when it was set")
    }

    pub(super) fn int(&self, name: &str) -> i64 {
        parse_int(self.str(name)).expect("the value was validated when it was set")
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        duration(self.str(name))
    }

    /// Returns a number for which zero selects the default.
    pub(super) fn uint_or_default(&self, name: &str) -> u64 {
        match self.uint(name) {
            0 => Values::default().uint(name),
            number => number,
        }
    }

    /// Returns a duration for which zero selects the default.
    pub(super) fn duration_or_default(&self, name: &str) -> Duration {
        match self.duration(name) {
            Duration::ZERO => Values::default().duration(name),
            duration => duration,
        }
    }

    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        urls::parse_list(self.str(name)).expect("the value was validated when it was set")
    }

    /// Like [`Values::error`], for a message that etcd prints without its usual wrapper.
    pub(super) fn bare_error(&self, name: &str, text: impl Into<String>) -> ConfigError {
        ConfigError { bare: true, ..self.error(name, text) }
    }

    /// Creates an error about a flag, with notes on the value's source and on likely mistakes in the value.
    pub(super) fn error(&self, name: &str, text: impl Into<String>) -> ConfigError {
        let error = ConfigError::new(text);
        match self.set.get(name) {
            Some((source, value)) => {
                let error = error.note(format!("{source} is {}", quote(value)));
                typo_hint(value).into_iter().fold(error, ConfigError::note)
            }
            None => error.note(format!("--{name} has its default {}", quote(self.str(name)))),
        }
    }
}

/// Returns a hint if the value looks mistyped. Environment files are the usual cause.
pub(super) fn typo_hint(value: &str) -> Option<String> {
    let has_comment = |mark: &str| {
        value.starts_with(mark) || value.contains(&format!(" {mark}")) || value.contains(&format!("\t{mark}"))
    };
    if has_comment("//") || has_comment("#") {
        Some("the value contains a comment; env files keep everything after '=': put comments on lines of their own".to_owned())
    } else if value.contains(['"', '\'']) && !value.starts_with('{') {
        Some("the value contains quotes; they are part of the value here: remove them".to_owned())
    } else if value.ends_with('\r') {
        Some("the value ends with a carriage return: save the env file with Unix line ends".to_owned())
    } else if value.trim() != value {
        Some("the value starts or ends with a space: remove it".to_owned())
    } else {
        None
    }
}

/// Parses a duration. A negative value becomes zero, because both mean "off" or "immediately" for every flag.
fn duration(text: &str) -> Duration {
    let nanos = parse_duration(text).expect("the value was validated when it was set");
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

fn unsupported_flag_error(name: &str, why: &str, source: &Source) -> ConfigError {
    ConfigError::bare(format!("cairn does not support --{name} yet: {why}; remove the flag"))
        .note(format!("set by {source}"))
}

fn no_effect(source: &Source, why: &str) -> Notice {
    Notice::warn(format!("{source} has no effect: {why}"))
}

/// Returns whether two strings denote the same value of this flag.
fn is_same_value(flag: &Flag, a: &str, b: &str) -> bool {
    match flag.kind {
        Kind::Bool => parse_bool(a) == parse_bool(b),
        Kind::Duration => parse_duration(a) == parse_duration(b),
        Kind::Uint | Kind::Uint32 => parse_uint(a, 64) == parse_uint(b, 64),
        Kind::Int | Kind::Int64 => parse_int(a) == parse_int(b),
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "--max-wals is read")]
    fn a_flag_without_effect_cannot_be_read() {
        Values::default().uint("max-wals");
    }
}
