//! Renders help in etcdctl's layout, from which scripts extract commands and flags.

use std::ffi::OsStr;
use std::fmt::Write as _;

use clap::builder::ValueParser;
use clap::{Arg, Command};

use super::columns::align;
use super::{BEYOND_ETCDCTL, Tool};
use crate::ETCDCTL_VERSION;

/// Renders the help of the last command in `path`, which starts with the root command.
pub(crate) fn render(tool: Tool, path: &[&Command]) -> String {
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
        let _ = write!(text, "\nVERSION:\n\t{ETCDCTL_VERSION}\n");
    }
    if has_subcommands(command) {
        text.push_str("\nAPI VERSION:\n\t3.4\n\n\nCOMMANDS:\n");
        subcommands(tool, command, "", &mut text);
    }
    if let Some(long) = command.get_long_about() {
        text.push_str("\nDESCRIPTION:\n");
        for line in long.to_string().trim_matches(['\n', '\t', ' ']).split('\n') {
            let _ = writeln!(text, "\t{line}");
        }
    }
    let of = |command: &&Command, global: bool| -> Vec<Arg> {
        let flags = command.get_arguments().filter(|arg| arg.get_long().is_some_and(|name| name != "help"));
        flags.filter(|flag| !global || flag.is_global_set()).cloned().collect()
    };
    let mut own = of(command, false);
    let about = format!("help for {}", name(command));
    own.push(Arg::new("help").short('h').long("help").num_args(0..=1).default_value("false").help(about));
    let _ = write!(text, "\nOPTIONS:\n{}", flags(tool, own));
    let inherited: Vec<Arg> = ancestors.iter().flat_map(|ancestor| of(ancestor, true)).collect();
    if !inherited.is_empty() {
        let _ = write!(text, "\nGLOBAL OPTIONS:\n{}", flags(tool, inherited));
    }
    align(&text) + "\n"
}

/// Renders the global flags for the `options` command.
pub(crate) fn options(tool: Tool, root: &Command) -> String {
    let global = root.get_arguments().filter(|arg| arg.get_long().is_some_and(|name| name != "help"));
    let text = format!(
        "The following options can be passed to any command:\n\n{}",
        flags(tool, global.cloned().collect())
    );
    align(&text)
}

/// Returns the part of the usage line after the command's name.
fn arguments(command: &Command) -> String {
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

fn is_shown(tool: Tool, order: usize) -> bool {
    tool != Tool::Etcdctl || order < BEYOND_ETCDCTL
}

fn subcommands(tool: Tool, command: &Command, above: &str, text: &mut String) {
    let mut list: Vec<&Command> =
        command.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    list.sort_by_key(|command| command.get_name());
    for command in list.into_iter().filter(|command| is_shown(tool, command.get_display_order())) {
        let name = format!("{above}{}", command.get_name());
        if has_subcommands(command) {
            subcommands(tool, command, &format!("{name} "), text);
        } else {
            let _ = writeln!(text, "\t{name}\t{}", command.get_about().cloned().unwrap_or_default());
        }
    }
}

fn flags(tool: Tool, mut flags: Vec<Arg>) -> String {
    flags.sort_by_key(|flag| flag.get_long().map(str::to_owned));
    let mut text = String::new();
    for flag in flags.iter().filter(|flag| is_shown(tool, flag.get_display_order()) && !flag.is_hide_set()) {
        let _ = match flag.get_short() {
            Some(short) => write!(text, "  -{short}, --"),
            None => write!(text, "      --"),
        };
        let name = flag.get_long().unwrap_or_default();
        let default: Vec<_> = flag.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        let default = default.join(",");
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

/// Returns whether a flag is a Boolean that needs no value.
pub(super) fn is_switch(flag: &Arg) -> bool {
    flag.get_num_args().is_some_and(|number| number.min_values() == 0)
        && flag
            .get_default_values()
            .first()
            .is_some_and(|value| [OsStr::new("true"), OsStr::new("false")].contains(&value.as_os_str()))
}
