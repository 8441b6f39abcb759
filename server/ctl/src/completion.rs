//! `completion`: scripts that let a shell complete commands and flags.

use clap::{Command, Subcommand};
use clap_complete::{Shell, generate};

use crate::cli::Words;
use crate::error::Outcome;
use crate::output;
use crate::usage::{BEYOND_ETCDCTL, Tool};

/// The shells.
#[derive(Debug, Subcommand)]
pub(crate) enum CompletionCommand {
    /// Generate the autocompletion script for bash
    Bash(Words),
    /// Generate the autocompletion script for zsh
    Zsh(Words),
    /// Generate the autocompletion script for fish
    Fish(Words),
    /// Generate the autocompletion script for powershell
    Powershell(Words),
}

/// Prints the script for a shell and the program's own name.
pub(crate) fn run(tool: Tool, command: Command, shell: &CompletionCommand) -> Outcome {
    let shell = match shell {
        CompletionCommand::Bash(_) => Shell::Bash,
        CompletionCommand::Zsh(_) => Shell::Zsh,
        CompletionCommand::Fish(_) => Shell::Fish,
        CompletionCommand::Powershell(_) => Shell::PowerShell,
    };
    let mut script = Vec::new();
    generate(shell, &mut shown(tool, command), tool.name(), &mut script);
    output::print(&script)
}

/// Hides what the tool of this name does not have.
fn shown(tool: Tool, command: Command) -> Command {
    let hidden = |order| tool == Tool::Etcdctl && order >= BEYOND_ETCDCTL;
    command
        .mut_args(|flag| if hidden(flag.get_display_order()) { flag.hide(true) } else { flag })
        .mut_subcommands(|command| {
            let hide = hidden(command.get_display_order());
            shown(tool, if hide { command.hide(true) } else { command })
        })
}
