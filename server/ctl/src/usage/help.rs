//! Renders help in the layout of etcdctl 3.4 to 3.6, from which scripts extract commands and flags.

use std::ffi::OsStr;
use std::fmt::Write as _;

use clap::builder::ValueParser;
use clap::{Arg, Command};

use super::columns::align;
use crate::compat::{Compat, Tool};

/// Renders the help of the last command in `path`, which starts with the root command.
pub(super) fn render(tool: Tool, path: &[&Command]) -> String {
    let Some((command, ancestors)) = path.split_last() else { return String::new() };
    let name = |command: &Command| match command.get_name() {
        // The root command has the name under which the binary was invoked.
        _ if std::ptr::eq(command, path[0]) => tool.name().to_owned(),
        name => name.to_owned(),
    };
    let words = |path: &[&Command]| path.iter().map(|part| name(part)).collect::<Vec<_>>().join(" ");
    let shown = if ancestors.is_empty() { path } else { &path[1..] };
    let short = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("NAME:\n\t{} - {short}\n\nUSAGE:\n\t{}", words(shown), words(path));
    let arguments = arguments(command);
    if !arguments.is_empty() {
        let _ = write!(text, " {arguments}");
    }
    text.push_str(" [flags]\n");
    if ancestors.is_empty() {
        let _ = write!(text, "\nVERSION:\n\t{}\n", Compat::current().version());
    }
    if has_subcommands(command) {
        let gap = if Compat::V3_6.applies() { "" } else { "\n" };
        let _ = writeln!(text, "\nAPI VERSION:\n\t{}\n{gap}\nCOMMANDS:", Compat::current().api_version());
        subcommands(tool, command, "", &mut text);
    }
    if let Some(long) = command.get_long_about() {
        text.push_str("\nDESCRIPTION:\n");
        for line in long.to_string().trim_matches(['\n', '\t', ' ']).split('\n') {
            let _ = writeln!(text, "\t{line}");
        }
    }
    let _ = write!(text, "\nOPTIONS:\n{}", flag_lines(listed_flags(tool, &[command], Some(&name(command)))));
    let inherited = listed_flags(tool, ancestors, None);
    if !inherited.is_empty() {
        let _ = write!(text, "\nGLOBAL OPTIONS:\n{}", flag_lines(inherited));
    }
    if Compat::V3_6.applies() {
        text = text.replace("\n\t", "\n  ");
    }
    align(&text) + "\n"
}

/// Returns the flags that the help lists, in order. With the `name` of a command, these are its own flags and `--help`.
/// Without a name, they are the flags that `commands` pass on to their subcommands.
pub(super) fn listed_flags(tool: Tool, commands: &[&Command], name: Option<&str>) -> Vec<Arg> {
    let is_listed = |flag: &&Arg| {
        flag.get_long().is_some_and(|long| long != "help")
            && (name.is_some() || flag.is_global_set())
            && tool.lists(flag.get_display_order())
            && !flag.is_hide_set()
    };
    let mut flags: Vec<_> =
        commands.iter().flat_map(|command| command.get_arguments()).filter(is_listed).cloned().collect();
    let help = Arg::new("help").short('h').long("help").num_args(0..=1).default_value("false");
    flags.extend(name.map(|name| help.help(format!("help for {name}"))));
    flags.sort_by_key(|flag| flag.get_long().map(str::to_owned));
    flags
}

/// Returns the subcommands that the help lists, in order.
pub(super) fn listed_commands(tool: Tool, command: &Command) -> Vec<&Command> {
    let is_listed = |command: &&Command| !command.is_hide_set() && tool.lists(command.get_display_order());
    let mut commands: Vec<_> = command.get_subcommands().filter(is_listed).collect();
    commands.sort_by_key(|command| command.get_name());
    commands
}

/// Returns the part of the usage line after the command's name.
pub(super) fn arguments(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    // Without `override_usage`, clap generates a usage line that starts with the command's name.
    match usage.strip_prefix("Usage: ") {
        Some(text) if !text.starts_with(command.get_name()) => text.to_owned(),
        _ => String::new(),
    }
}

fn has_subcommands(command: &Command) -> bool {
    command.get_subcommands().next().is_some()
}

fn subcommands(tool: Tool, command: &Command, above: &str, text: &mut String) {
    for command in listed_commands(tool, command) {
        let name = format!("{above}{}", command.get_name());
        if has_subcommands(command) {
            subcommands(tool, command, &format!("{name} "), text);
        } else {
            let _ = writeln!(text, "\t{name}\t{}", command.get_about().cloned().unwrap_or_default());
        }
    }
}

/// Renders one line for each flag, with a tab before its description.
pub(super) fn flag_lines(flags: Vec<Arg>) -> String {
    let mut text = String::new();
    for flag in &flags {
        let _ = match flag.get_short() {
            Some(short) => write!(text, "  -{short}, --"),
            None => write!(text, "      --"),
        };
        let name = flag.get_long().unwrap_or_default();
        let default = default_value(flag);
        let is_text = flag.get_value_parser().type_id() == ValueParser::string().type_id();
        let _ = match (is_switch(flag), is_text) {
            (true, _) => write!(text, "{name}[={default}]"),
            _ if flag.get_value_delimiter().is_some() => write!(text, "{name}=[{default}]"),
            (_, true) => write!(text, "{name}={}", crate::output::quote(default.as_bytes())),
            (_, false) => write!(text, "{name}={default}"),
        };
        let _ = writeln!(text, "\t{}", flag.get_help().cloned().unwrap_or_default());
    }
    text
}

/// Returns a flag's default as it would be written on the command line.
pub(super) fn default_value(flag: &Arg) -> String {
    flag.get_default_values().iter().map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",")
}

/// Returns whether a flag is a Boolean that needs no value.
pub(super) fn is_switch(flag: &Arg) -> bool {
    flag.get_num_args().is_some_and(|number| number.min_values() == 0)
        && flag
            .get_default_values()
            .first()
            .is_some_and(|value| [OsStr::new("true"), OsStr::new("false")].contains(&value.as_os_str()))
}
