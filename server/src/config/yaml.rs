//! Reads the configuration file.
//!
//! Most keys are flag names, and a few are nested in sections (see `yaml_keys`). The command line and the
//! environment are not merged in. An unknown key is ignored with a warning. A value of the wrong type is an
//! error with etcd's message and the file's name. A string keeps its text, even if it looks like a number.

use cairn_core::go::{parse_duration, quote};
use serde_yaml_ng::{Mapping, Value};

use super::syntax::{parse_bool, parse_int, parse_uint};
use super::table::{FLAGS, Flag, Kind};
use super::values::{Source, Values};
use super::{ConfigError, Notice, document, yaml_keys};

/// A parsed configuration file.
pub(super) struct File<'a> {
    path: &'a str,
    top: Mapping,
    typed: Value,
}

impl<'a> File<'a> {
    pub(super) fn parse(path: &'a str, text: &str) -> Result<Self, ConfigError> {
        let document = document::first(text).map_err(|error| {
            let line = error
                .location()
                .map_or(String::new(), |at| format!(" line {}, column {}", at.line(), at.column()));
            ConfigError::new(format!("error converting YAML to JSON: yaml: {error}"))
                .note(format!("in {path}{line}"))
        })?;
        let top = match document.written {
            Value::Null => Mapping::new(),
            Value::Mapping(top) => top,
            _ => {
                let text = format!(
                    "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go value of type embed.configYAML",
                    type_name(&document.typed)
                );
                return Err(ConfigError::new(text).note(format!("in {path}")));
            }
        };
        Ok(Self { path, top, typed: document.typed })
    }

    /// Returns the key at the top of the file that sets a flag.
    pub(super) fn source(&self, flag: &'static Flag) -> Option<Source> {
        let key = yaml_keys::keys(flag).find(|key| lookup(&self.top, key).is_some())?;
        Some(Source::File(self.path.to_owned(), key))
    }

    /// Returns the text that a key at the top has after a conversion to its YAML type, such as `1.1` for `1.10`.
    pub(super) fn converted(&self, key: &str) -> Option<String> {
        scalar(lookup(self.typed.as_mapping()?, key)?)
    }

    /// Returns the values of all flags except those named in `skipped`.
    pub(super) fn values(&self, skipped: &[&str], notices: &mut Vec<Notice>) -> Result<Values, ConfigError> {
        let path = self.path;
        let mut values = Values::default();
        for flag in FLAGS.iter().filter(|flag| !skipped.contains(&flag.name)) {
            for key in yaml_keys::keys(flag) {
                // An empty value does not override another key of the same flag, nor the default of a list or a choice.
                let keeps_default = matches!(flag.kind, Kind::Enum(_) | Kind::Enums(_) | Kind::StrList);
                if let Some(value) = find(&self.top, key, path)?
                    && !(is_empty(value) && (keeps_default || values.source(flag.name).is_some()))
                {
                    set(&mut values, flag, key.rsplit('.').next().unwrap_or(key), value, path)?;
                }
            }
        }
        let known: Vec<_> = FLAGS.iter().flat_map(yaml_keys::keys).collect();
        for key in unknown_keys(&self.top, "", &known) {
            let is_of_etcd = yaml_keys::IGNORED.iter().any(|ignored| ignored.eq_ignore_ascii_case(&key));
            let verdict = if is_of_etcd { "has no effect" } else { "is unknown and has no effect" };
            notices.push(Notice::warn(format!("key {key} in {path} {verdict}")));
        }
        Ok(values)
    }
}

fn set(
    values: &mut Values,
    flag: &'static Flag,
    key: &'static str,
    value: &Value,
    path: &str,
) -> Result<(), ConfigError> {
    let source = Source::File(path.to_owned(), key);
    if let (Kind::Names, Value::Sequence(items)) = (flag.kind, value) {
        // As in etcd, a blank item is an empty name. Without it, the list could become empty and allow every name.
        let name =
            |item: &Value| if item.is_null() { Ok(String::new()) } else { convert(flag, key, item, path) };
        let names = items.iter().map(name).collect::<Result<_, _>>()?;
        values.insert_names(flag, source, names);
        return Ok(());
    }
    let text = convert(flag, key, value, path)?;
    if let Err(why) = flag.kind.check(&text) {
        return Err(bad_value(flag, &text, &why).note(format!("key {key} in {path} is {}", quote(&text))));
    }
    values.insert(flag, source, text);
    Ok(())
}

/// Looks up a key whose sections are separated by dots.
fn find<'a>(map: &'a Mapping, key: &str, path: &str) -> Result<Option<&'a Value>, ConfigError> {
    let Some((section, rest)) = key.split_once('.') else {
        return Ok(lookup(map, key).filter(|value| !value.is_null()));
    };
    match lookup(map, section) {
        Some(Value::Mapping(inner)) => find(inner, rest, path),
        None | Some(Value::Null) => Ok(None),
        Some(other) => Err(mismatch(&describe(other), section, "struct", path)),
    }
}

/// Returns the keys below `prefix` that are neither a flag's key nor a section.
fn unknown_keys(map: &Mapping, prefix: &str, known: &[&str]) -> Vec<String> {
    let mut unknown = Vec::new();
    for (name, value) in map {
        let name = scalar(name).unwrap_or_else(|| type_name(name).to_owned());
        let key = format!("{prefix}{name}");
        let section = format!("{key}.");
        let is_match = |known: &&str| {
            known.eq_ignore_ascii_case(&key)
                || known.get(..section.len()).is_some_and(|start| start.eq_ignore_ascii_case(&section))
        };
        if name.contains('.') || !known.iter().any(is_match) {
            unknown.push(key);
        } else if let Value::Mapping(inner) = value {
            unknown.extend(unknown_keys(inner, &section, known));
        }
    }
    unknown
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(on) => Some(on.to_string()),
        _ => None,
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value.as_str() == Some("")
        || value.as_sequence().is_some_and(|items| items.iter().all(Value::is_null))
}

/// Looks up a key as Go's JSON decoder does: an exact match first, otherwise ignoring case.
fn lookup<'a>(map: &'a Mapping, key: &str) -> Option<&'a Value> {
    map.get(key).or_else(|| {
        map.iter()
            .find(|(k, _)| k.as_str().is_some_and(|k| k.eq_ignore_ascii_case(key)))
            .map(|(_, value)| value)
    })
}

/// Converts a value to flag syntax. A wrong type gets Go's error message.
fn convert(flag: &Flag, key: &str, value: &Value, path: &str) -> Result<String, ConfigError> {
    let wrong = |go_type: &str| mismatch(&describe(value), key, go_type, path);
    match flag.kind {
        Kind::Bool => match value {
            Value::Bool(on) => Ok(on.to_string()),
            // YAML 1.1 words, which etcd's parser reads as booleans, and the values that a template has quoted.
            Value::String(word) => match word.to_ascii_lowercase().as_str() {
                "yes" | "on" | "y" => Ok("true".to_owned()),
                "no" | "off" | "n" => Ok("false".to_owned()),
                word => parse_bool(word).map(|on| on.to_string()).ok_or_else(|| wrong("bool")),
            },
            _ => Err(wrong("bool")),
        },
        Kind::Uint | Kind::Uint32 => match integer(value) {
            Some(number) if !number.starts_with('-') => Ok(number),
            _ => Err(wrong(if flag.kind == Kind::Uint32 { "uint32" } else { "uint" })),
        },
        Kind::Int | Kind::Int64 => {
            integer(value).ok_or_else(|| wrong(if flag.kind == Kind::Int64 { "int64" } else { "int" }))
        }
        // etcd accepts only nanoseconds. A duration string is unambiguous, so it is accepted too.
        Kind::Duration => match value {
            Value::String(text) if parse_duration(text).is_ok() => Ok(text.clone()),
            value => integer(value).map(|number| format!("{number}ns")).ok_or_else(|| wrong("time.Duration")),
        },
        Kind::StrList => match value {
            Value::Sequence(items) => {
                let items: Option<Vec<String>> =
                    items.iter().filter(|item| !item.is_null()).map(scalar).collect();
                items.map(|items| items.join(",")).ok_or_else(|| wrong("[]string"))
            }
            _ => Err(wrong("[]string")),
        },
        _ => scalar(value).ok_or_else(|| wrong("string")),
    }
}

/// Parses an integer in any form that YAML 1.1 and templates produce: `1_000`, `010`, `08`, `0b1`, `8.58e+09`,
/// `100.0`. Unlike in etcd, each form may be quoted.
fn integer(value: &Value) -> Option<String> {
    let text = scalar(value)?.replace('_', "");
    let exact = parse_int(&text)
        .map(i128::from)
        .or_else(|_| parse_uint(text.trim_start_matches('+'), 64).map(i128::from));
    if let Ok(number) = exact {
        return Some(number.to_string());
    }
    let number = text.parse::<f64>().ok().filter(|number| number.fract() == 0.0 && number.abs() < 1e21)?;
    Some(format!("{number:.0}"))
}

fn bad_value(flag: &Flag, text: &str, why: &str) -> ConfigError {
    match (flag.name, flag.kind) {
        ("initial-cluster-state", _) => ConfigError::new(format!("unexpected clusterState {}", quote(text))),
        // etcd names the wrong flag here, but scripts may match the message.
        ("advertise-client-urls", _) => {
            ConfigError::bare(format!("unexpected error setting up advertise-peer-urls: {why}"))
        }
        (name, Kind::Urls | Kind::Origins) => {
            ConfigError::bare(format!("unexpected error setting up {name}: {why}"))
        }
        (name, _) => ConfigError::new(format!("invalid value {} for {name}: {why}", quote(text))),
    }
}

fn mismatch(found: &str, key: &str, go_type: &str, path: &str) -> ConfigError {
    ConfigError::new(format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go struct field \
         configYAML.{key} of type {go_type}"
    ))
    .note(format!("in {path}"))
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Sequence(_) => "array",
        Value::Mapping(_) | Value::Tagged(_) => "object",
    }
}

fn describe(value: &Value) -> String {
    match value {
        Value::Number(number) => format!("number {number}"),
        other => type_name(other).to_owned(),
    }
}
