//! The command line, and the command that replays a run.

use std::path::PathBuf;

use cairn_sim::time::SECOND;
use clap::{CommandFactory as _, Parser, ValueEnum, value_parser};

use crate::fault::{Faults, Kind, Plan};
use crate::{seconds, step};

pub(crate) const COPIES_MAX: u8 = 20;
pub(crate) const MEMBERS_MAX: u8 = 7;
const COPIES: u8 = 3;
const MEMBERS: u8 = 3;
const TIMEOUT: u64 = 60 * SECOND;
const REPORT: &str = "lab-report";
const EPILOGUE: &str = "\
Each copy gets the variables LAB_ENDPOINTS (the members' URLs, separated by commas), LAB_COPY (its number,
from 1) and LAB_COPIES. In its arguments and in --env, {endpoints} stands for the URLs, {addresses} for
the same without http://, and {copy} for the number. All seconds are simulated.

Exit codes: 0 all seeds passed, 1 the program failed, 2 the lab could not run or judge it, 3 the cluster failed.

Example: cairn-lab --seeds 100 --check ./check.sh ./my-program --etcd {endpoints}";

/// The exits after which a copy starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Restart {
    /// No exit
    Never,
    /// An exit with a code of --allow-exit
    OnFailure,
    /// An exit with 0 too; this needs --run-for
    Always,
}

/// Tests a client program of etcd or Cairn under faults.
///
/// Copies of the unmodified program run beside a cluster on simulated machines, once for each seed. A seed decides
/// the faults and all timing, so a failure can be replayed exactly. A run fails if a copy exits with an error, if a
/// copy hangs after the faults have healed, or if the check fails.
#[derive(Debug, Parser)]
#[command(name = "cairn-lab", version, after_help = EPILOGUE, arg_required_else_help = true)]
pub(crate) struct Options {
    /// The program and its arguments
    #[arg(value_name = "PROGRAM", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<String>,

    /// The number of copies of the program
    #[arg(long, value_name = "N", default_value_t = COPIES, value_parser = value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
    #[arg(help_heading = "Program")]
    pub(crate) copies: u8,
    /// Gives the copies a variable; they inherit none
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair, help_heading = "Program")]
    pub(crate) env: Vec<(String, String)>,
    /// For a daemon: sends SIGTERM after this time, but no sooner than 10 s after the last fault
    #[arg(long, value_name = "SECONDS", value_parser = seconds::parse, help_heading = "Program")]
    pub(crate) run_for: Option<u64>,
    /// Starts a copy again a second after it has exited, as a supervisor does [default: on-failure with --run-for,
    /// from the first fault on; otherwise never]
    #[arg(long, value_name = "WHEN", help_heading = "Program")]
    pub(crate) restart: Option<Restart>,

    /// Runs a shell command after each run, which exits with 1 to fail it. The directory $LAB_RUN has copy-N.out,
    /// copy-N.err and store.json
    #[arg(long, value_name = "COMMAND", help_heading = "Verdict")]
    pub(crate) check: Option<String>,
    /// Accepts this exit code of a copy, besides 0
    #[arg(long, value_name = "CODE", help_heading = "Verdict")]
    pub(crate) allow_exit: Vec<u8>,
    /// A copy hangs if it still runs this long after the last fault, or after SIGTERM; the lab adds the longest TTL
    #[arg(long, value_name = "SECONDS", value_parser = seconds::parse, help_heading = "Verdict")]
    #[arg(default_value = "60")]
    pub(crate) timeout: u64,

    /// The server of Cairn, or of etcd 3.4 to 3.7 [default: the cairn next to this tool]
    #[arg(long, value_name = "PROGRAM", help_heading = "Cluster")]
    pub(crate) server: Option<String>,
    /// The number of members
    #[arg(long, value_name = "N", default_value_t = MEMBERS, value_parser = value_parser!(u8).range(1..=i64::from(MEMBERS_MAX)))]
    #[arg(help_heading = "Cluster")]
    pub(crate) members: u8,
    /// Writes a key before the copies start
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair, help_heading = "Cluster")]
    pub(crate) put: Vec<(String, String)>,

    /// The number of seeds
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    #[arg(help_heading = "Search")]
    pub(crate) seeds: u32,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Search")]
    pub(crate) seed: u64,
    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_name = "KINDS", value_delimiter = ',', help_heading = "Search")]
    pub(crate) faults: Vec<Kind>,
    /// The longest duration of a fault [default: 8, or long enough for the program's leases to expire]
    #[arg(long, value_name = "SECONDS", value_parser = seconds::parse, help_heading = "Search")]
    pub(crate) longest_fault: Option<u64>,
    /// The most runs that may be spent on simplifying a failure
    #[arg(long, value_name = "N", default_value_t = 20, help_heading = "Search")]
    pub(crate) shrink_runs: usize,
    /// The number of runs at a time [default: the number of processors]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..), help_heading = "Search")]
    pub(crate) jobs: Option<u16>,
    /// Runs only --seed, with exactly these faults, such as pause-copy:2@1.5+4,compact@3 or
    /// pause-copy@before:put:2+4 or none
    #[arg(long, value_name = "FAULTS", help_heading = "Search")]
    #[arg(conflicts_with_all = ["seeds", "faults", "longest_fault", "shrink_runs"])]
    pub(crate) replay: Option<Faults>,
    /// The directory for the timeline, the outputs and the replay script; a run replaces the earlier report
    #[arg(long, value_name = "DIRECTORY", default_value = REPORT, help_heading = "Search")]
    pub(crate) report: PathBuf,
}

impl Options {
    /// Returns an argument of the program that is an option of the lab, unless `--` precedes the program.
    pub(crate) fn misplaced_option(&self) -> Option<&str> {
        if std::env::args_os().rev().nth(self.command.len()).is_some_and(|word| word == "--") {
            return None;
        }
        let parser = Self::command();
        let is_option = |name: &str| parser.get_arguments().any(|option| option.get_long() == Some(name));
        let mut words = self.command.iter().filter_map(|word| word.split('=').next());
        words.find(|word| word.strip_prefix("--").is_some_and(is_option))
    }

    /// Returns the program and its arguments, quoted for the shell.
    pub(crate) fn quoted_command(&self) -> String {
        self.command.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")
    }

    /// Returns the shell command that repeats a run. It has every option that affects a run.
    pub(crate) fn replay_command(&self, tool: &str, plan: &Plan) -> String {
        let mut words = vec![quote(tool)];
        let mut add = |flag: &str, value: &str| {
            // A separate word with a leading hyphen would be taken for a flag.
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            words.push(format!("--{flag}{separator}{}", quote(value)));
        };
        add("seed", &plan.seed.to_string());
        add("replay", &plan.faults.to_string());
        if self.copies != COPIES {
            add("copies", &self.copies.to_string());
        }
        for (name, value) in &self.env {
            add("env", &format!("{name}={value}"));
        }
        if let Some(duration) = self.run_for {
            add("run-for", &seconds::short(duration));
        }
        if let Some(restart) = &self.restart {
            add("restart", &step::name(restart));
        }
        if let Some(check) = &self.check {
            add("check", check);
        }
        for code in &self.allow_exit {
            add("allow-exit", &code.to_string());
        }
        if self.timeout != TIMEOUT {
            add("timeout", &seconds::short(self.timeout));
        }
        if let Some(server) = &self.server {
            add("server", server);
        }
        if self.members != MEMBERS {
            add("members", &self.members.to_string());
        }
        for (key, value) in &self.put {
            add("put", &format!("{key}={value}"));
        }
        if self.report.as_os_str() != REPORT {
            add("report", &self.report.to_string_lossy());
        }
        words.push("--".to_owned());
        words.push(self.quoted_command());
        words.join(" ")
    }
}

/// Quotes a word for the shell, if it needs that.
pub(crate) fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-+=@:,./".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected a name, an equals sign and a value".to_owned()),
    }
}
