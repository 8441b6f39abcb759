//! `cargo planted`: injects the bugs of `sim/bugs/*.txt` into a copy of the workspace, and runs the simulator and the
//! tests there. A bug that is not found shows a blind spot. `sim/bugs/README.md` describes the files.

mod catalog;
mod copy;
mod edit;
mod search;

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use self::catalog::{Bug, Finder};
use self::search::Search;
use crate::tree::{SIMULATOR, root};

const USAGE: &str = "usage:
  cargo planted --list
      Describes the injected bugs.
  cargo planted [--all | BUG...] [--seeds N] [--start S] [--seconds S] [--minutes M] [--jobs J]
      Searches for each bug, and fails if one is missed. The default is the bugs that random seeds or the exhaustive search find.
      A bug gets up to 1000 seeds, or 10 minutes of the guided search. --start ignores the recorded runs.
  cargo planted [shrink|explain|migration|archive|accidents|tenants] SEED --bug BUG
      Runs, shrinks or explains one seed or route with one bug.
  cargo planted explore --bug BUG [--minutes M] [--runs N] [--start S] [--jobs J]
      Searches until the bug is found, and fails if it is not.
  cargo planted exhaust --bug BUG [--full] [--scenario NAME [--schedule SCHEDULE]]
      Runs the exhaustive search, or one of its schedules, with one bug.
  cargo planted COMMAND ...
      Runs any other command of `cargo sim` in the copy, with all bugs off.";

/// Runs the command, and returns whether all bugs were found.
pub(crate) fn run(args: &[String]) -> Result<bool, String> {
    let bugs = catalog::read(root())?;
    match args.first().map(String::as_str) {
        Some("--help" | "-h") => Err(USAGE.to_owned()),
        Some("--list") => {
            bugs.iter()
                .for_each(|bug| println!("{:<26} {:<9} {}", bug.name, bug.finder.method(), bug.description));
            Ok(true)
        }
        // The simulator's commands and seeds start in this way, unlike options and the names of bugs.
        Some(first) if first.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit()) => {
            let simulator = copy::write(root(), &bugs)?.build_release(SIMULATOR)?.join("cairn-sim");
            Err(format!("{}: {}", simulator.display(), Command::new(&simulator).args(args).exec()))
        }
        _ => parse_search(args, &bugs)?.run(&copy::write(root(), &bugs)?),
    }
}

fn parse_search<'a>(args: &[String], all: &'a [Bug]) -> Result<Search<'a>, String> {
    let mut search = Search { bugs: Vec::new(), jobs: 2, options: Vec::new() };
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut number = |min: usize| {
            let number = args.next().and_then(|text| text.parse().ok()).filter(|number| *number >= min);
            number.ok_or_else(|| format!("{arg} needs a number from {min}.\n{USAGE}"))
        };
        match arg.as_str() {
            "--all" => search.bugs.extend(all),
            "--jobs" => search.jobs = number(1)?,
            "--start" => search.options.extend([arg.clone(), number(0)?.to_string()]),
            "--seeds" | "--seconds" | "--minutes" => {
                search.options.extend([arg.clone(), number(1)?.to_string()])
            }
            name => {
                let bug = all.iter().find(|bug| bug.name == name);
                search.bugs.push(bug.ok_or_else(|| format!("{name:?} is not a bug or an option.\n{USAGE}"))?);
            }
        }
    }
    if search.bugs.is_empty() {
        let is_ordinary =
            |bug: &&Bug| matches!(&bug.finder, Finder::Simulator { method, .. } if method != "explore");
        search.bugs.extend(all.iter().filter(is_ordinary));
    }
    Ok(search)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_injected_bug_still_applies() {
        let bugs = catalog::read(root()).unwrap();
        if let Err(error) = copy::patched_files(root(), &bugs) {
            panic!("{error}");
        }
    }

    #[test]
    fn arguments_select_bugs_and_mistakes_are_rejected() {
        let text = ["A: a\nfound by: swarm", "B: b\nfound by: explore", "C: c\nfound by: test p --lib t"]
            .map(|head| format!("bug {head}\nin a.rs\n  a\n+ $on\n"));
        let bugs = catalog::parse("bugs.txt", &text.concat()).unwrap();
        let names = |line: &str| {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let search = parse_search(&args, &bugs).ok()?;
            Some(search.bugs.iter().map(|bug| bug.name.as_str()).collect::<String>())
        };
        assert_eq!(["--start 0", "--all", "C B"].map(|line| names(line).unwrap()), ["A", "ABC", "CB"]);
        assert_eq!(["D", "--seeds 0", "--jobs", "--bug A"].map(names), [None, None, None, None]);
    }
}
