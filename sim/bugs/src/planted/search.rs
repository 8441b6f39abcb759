//! Searches for each bug in a process of its own, and prints one row of a Markdown table per bug.
//!
//! A failure counts only if the same run passes without the bug.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::catalog::{Bug, Finder};
use crate::jobs::in_parallel;
use crate::tree::{SERVERS, SIMULATOR, Tree};

/// A search for injected bugs.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    pub(crate) bugs: Vec<&'a Bug>,
    pub(crate) jobs: usize,
    /// The options for the simulator's command `find`.
    pub(crate) options: Vec<String>,
}

/// How a bug was found, or why it counts as missed.
type Finding = Result<String, String>;

impl Search<'_> {
    /// Returns whether all bugs were found.
    pub(crate) fn run(&self, copy: &Tree) -> Result<bool, String> {
        let is_simulated = |bug: &&Bug| matches!(bug.finder, Finder::Simulator { .. });
        let simulator =
            self.bugs.iter().any(is_simulated).then(|| copy.build_release(SIMULATOR)).transpose()?;
        let simulator = simulator.map(|programs| programs.join("cairn-sim"));
        let needs_servers = self.bugs.iter().any(|bug| matches!(bug.finder, Finder::Servers));
        let programs = needs_servers.then(|| copy.build_release(SERVERS)).transpose()?;
        let targets = self.bugs.iter().filter_map(|bug| match &bug.finder {
            Finder::Test { target, .. } => Some(target),
            Finder::Simulator { .. } | Finder::Servers => None,
        });
        for target in targets.collect::<BTreeSet<_>>() {
            let mut cargo = self.cargo_test(copy, target);
            cargo.arg("--no-run");
            copy.build(cargo)?;
        }
        println!("| Bug | Description | Found by |\n|---|---|---|");
        let found = AtomicUsize::new(0);
        in_parallel(self.bugs.len(), self.jobs, |at| {
            let bug = self.bugs[at];
            let finding = match &bug.finder {
                Finder::Simulator { method, recorded } => {
                    let simulator = simulator.as_deref().expect("the simulator was built for this bug");
                    self.simulate(simulator, bug, method, recorded.as_deref())
                }
                Finder::Servers => self.simulate_servers(
                    programs.as_deref().expect("the programs were built for this bug"),
                    bug,
                ),
                Finder::Test { target, name, .. } => self.test(copy, bug, target, name),
            };
            found.fetch_add(usize::from(finding.is_ok()), Ordering::Relaxed);
            let text = finding.unwrap_or_else(|reason| format!("**MISSED**: {reason}"));
            println!("| `{}` | {} | {} |", bug.name, bug.description, text.replace('|', "/"));
        });
        let found = found.into_inner();
        println!("\n{found} of {} found", self.bugs.len());
        Ok(found == self.bugs.len())
    }

    fn simulate(&self, simulator: &Path, bug: &Bug, method: &str, recorded: Option<&str>) -> Finding {
        let recorded = recorded.filter(|_| !self.options.iter().any(|option| option == "--start"));
        find(Command::new(simulator).args(["find", method]).args(recorded).args(&self.options), bug)
    }

    fn simulate_servers(&self, programs: &Path, bug: &Bug) -> Finding {
        let mut command = Command::new(programs.join("cairn-servers"));
        command.args(["find", "--minutes=10", "--programs"]).arg(programs);
        find(command.args(self.options.chunks(2).filter(|option| option[0] != "--seconds").flatten()), bug)
    }

    fn test(&self, copy: &Tree, bug: &Bug, target: &[String], name: &str) -> Finding {
        let passes = |cargo: &mut Command| run(cargo.arg(name)).map(|output| output.status.success());
        if passes(self.cargo_test(copy, target).env("CAIRN_BUG", &bug.name))? {
            Err(format!("no test called `{name}` fails"))
        } else if passes(self.cargo_test(copy, target).env_remove("CAIRN_BUG"))? {
            Ok(format!("test `{name}`"))
        } else {
            Err(format!("test `{name}` also fails without the bug"))
        }
    }

    /// Selects the same packages for all tests, because each selection needs its own build of the dependencies.
    fn cargo_test(&self, copy: &Tree, target: &[String]) -> Command {
        let packages = self.bugs.iter().filter_map(|bug| match &bug.finder {
            Finder::Test { package, .. } => Some(format!("--package={package}")),
            Finder::Simulator { .. } | Finder::Servers => None,
        });
        let mut cargo = copy.cargo("test", "tests");
        cargo.args(packages.collect::<BTreeSet<_>>()).args(target);
        cargo
    }
}

/// Runs a simulation's command `find`, whose last line is the result.
fn find(command: &mut Command, bug: &Bug) -> Finding {
    let output = run(command.args(["--bug", &bug.name]))?;
    let line = String::from_utf8_lossy(&output.stdout).lines().last().map(str::to_owned);
    let error = || String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned();
    let line = line.ok_or_else(|| format!("the simulator ended with {}: {}", output.status, error()))?;
    if output.status.success() { Ok(line) } else { Err(line) }
}

fn run(command: &mut Command) -> Result<Output, String> {
    command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))
}
