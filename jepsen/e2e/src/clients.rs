//! A command-line client as the transcripts call it: a release of etcd's tools or `cairnctl`, and a calling style.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::programs;

use crate::ctl::{Tool, cairnctl_as, output};
use crate::script::split;

/// The flags that scripts write with a separate value.
const SEPARATE: [&str; 3] = ["-w", "--user", "--password"];

/// Where the flags with values are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flags {
    /// As the script has them.
    AsWritten,
    /// Before the command.
    Before,
    /// After the arguments.
    After,
}

/// A way to call a client. It must not change the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    /// Whether `ETCDCTL_API=3` is set.
    pub api: bool,
    /// Where the flags are.
    pub flags: Flags,
    /// Whether moved flags are written as `--flag value` instead of `--flag=value`.
    pub separate: bool,
    /// Whether stdout and stderr are terminals.
    pub terminal: bool,
}

impl Style {
    /// The command line as written, on pipes.
    pub const PLAIN: Self = Self { api: false, flags: Flags::AsWritten, separate: false, terminal: false };

    /// Returns all combinations. The first two have every value, and the first six have every pair of values.
    pub fn all() -> [Self; 16] {
        [0, 15, 3, 5, 10, 12, 6, 9, 1, 2, 4, 7, 8, 11, 13, 14].map(|bits| Self {
            api: bits & 1 != 0,
            flags: if bits & 2 == 0 { Flags::Before } else { Flags::After },
            separate: bits & 4 != 0,
            terminal: bits & 8 != 0,
        })
    }

    /// Moves and rewrites the flags that have a value.
    fn arrange(self, mut words: Vec<String>) -> Vec<String> {
        if self.flags == Flags::AsWritten {
            return words;
        }
        // A last flag without a value would swallow a flag that follows it.
        let is_open = words.last().is_some_and(|word| word.starts_with('-') && !word.contains('='));
        let end = words.iter().position(|word| word == "--").unwrap_or(words.len() - usize::from(is_open));
        let tail = words.split_off(end);
        let (mut flags, mut others, mut words) = (Vec::new(), Vec::new(), words.into_iter());
        while let Some(mut word) = words.next() {
            if SEPARATE.contains(&word.as_str()) {
                word.extend(words.next().map(|value| format!("={value}")));
            }
            match word.split_once('=').filter(|_| word.starts_with('-')) {
                None => others.push(word),
                Some((name, value)) if self.separate && !["true", "false"].contains(&value) => {
                    flags.extend([name.to_owned(), value.to_owned()]);
                }
                Some(_) => flags.push(word),
            }
        }
        if self.flags == Flags::Before {
            [flags, others, tail].concat()
        } else {
            [others, flags, tail].concat()
        }
    }
}

/// `etcdctl` and the `etcdutl` beside it.
#[derive(Clone, Debug)]
pub struct Client {
    /// The path of `etcdctl`.
    pub etcdctl: PathBuf,
    /// The minor version of the etcd release that the client is or imitates.
    pub minor: u32,
    /// Whether `CAIRNCTL_COMPAT` names that release.
    pub compat: bool,
    /// How the client is called.
    pub style: Style,
}

impl Client {
    /// Returns the `etcdctl` 3.4 on the `PATH`.
    pub fn installed() -> Self {
        Self { etcdctl: Tool::Etcdctl.binary(), minor: 4, compat: false, style: Style::PLAIN }
    }

    /// Returns the tools in a directory.
    pub fn in_directory(directory: &Path) -> Self {
        let etcdctl = directory.join("etcdctl");
        let version = output(programs::command(&etcdctl).arg("version"));
        let minor = version.trim().rsplit('.').next().and_then(|minor| minor.parse().ok());
        Self {
            etcdctl,
            minor: minor.expect("the API version comes last"),
            compat: false,
            style: Style::PLAIN,
        }
    }

    /// Returns `cairnctl` under etcd's names, imitating the release 3.`minor` if one is given.
    pub fn cairnctl(minor: Option<u32>) -> Self {
        cairnctl_as("etcdutl");
        Self {
            etcdctl: cairnctl_as("etcdctl"),
            minor: minor.unwrap_or(4),
            compat: minor.is_some(),
            style: Style::PLAIN,
        }
    }

    /// Returns the same client with another style.
    pub fn with(&self, style: Style) -> Self {
        Self { style, ..self.clone() }
    }

    /// Returns the command for a line, which may start with `ETCDCTL_*` variables and then with the word `etcdutl`.
    /// `endpoint` is used unless the line names one.
    pub fn command(&self, line: &str, endpoint: &str) -> Command {
        let mut words = split(line);
        let variables =
            words.iter().take_while(|word| word.starts_with("ETCDCTL_") && word.contains('=')).count();
        let variables: Vec<_> = words.drain(..variables).collect();
        let is_named = words.first().is_some_and(|word| word == "etcdutl");
        // etcd 3.6 left these commands to etcdutl.
        let has_moved = ["snapshot status", "snapshot restore"].iter().any(|moved| line.starts_with(moved));
        let is_utl = is_named || (has_moved && self.minor >= 6);
        words.drain(..usize::from(is_named));
        if !is_utl && !line.contains("--endpoints") && !line.contains("ETCDCTL_ENDPOINTS") {
            words.insert(0, format!("--endpoints={endpoint}"));
        }
        let mut command =
            programs::command(self.etcdctl.with_file_name(if is_utl { "etcdutl" } else { "etcdctl" }));
        command.env("TERM", "xterm").envs(self.style.api.then_some(("ETCDCTL_API", "3")));
        command.envs(self.compat.then(|| ("CAIRNCTL_COMPAT", format!("3.{}", self.minor))));
        command.envs(variables.iter().filter_map(|word| word.split_once('=')));
        // The v2 command line has fixed places for its flags.
        command.args(if line.contains("ETCDCTL_API=2") { words } else { self.style.arrange(words) });
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn styles_move_and_split_the_flags_with_values() {
        let line = "--user a:b watch k --rev=2 --prefix --hex=true -- echo --x=1";
        let arranged = |index: usize| Style::all()[index].arrange(split(line)).join(" ");
        assert_eq!(arranged(0), "--user=a:b --rev=2 --hex=true watch k --prefix -- echo --x=1");
        assert_eq!(arranged(1), "watch k --prefix --user a:b --rev 2 --hex=true -- echo --x=1");
        assert_eq!(Style::all()[1].arrange(split("--a=1 get --rev")), split("get --a 1 --rev"));
    }
}
