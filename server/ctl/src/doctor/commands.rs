//! Directs the commands of the findings to the diagnosed cluster. The default endpoint may belong to another one.

use crate::args::Global;
use crate::environment::variable;
use crate::shell::{connection_flags, quoted};

/// The commands that read files, or name their clusters with flags of their own.
const UNCONNECTED: [&str; 4] = ["backup list", "backup verify", "migrate", "salvage"];

/// Returns `command` with the connection flags of this run, except those that it has or that a variable sets.
pub(super) fn directed(command: &str, global: &Global, has_variable: impl Fn(&str) -> bool) -> String {
    let arguments = command.strip_prefix("cairnctl ");
    if arguments.is_none_or(|it| UNCONNECTED.iter().any(|name| it.starts_with(name))) {
        return command.to_owned();
    }
    let has_flag = |flag: &str| command.split(' ').any(|word| word.strip_prefix("--") == Some(flag));
    let has_endpoints = has_flag("endpoints");
    let is_set =
        |flag: &str| has_variable(flag) || has_flag(flag) || (has_endpoints && flag.contains("discovery"));
    let line = format!("{command}{}", connection_flags(global, is_set));
    let name = variable("endpoints");
    match (has_variable("endpoints"), has_endpoints) {
        (false, _) => line,
        // The variable may have been set for this run only.
        (true, false) => format!("{name}={} {line}", quoted(&global.endpoints.join(","))),
        (true, true) => format!("env -u {name} {line}"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn a_command_gets_each_flag_once_and_no_password() {
        let line =
            ["ctl", "--endpoints=a:1", "--key=it's $x", "--user=u:secret", "--password=secret", "version"];
        let global = Cli::parse_from(line).global;
        for (command, set, expected) in [
            ("cairnctl compact 5", "", "cairnctl compact 5 --endpoints=a:1"),
            ("cairnctl compact 5", "endpoints", "ETCDCTL_ENDPOINTS=a:1 cairnctl compact 5"),
            ("cairnctl doctor --endpoints URL", "", "cairnctl doctor --endpoints URL"),
            (
                "cairnctl doctor --endpoints URL",
                "endpoints",
                "env -u ETCDCTL_ENDPOINTS cairnctl doctor --endpoints URL",
            ),
        ] {
            let printed = directed(command, &global, |flag| flag == set);
            assert_eq!(printed, format!(r"{expected} --key='it'\''s $x' --user=u"));
        }
        for command in ["df -h DATA_DIR", "cairnctl backup list URL"] {
            assert_eq!(directed(command, &global, |_| false), command);
        }
    }
}
