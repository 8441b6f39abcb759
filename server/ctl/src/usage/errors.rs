//! Converts clap's errors to the messages of Go's flag parser.

use std::error::Error as _;
use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::compat::Tool;

/// The maximum edit distance of a suggested command.
const DISTANCE_MAX: usize = 2;

/// Describes a parse error in the flags of any command in `path`.
pub(super) fn explain(error: &clap::Error, path: &[&Command], words: &[OsString]) -> String {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    };
    let flag = context(ContextKind::InvalidArg);
    match error.kind() {
        ErrorKind::UnknownArgument => match flag.strip_prefix('-').filter(|rest| !rest.starts_with('-')) {
            Some(short) => {
                format!("unknown shorthand flag: '{}' in -{short}", short.chars().next().unwrap_or('-'))
            }
            None => format!("unknown flag: {}", flag.split('=').next().unwrap_or_default()),
        },
        ErrorKind::ValueValidation => {
            let value = crate::output::quote(context(ContextKind::InvalidValue).as_bytes());
            let why = error.source().map(ToString::to_string).unwrap_or_default();
            format!("invalid argument {value} for \"{}\" flag: {why}", names(&flag, path))
        }
        ErrorKind::InvalidValue | ErrorKind::TooFewValues => {
            // Only the last word can lack its value.
            let last = words.last().map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
            if let Some(short) = last.strip_prefix('-').filter(|rest| !rest.starts_with('-')) {
                return format!("flag needs an argument: '{short}' in -{short}");
            }
            format!("flag needs an argument: {}", flag.split([' ', '=']).next().unwrap_or_default())
        }
        ErrorKind::MissingRequiredArgument => {
            let Some(ContextValue::Strings(flags)) = error.get(ContextKind::InvalidArg) else { return flag };
            let name = |flag: &String| {
                format!("\"{}\"", flag.trim_start_matches('-').split(' ').next().unwrap_or(flag))
            };
            format!("required flag(s) {} not set", flags.iter().map(name).collect::<Vec<_>>().join(", "))
        }
        _ => {
            let text = error.to_string();
            text.strip_prefix("error: ").unwrap_or(&text).trim_end().to_owned()
        }
    }
}

/// Formats a flag's short and long names as Go does.
fn names(shown: &str, path: &[&Command]) -> String {
    let long = shown.split([' ', '=', '[']).next().unwrap_or_default();
    let flags = path.iter().flat_map(|command| command.get_arguments());
    let flag = flags.into_iter().find(|flag| flag.get_long() == long.strip_prefix("--"));
    match flag.and_then(clap::Arg::get_short) {
        Some(short) => format!("-{short}, {long}"),
        None => long.to_owned(),
    }
}

/// Returns the commands to suggest for an unknown name.
pub(super) fn similar(tool: Tool, root: &Command, name: &str) -> Vec<String> {
    let name = name.to_lowercase();
    root.get_subcommands()
        .filter(|command| tool.lists(command.get_display_order()))
        .map(|command| command.get_name().to_owned())
        .filter(|known| strsim::levenshtein(known, &name) <= DISTANCE_MAX || known.starts_with(&name))
        .collect()
}
