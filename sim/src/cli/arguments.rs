//! Rejects a command line with a mistake. An ignored argument would start a long run, or make a failing run pass.

use crate::exhaustive::{Scenario, Schedule};
use crate::options::Route;
use crate::planted;

const COMMANDS: [&str; 17] = [
    "accidents",
    "archive",
    "batch",
    "check",
    "coverage",
    "ctrl",
    "exhaust",
    "explain",
    "explore",
    "find",
    "migration",
    "papers",
    "shrink",
    "speed",
    "stability",
    "swarm",
    "tenants",
];
const SWITCHES: [&str; 4] = ["--full", "--hashes", "--quiet", "--report"];
/// The options whose value is a positive number.
const COUNTS: [&str; 7] =
    ["--deviations", "--hours", "--jobs", "--minutes", "--runs", "--seconds", "--seeds"];
/// The limit of all numbers, so that sums of seeds and times in microseconds cannot overflow.
const NUMBER_MAX: u64 = 1 << 40;

/// Checks each argument, and the number of seeds.
///
/// # Errors
/// A message that names the first invalid argument.
pub fn check(args: &[String]) -> Result<(), String> {
    let mut seeds_left = match args.first().map(String::as_str) {
        Some("check") if !args.iter().any(|arg| arg == "--hashes") => usize::MAX,
        Some("accidents" | "archive" | "explain" | "find" | "migration" | "shrink" | "tenants") => 1,
        first => usize::from(first.is_some_and(|arg| !COMMANDS.contains(&arg))),
    };
    let mut args = args.iter().map(String::as_str);
    while let Some(arg) = args.next() {
        let is_number =
            |text: &str, min| text.parse().is_ok_and(|number: u64| (min..=NUMBER_MAX).contains(&number));
        let is_selection = |text: &str| {
            text == "none" || text.split([',', '.', '-']).all(|part| part.parse::<u64>().is_ok())
        };
        let (is_valid, expected) = match arg {
            "--help" | "-h" => return Err("The simulator of Cairn; see sim/README.md.".to_owned()),
            "--start" => (args.next().is_some_and(|value| is_number(value, 0)), "a seed"),
            "--bug" => {
                (args.next().and_then(planted::bug).is_some(), "`cargo planted`, and a name from its --list")
            }
            "--faults" | "--ops" => (args.next().is_some_and(is_selection), "a list that shrink has printed"),
            "--scenario" => (args.next().and_then(Scenario::named).is_some(), "a name that exhaust prints"),
            "--schedule" => (
                args.next().is_some_and(|text| text.parse::<Schedule>().is_ok()),
                "a schedule that exhaust has printed",
            ),
            _ if COUNTS.contains(&arg) => {
                (args.next().is_some_and(|value| is_number(value, 1)), "a positive whole number")
            }
            _ if COMMANDS.contains(&arg) || SWITCHES.contains(&arg) => continue,
            _ if arg.parse::<Route>().is_ok() => {
                seeds_left = seeds_left
                    .checked_sub(1)
                    .ok_or(format!("Seed {arg} would be ignored; see --start and --seeds."))?;
                continue;
            }
            _ => return Err(format!("{arg:?} is not a command, an option, a seed or a route.")),
        };
        if !is_valid {
            return Err(format!("{arg} needs {expected}."));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn mistakes_are_rejected() {
        let check =
            |line: &str| super::check(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).is_ok();
        let valid = [
            "7/5.0.0 --faults none --ops 0.1,1.2",
            "explore --runs 2",
            "exhaust --scenario read-3 --schedule 4.17",
        ];
        assert!(valid.into_iter().all(check));
        for line in [
            "explore --help",
            "7 --bug Nope",
            "7 --faults xyz",
            "explore --bug",
            "explore --runs=3",
            "swarm --seeds 0",
            "exhaust --scenario nope",
            "exhaust --schedule 4.",
            "7/",
            "7 8",
            "swarm 7",
            "check 7 --hashes",
        ] {
            assert!(!check(line), "{line}");
        }
    }
}
