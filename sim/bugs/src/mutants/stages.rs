//! Defines the runs of each simulation, and lists the tests.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::Args;

use super::build::TestProgram;
use super::check::Stage;
use super::run::Run;

/// The time limit of a simulation without a mutant.
const SIMULATION_LIMIT: Duration = Duration::from_secs(600);
/// The number of seeds in one run of a smaller simulation, whose seeds are short.
const BATCH: usize = 10;
/// The number of routes in one run of the guided search.
const ROUTES: usize = 100;

/// The sizes of the stages.
#[derive(Debug, Args)]
pub(crate) struct Sizes {
    /// Number of seeds for each of the simulations of the core, the archive, accidents and tenants, and of routes for the guided search.
    #[arg(long, default_value_t = 500)]
    seeds: usize,
    /// Number of seeds of whole servers.
    #[arg(long, default_value_t = 100)]
    server_seeds: usize,
    /// Time after which the tests give up on a mutant. A test that alone takes longer is left out.
    #[arg(long, default_value_t = 600)]
    test_seconds: u64,
    /// Flags for the simulation of whole servers, such as --etcd. Paths must be absolute.
    #[arg(last = true)]
    flags: Vec<String>,
}

impl Sizes {
    /// Returns the simulations, of which each has this budget for a mutant.
    pub(crate) fn simulations(&self, programs: &Path, budget: Duration) -> [Stage; 7] {
        let seeds = (1..=self.seeds).map(|seed| of_core(programs, &format!("batch --start {seed}")));
        let batches = |name| {
            let batch = |start| of_core(programs, &format!("{name} --start {start} --seeds {BATCH}"));
            (1..=self.seeds).step_by(BATCH).map(batch).collect()
        };
        let search = |start| of_core(programs, &format!("explore --start {start} --runs {ROUTES} --jobs 1"));
        let servers = (1..=self.server_seeds).map(|seed| self.of_servers(programs, seed));
        [
            ("core", seeds.collect()),
            ("archive", batches("archive")),
            ("accidents", batches("accidents")),
            ("tenants", batches("tenants")),
            ("explore", (1..=self.seeds).step_by(ROUTES).map(search).collect()),
            ("exhaust", vec![of_core(programs, "exhaust --jobs 1")]),
            ("servers", servers.collect()),
        ]
        .map(|(name, runs)| Stage {
            name,
            runs,
            is_cheapest_first: false,
            limit: SIMULATION_LIMIT,
            budget,
        })
    }

    /// Returns the stage in which each test is a run.
    pub(crate) fn tests(&self, programs: &[TestProgram]) -> Result<Stage, String> {
        let runs = programs.iter().map(list_tests).collect::<Result<Vec<_>, _>>()?.concat();
        let budget = Duration::from_secs(self.test_seconds);
        Ok(Stage { name: "tests", runs, is_cheapest_first: true, limit: budget, budget })
    }

    fn of_servers(&self, programs: &Path, seed: usize) -> Run {
        let mut args = self.flags.clone();
        args.push(format!("--programs={}", programs.display()));
        args.extend(["run", "--show=nothing", &seed.to_string()].map(str::to_owned));
        let (name, program) = (format!("servers run {seed}"), programs.join("cairn-servers"));
        Run { name, program, args, directory: programs.to_owned() }
    }
}

/// Returns a run of `cargo sim`.
pub(crate) fn of_core(programs: &Path, command: &str) -> Run {
    let args = command.split(' ').map(str::to_owned).collect();
    let (name, program) = (format!("sim {command}"), programs.join("cairn-sim"));
    Run { name, program, args, directory: programs.to_owned() }
}

fn list_tests(TestProgram { name, path, directory }: &TestProgram) -> Result<Vec<Run>, String> {
    let output = Command::new(path).args(["--list", "--format=terse"]).output();
    let output = output.ok().filter(|output| output.status.success());
    let output = output.ok_or(format!("{} cannot list its tests", path.display()))?;
    let run = |test: &str| Run {
        name: format!("{name} {test}"),
        program: path.clone(),
        args: vec!["--exact".to_owned(), test.to_owned()],
        directory: directory.clone(),
    };
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(run).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_of_a_program_is_a_run() {
        let path = std::env::current_exe().unwrap();
        let runs = list_tests(&TestProgram { name: "bugs".to_owned(), path, directory: ".".into() }).unwrap();
        let this = "mutants::stages::tests::each_test_of_a_program_is_a_run";
        let run = runs.iter().find(|run| run.name == format!("bugs {this}")).unwrap();
        assert_eq!(run.args, ["--exact", this]);
    }

    #[test]
    fn the_simulations_cover_their_seeds() {
        let sizes = Sizes { seeds: 20, server_seeds: 2, test_seconds: 0, flags: Vec::new() };
        let stages = sizes.simulations(Path::new("/"), Duration::MAX);
        let last =
            stages.each_ref().map(|stage| (stage.runs.len(), stage.runs.last().unwrap().name.as_str()));
        let expected = [
            (20, "sim batch --start 20"),
            (2, "sim archive --start 11 --seeds 10"),
            (2, "sim accidents --start 11 --seeds 10"),
            (2, "sim tenants --start 11 --seeds 10"),
            (1, "sim explore --start 1 --runs 100 --jobs 1"),
            (1, "sim exhaust --jobs 1"),
            (2, "servers run 2"),
        ];
        assert_eq!(last, expected);
    }
}
