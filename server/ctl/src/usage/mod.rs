//! Makes clap parse and explain the command line as etcdctl does.
//!
//! etcdctl differs from clap in three ways:
//! - Flags follow Go: a Boolean flag may have a value, and a value may start with a dash.
//! - A command group without a subcommand prints its help and succeeds.
//! - Help and error messages have their own wording and layout.

mod cobra;
mod columns;
mod errors;
mod help;
#[cfg(test)]
mod reference_tests;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};

use crate::compat::{BEYOND_ETCDCTL, Compat, SINCE_3_6, Tool};
use crate::environment::{self, Notes};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::parse::boolean;

/// The result of parsing a command line.
pub(crate) enum Parsed {
    /// A command to run, with the deferred warnings about the environment.
    Run(Box<ArgMatches>, Notes),
    /// Help text for stdout.
    Text(String),
}

/// Builds the clap command for `C`, with Go's flag syntax.
pub(crate) fn command<C: CommandFactory>() -> Command {
    let help = Arg::new("help").short('h').long("help").global(true).action(ArgAction::SetTrue);
    with_go_syntax(C::command().arg(help))
}

fn with_go_syntax(command: Command) -> Command {
    let is_group = command.get_subcommands().next().is_some();
    let command = command
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args_override_self(true)
        .mut_args(|flag| match flag.get_action() {
            ArgAction::SetTrue => {
                let default = flag.get_default_values().first().cloned();
                flag.action(ArgAction::Set)
                    .value_parser(boolean)
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_value(default.map_or("false", |on| if on == "true" { "true" } else { "false" }))
                    .default_missing_value("true")
            }
            _ if flag.is_positional() => flag,
            _ => flag.allow_hyphen_values(true),
        });
    if !is_group {
        return command;
    }
    command
        .subcommand_required(false)
        .arg_required_else_help(false)
        .allow_external_subcommands(true)
        .mut_subcommands(with_go_syntax)
}

/// Parses the arguments that follow the binary's name.
pub(crate) fn parse(tool: Tool, command: &Command, words: &[OsString]) -> Outcome<Parsed> {
    let words = &expand(command, words);
    let line = std::iter::once(OsString::from(tool.name())).chain(words.iter().cloned());
    let matches = match command.clone().try_get_matches_from(line) {
        Ok(matches) => matches,
        Err(error) => {
            let path = locate(command, words).0;
            if error.kind() == ErrorKind::MissingRequiredArgument
                && words.iter().any(|word| word == "-h" || word == "--help")
            {
                return Ok(Parsed::Text(render(tool, &path)));
            }
            return Err(misuse(tool, &path, errors::explain(&error, &path, words)));
        }
    };
    let mut path = vec![command];
    let mut at = &matches;
    while let Some((name, inner)) = at.subcommand() {
        let Some(found) = path[path.len() - 1].find_subcommand(name) else {
            return match path[..] {
                [_] => Err(unknown(tool, command, name)),
                [_, group, ..] if rejects_unknown(group) => {
                    let names = Vec::from_iter(path[1..].iter().map(|command| command.get_name())).join(" ");
                    Err(misuse(
                        tool,
                        &path,
                        format!("unknown command {name:?} for \"{} {names}\"", tool.name()),
                    ))
                }
                _ => Ok(Parsed::Text(render(tool, &path))),
            };
        };
        path.push(found);
        at = inner;
    }
    let is_group = path[path.len() - 1].get_subcommands().next().is_some();
    if is_group || at.get_one("help") == Some(&true) {
        return Ok(Parsed::Text(render(tool, &path)));
    }
    let (flags, notes) = environment::flags(&path, &matches);
    // etcd's etcdutl reads no variables.
    if flags.is_empty() || (tool == Tool::Etcdutl && Compat::V3_4.applies()) {
        return Ok(Parsed::Run(Box::new(matches), notes));
    }
    let (before, after) = words.split_at(locate(command, words).1);
    let line = std::iter::once(OsString::from(tool.name())).chain(before.iter().cloned()).chain(flags);
    let matches = command.clone().try_get_matches_from(line.chain(after.iter().cloned()));
    let matches =
        matches.map_err(|error| CtlError::new(EXIT_ERROR, errors::explain(&error, &path, words)))?;
    Ok(Parsed::Run(Box::new(matches), notes))
}

/// Returns whether a group fails for an unknown subcommand. etcdctl prints the help and succeeds, which misleads a script.
fn rejects_unknown(group: &Command) -> bool {
    let first = if Compat::current() == Compat::Native { SINCE_3_6 } else { BEYOND_ETCDCTL };
    group.get_display_order() >= first
}

/// Prints a usage error and the help of the last command in `path`.
pub(crate) fn misuse(tool: Tool, path: &[&Command], text: String) -> CtlError {
    eprintln!("Error: {text}");
    if uses_cobra(tool) {
        eprint!("{}", cobra::usage(tool, path));
    } else if let Err(error) = crate::output::print(render(tool, path).as_bytes()) {
        return error;
    }
    eprintln!();
    repeated(tool, text)
}

/// Returns a usage error that was already printed. etcdutl, and etcdctl before 3.6, print it again at the end.
fn repeated(tool: Tool, text: String) -> CtlError {
    let is_repeated = tool == Tool::Etcdutl || !Compat::V3_6.applies();
    if is_repeated { CtlError::new(EXIT_ERROR, text) } else { CtlError::silent(EXIT_ERROR) }
}

fn uses_cobra(tool: Tool) -> bool {
    if tool == Tool::Etcdutl { Compat::V3_5.applies() } else { Compat::V3_7.applies() }
}

fn render(tool: Tool, path: &[&Command]) -> String {
    if uses_cobra(tool) { cobra::help(tool, path) } else { help::render(tool, path) }
}

/// Renders the global flags for the `options` command.
pub(crate) fn options(tool: Tool, root: &Command) -> String {
    let flags = help::listed_flags(tool, &[root], None);
    let lines =
        if uses_cobra(tool) { cobra::flag_lines(flags) } else { columns::align(&help::flag_lines(flags)) };
    format!("The following options can be passed to any command:\n\n{lines}")
}

fn unknown(tool: Tool, root: &Command, name: &str) -> CtlError {
    let program = tool.name();
    let mut text = format!("unknown command \"{name}\" for \"{program}\"");
    let similar = errors::similar(tool, root, name);
    if !similar.is_empty() {
        text.push_str("\n\nDid you mean this?\n");
        text.extend(similar.iter().map(|name| format!("\t{name}\n")));
    }
    eprintln!("Error: {text}\nRun '{program} --help' for usage.");
    repeated(tool, text)
}

/// Returns the output of `help` for these arguments.
pub(crate) fn topic(tool: Tool, command: &Command, words: &[OsString]) -> String {
    let (path, rest) = locate(command, words);
    if let Some(word) = words.get(rest).filter(|_| path.len() == 1) {
        // This is how Go prints a string slice with %#q.
        eprintln!("Unknown help topic [`{}`]", word.to_string_lossy());
        if uses_cobra(tool) {
            eprint!("{}", cobra::usage(tool, &path));
            return String::new();
        }
    }
    render(tool, &path)
}

/// Returns the commands that the arguments name, starting with the root, and the index after the last command
/// name.
pub(crate) fn locate<'c>(root: &'c Command, words: &[OsString]) -> (Vec<&'c Command>, usize) {
    let found = find(root, words);
    let rest = found.last().map_or(0, |(at, _)| at + 1);
    (std::iter::once(root).chain(found.into_iter().map(|(_, command)| command)).collect(), rest)
}

/// Moves the command names to the front and expands abbreviations, because a command's flags may precede its
/// name.
fn expand(root: &Command, words: &[OsString]) -> Vec<OsString> {
    let mut words = words.to_vec();
    for (depth, (at, command)) in find(root, &words).into_iter().enumerate() {
        words.remove(at);
        words.insert(depth, command.get_name().into());
    }
    words
}

/// Returns each named command with the index of its argument.
fn find<'c>(root: &'c Command, words: &[OsString]) -> Vec<(usize, &'c Command)> {
    let (mut found, mut last, mut at) = (Vec::new(), root, 0);
    while let Some(word) = words.get(at) {
        let text = word.to_string_lossy();
        if text == "--" || text == "-" {
            break;
        }
        if let Some(flag) = text.strip_prefix('-') {
            let name = flag.trim_start_matches('-');
            let above = found.iter().map(|(_, command)| *command);
            let known = std::iter::once(root).chain(above).flat_map(Command::get_arguments);
            let known = known.into_iter().find(|arg| {
                arg.get_long() == Some(name) || arg.get_short().is_some_and(|short| name == short.to_string())
            });
            // As in etcdctl, a flag that is unknown so far is assumed to take a value.
            let is_bare = !flag.contains('=') && (flag.starts_with('-') || flag.len() == 1);
            at += 1 + usize::from(is_bare && !known.is_some_and(help::is_switch));
            continue;
        }
        let Some(command) = child(last, &text) else { break };
        found.push((at, command));
        last = command;
        at += 1;
    }
    found
}

/// Finds a subcommand by its name or by a unique prefix. Commands that the selected release lacks never make a
/// prefix ambiguous that it accepts.
fn child<'c>(command: &'c Command, name: &str) -> Option<&'c Command> {
    let exact = command.get_subcommands().find(|command| command.get_name() == name);
    let unique = |beyond: bool| {
        let mut similar = command.get_subcommands().filter(|command| {
            command.get_name().starts_with(name)
                && (beyond || Compat::current().has(command.get_display_order()))
        });
        similar.next().filter(|_| similar.next().is_none())
    };
    exact.or_else(|| unique(false)).or_else(|| unique(true))
}

/// Parses one command that `txn` or `watch -i` has read from stdin.
pub(crate) fn parse_line<C: CommandFactory + FromArgMatches>(words: Vec<OsString>) -> Result<C, String> {
    let command = with_go_syntax(C::command()).no_binary_name(true);
    let matches = command.clone().try_get_matches_from(words);
    let matches = matches.map_err(|error| errors::explain(&error, &[&command], &[]))?;
    C::from_arg_matches(&matches).map_err(|error| error.to_string())
}

/// Returns whether the arguments name a command and all their flags are valid for it. Prints nothing.
pub(crate) fn is_valid(command: &Command, words: &[OsString]) -> bool {
    let words = expand(command, words);
    let is_complete = locate(command, &words).0.last().is_some_and(|last| !last.has_subcommands());
    is_complete && command.clone().no_binary_name(true).try_get_matches_from(words).is_ok()
}
