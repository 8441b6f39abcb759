//! `completion`: prints shell completion scripts.

use clap::{Command, Subcommand};
use clap_complete::{Shell, generate};

use crate::args::Words;
use crate::error::Outcome;
use crate::output;
use crate::usage::{BEYOND_ETCDCTL, Tool};

/// The supported shells.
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

/// Prints the script for a shell, for the name under which the binary was invoked.
pub(crate) fn run(tool: Tool, command: Command, shell: &CompletionCommand) -> Outcome {
    let shell = match shell {
        CompletionCommand::Bash(_) => Shell::Bash,
        CompletionCommand::Zsh(_) => Shell::Zsh,
        CompletionCommand::Fish(_) => Shell::Fish,
        CompletionCommand::Powershell(_) => Shell::PowerShell,
    };
    let mut script = Vec::new();
    generate(shell, &mut hide_extensions(tool, command), tool.name(), &mut script);
    output::print(&script)
}

/// Hides Cairn's own commands and flags when the binary is invoked as `etcdctl`.
fn hide_extensions(tool: Tool, command: Command) -> Command {
    let hidden = |order| tool == Tool::Etcdctl && order >= BEYOND_ETCDCTL;
    command
        .mut_args(|flag| if hidden(flag.get_display_order()) { flag.hide(true) } else { flag })
        .mut_subcommands(|command| {
            let hide = hidden(command.get_display_order());
            hide_extensions(tool, if hide { command.hide(true) } else { command })
        })
}
