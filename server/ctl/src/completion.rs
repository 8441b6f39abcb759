//! `completion`: prints shell completion scripts.

use clap::{Args, Command, Subcommand};
use clap_complete::{Shell, generate};

use crate::args::Words;
use crate::compat::Tool;
use crate::error::Outcome;
use crate::output;

/// The supported shells.
#[derive(Debug, Subcommand)]
pub(crate) enum CompletionCommand {
    /// Generate the autocompletion script for bash
    Bash(ScriptArgs),
    /// Generate the autocompletion script for zsh
    Zsh(ScriptArgs),
    /// Generate the autocompletion script for fish
    Fish(ScriptArgs),
    /// Generate the autocompletion script for powershell
    Powershell(ScriptArgs),
}

/// The flags of each subcommand.
#[derive(Debug, Args)]
pub(crate) struct ScriptArgs {
    #[command(flatten)]
    _words: Words,
    /// disable completion descriptions
    #[arg(long)]
    no_descriptions: bool,
}

/// Prints the script for a shell, for the name under which the binary was invoked.
pub(crate) fn run(tool: Tool, command: Command, shell: &CompletionCommand) -> Outcome {
    let (shell, args) = match shell {
        CompletionCommand::Bash(args) => (Shell::Bash, args),
        CompletionCommand::Zsh(args) => (Shell::Zsh, args),
        CompletionCommand::Fish(args) => (Shell::Fish, args),
        CompletionCommand::Powershell(args) => (Shell::PowerShell, args),
    };
    let mut script = Vec::new();
    generate(shell, &mut trim(tool, command, args.no_descriptions), tool.name(), &mut script);
    output::print(&script)
}

/// Hides the commands and flags that the tool's help does not list, and removes the descriptions if `is_bare` is set.
fn trim(tool: Tool, command: Command, is_bare: bool) -> Command {
    command
        .mut_args(|flag| if tool.lists(flag.get_display_order()) { flag } else { flag.hide(true) })
        .mut_args(|flag| if is_bare { flag.help(None::<&str>) } else { flag })
        .mut_subcommands(|command| {
            let command = if tool.lists(command.get_display_order()) { command } else { command.hide(true) };
            trim(tool, if is_bare { command.about(None::<&str>) } else { command }, is_bare)
        })
}
