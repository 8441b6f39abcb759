//! `ETCDCTL_*` variables, each of which sets the global flag of the same name.
//!
//! Setting both a variable and its flag is an error, because one of them is probably a mistake. As in
//! etcdctl, warnings and errors are deferred until the command connects, so that errors in the arguments are
//! reported first.

use std::ffi::OsString;

use clap::{ArgMatches, Command, parser::ValueSource};

use crate::compat::Compat;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::log;

const PREFIX: &str = "ETCDCTL_";
/// Selects the API version before 3.6; it has no corresponding flag.
const API: &str = "ETCDCTL_API";
/// Variables that supply the arguments of `watch`. Other commands do not recognize them.
const WATCH: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
const LOG_FIELD: &str = "environment-variable";

/// Deferred warnings and errors about the environment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notes {
    /// The assignments of variables that belong to no flag.
    unknown: Vec<String>,
    warnings: Vec<String>,
    conflict: Option<String>,
    /// A flag's variable that is not UTF-8.
    not_text: Option<String>,
    /// A file flag that was given an empty value.
    empty: Option<&'static str>,
    /// Whether the flag or its variable sets `--command-timeout`.
    pub(crate) has_command_timeout: bool,
}

impl Notes {
    /// Rejects `--cert=` and similar flags, which typically result from an unset variable in a script.
    pub(crate) fn refuse_empty_files(&self) -> Outcome {
        match self.empty {
            None => Ok(()),
            Some(flag) => Err(CtlError::args(format!("empty string is passed to --{flag} option"))),
        }
    }

    /// Prints the warnings.
    ///
    /// # Errors
    /// A flag and its variable are both set, or a variable is not UTF-8.
    pub(crate) fn report(&self) -> Outcome {
        if let Some(variable) = &self.not_text {
            return Err(CtlError::args(format!("{variable} must be valid UTF-8")));
        }
        for assignment in &self.unknown {
            if Compat::V3_5.applies() {
                log::client("warn", "unrecognized environment variable", &[(LOG_FIELD, assignment)]);
            } else {
                log::flags('W', &format!("unrecognized environment variable {assignment}"));
            }
        }
        for warning in &self.warnings {
            log::flags('W', warning);
        }
        let Some(variable) = &self.conflict else { return Ok(()) };
        let shadowed = "is shadowed by corresponding command-line flag (either unset environment variable or disable flag)";
        if Compat::V3_5.applies() {
            log::client(
                "fatal",
                &format!("conflicting environment variable {shadowed})"),
                &[(LOG_FIELD, variable)],
            );
        } else {
            log::flags('C', &format!("conflicting environment variable \"{variable}\" {shadowed}"));
        }
        Err(CtlError::silent(EXIT_ERROR))
    }
}

/// Returns the name of a flag's variable.
pub(crate) fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns the flags that the environment adds to a command. `path` starts with the root command.
pub(crate) fn flags(path: &[&Command], matches: &ArgMatches) -> (Vec<OsString>, Notes) {
    let is_watch = path[path.len() - 1].get_name() == "watch";
    let text = |word: OsString| word.to_string_lossy().into_owned();
    let set = std::env::vars_os().map(|(name, value)| (text(name), value)).filter(|(name, _)| {
        let is_used =
            (name == API && !Compat::V3_6.applies()) || (is_watch && WATCH.contains(&name.as_str()));
        name.starts_with(PREFIX) && !is_used
    });
    let set: Vec<_> = set.collect();
    read(path, matches, &set)
}

fn read(path: &[&Command], matches: &ArgMatches, set: &[(String, OsString)]) -> (Vec<OsString>, Notes) {
    let (mut flags, mut notes) = (Vec::new(), Notes::default());
    let above = &path[..path.len() - 1];
    notes.empty = ["cert", "key", "cacert"].into_iter().find(|flag| {
        source(matches, flag) == Some(ValueSource::CommandLine)
            && matches.get_one::<String>(flag).is_some_and(String::is_empty)
    });
    notes.has_command_timeout = source(matches, "command_timeout").is_some();
    for (name, value) in set {
        let global =
            above.iter().flat_map(|command| command.get_arguments()).filter(|flag| flag.is_global_set());
        let flag = global
            .filter_map(|flag| Some((flag, flag.get_long()?)))
            .find(|(_, long)| variable(long) == *name);
        let Some((flag, long)) = flag else {
            notes.unknown.push(format!("{name}={}", value.display()));
            continue;
        };
        if source(matches, flag.get_id().as_str()) == Some(ValueSource::CommandLine) {
            notes.conflict = Some(name.clone());
            continue;
        }
        if value.is_empty() {
            notes.unknown.push(format!("{name}="));
            continue;
        }
        let Some(value) = value.to_str() else {
            notes.not_text = Some(name.clone());
            continue;
        };
        let word = OsString::from(format!("--{long}={value}"));
        let trial = Command::new("flag").no_binary_name(true).arg(flag.clone());
        match trial.try_get_matches_from([&word]) {
            Ok(_) => {
                notes.has_command_timeout |= long == "command-timeout";
                flags.push(word);
            }
            // etcdctl ignores the value silently.
            Err(_) if Compat::V3_4.applies() => {}
            Err(error) => {
                let why = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
                notes.warnings.push(format!("invalid value \"{value}\" for {name} is ignored: {why}"));
            }
        }
    }
    (flags, notes)
}

/// Returns `CommandLine` if the flag was given at any level of the command line.
fn source(matches: &ArgMatches, id: &str) -> Option<ValueSource> {
    let mut at = matches;
    loop {
        if at.try_contains_id(id).unwrap_or(false) && at.value_source(id) == Some(ValueSource::CommandLine) {
            return Some(ValueSource::CommandLine);
        }
        at = at.subcommand()?.1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn found(line: &[&str], set: &[(&str, &str)]) -> (Vec<OsString>, Notes) {
        let command = crate::usage::command::<Cli>();
        let matches = command.clone().try_get_matches_from(line).unwrap();
        let get = command.find_subcommand("get").unwrap();
        let set: Vec<_> = set.iter().map(|(name, value)| (name.to_string(), value.into())).collect();
        read(&[&command, get], &matches, &set)
    }

    #[test]
    fn a_variable_sets_its_flag() {
        let (flags, notes) =
            found(&["ctl", "get", "a"], &[("ETCDCTL_WRITE_OUT", "json"), ("ETCDCTL_HEX", "x")]);
        assert_eq!(flags, ["--write-out=json"]);
        assert_eq!(notes.warnings.len(), 1, "{notes:?}");
        notes.report().unwrap();
    }

    #[test]
    fn a_flag_and_its_variable_are_refused() {
        let (flags, notes) = found(&["ctl", "get", "a", "--hex"], &[("ETCDCTL_HEX", "true")]);
        assert!(flags.is_empty() && notes.report().is_err());
    }
}
