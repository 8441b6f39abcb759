//! Renders help in the standard layout of Go's cobra library, which etcdutl and etcdctl 3.7 use.

use std::fmt::Write as _;
use std::time::Duration;

use clap::{Arg, Command};

use super::help::{arguments, default_value, is_switch, listed_commands, listed_flags};
use crate::compat::Tool;

/// The sections of etcdctl's command list. The last section has all other commands.
const SECTIONS: [(&str, &[&str]); 5] = [
    ("Key-value", &["compaction", "del", "get", "lease", "put", "txn", "watch"]),
    (
        "Cluster maintenance",
        &["alarm", "defrag", "downgrade", "endpoint", "member", "move-leader", "snapshot"],
    ),
    ("Concurrency", &["elect", "lock"]),
    ("Authentication", &["auth", "role", "user"]),
    ("Utility", &[]),
];
/// The minimum width of the column of command names.
const NAME_WIDTH_MIN: usize = 11;

/// Renders the help of the last command in `path`, which starts with the root command.
pub(super) fn help(tool: Tool, path: &[&Command]) -> String {
    let Some(command) = path.last().filter(|_| tool != Tool::Etcdutl) else { return usage(tool, path) };
    let about = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    format!(
        "{about}\n\n{}Use \"{} options\" for a list of global command-line options (applies to all commands).\n",
        usage(tool, path),
        tool.name()
    )
}

/// Renders the part of the help that also follows a usage error.
pub(super) fn usage(tool: Tool, path: &[&Command]) -> String {
    let Some((command, ancestors)) = path.split_last() else { return String::new() };
    let names: Vec<_> =
        std::iter::once(tool.name()).chain(path[1..].iter().map(|part| part.get_name())).collect();
    let (words, commands) = (names.join(" "), listed_commands(tool, command));
    let mut text = if commands.is_empty() {
        format!("Usage:\n  {} [flags]\n", format!("{words} {}", arguments(command)).trim_end())
    } else {
        format!("Usage:\n  {words} [command]\n")
    };
    // etcdctl leaves its global flags to the command `options`.
    let hidden = usize::from(tool != Tool::Etcdutl);
    if path.len() == hidden {
        let section_of = |command: &Command| {
            let found = SECTIONS.iter().position(|(_, names)| names.contains(&command.get_name()));
            found.unwrap_or(SECTIONS.len() - 1)
        };
        for (index, (title, _)) in SECTIONS.iter().enumerate() {
            let section = commands.iter().copied().filter(|command| section_of(command) == index);
            let _ = write!(text, "\n{title} commands\n{}", command_lines(section));
        }
    } else {
        if !commands.is_empty() {
            let _ = write!(text, "\nAvailable Commands:\n{}", command_lines(commands.iter().copied()));
        }
        let _ = write!(
            text,
            "\nFlags:\n{}",
            flag_lines(listed_flags(tool, &[command], Some(names[names.len() - 1])))
        );
    }
    let inherited = listed_flags(tool, ancestors.get(hidden..).unwrap_or_default(), None);
    if !inherited.is_empty() {
        let _ = write!(text, "\nGlobal Flags:\n{}", flag_lines(inherited));
    }
    if !commands.is_empty() {
        let _ = writeln!(text, "\nUse \"{words} [command] --help\" for more information about a command.");
    }
    text
}

fn command_lines<'c>(commands: impl Iterator<Item = &'c Command>) -> String {
    let line = |command: &Command| {
        let about = command.get_about().cloned().unwrap_or_default();
        format!("  {:NAME_WIDTH_MIN$} {about}\n", command.get_name())
    };
    commands.map(line).collect()
}

/// Renders one line for each flag: its names, its type, its description, and its default unless that is zero.
pub(super) fn flag_lines(flags: Vec<Arg>) -> String {
    let head = |flag: &Arg| {
        let short = flag.get_short().map_or("    ".to_owned(), |short| format!("-{short}, "));
        format!("  {short}--{} {}", flag.get_long().unwrap_or_default(), type_name(flag))
            .trim_end()
            .to_owned()
    };
    let width = flags.iter().map(|flag| head(flag).len()).max().unwrap_or(0);
    let line = |flag: &Arg| {
        let default = match (type_name(flag), default_value(flag).as_str()) {
            (_, "" | "false") | ("int" | "uint", "0") => String::new(),
            ("string", value) => format!(" (default \"{value}\")"),
            ("strings", value) => format!(" (default [{value}])"),
            (_, value) => format!(" (default {value})"),
        };
        format!("{:width$}   {}{default}\n", head(flag), flag.get_help().cloned().unwrap_or_default())
    };
    flags.iter().map(line).collect()
}

fn type_name(flag: &Arg) -> &'static str {
    let parsed = flag.get_value_parser().type_id();
    match () {
        () if is_switch(flag) => "",
        () if flag.get_value_delimiter().is_some() => "strings",
        () if parsed == std::any::TypeId::of::<Duration>() => "duration",
        () if parsed == std::any::TypeId::of::<i64>() => "int",
        () if parsed == std::any::TypeId::of::<String>() => "string",
        () => "uint",
    }
}
