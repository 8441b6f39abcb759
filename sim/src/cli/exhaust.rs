//! Runs the exhaustive search, or replays one of its schedules.

use std::ops::Range;
use std::process::ExitCode;

use cairn_checkers::Violation;

use super::catch_panic;
use crate::exhaustive::{self, Failure, Scenario, Schedule};
use crate::planted::{self, Bug};

/// An exhaustive search of some scenarios.
#[derive(Clone, Copy, Debug)]
pub struct Exhaust {
    /// The scenarios.
    pub scenarios: &'static [Scenario],
    /// Whether each scenario has its full bound instead of its quick one.
    pub is_full: bool,
    /// A bound that replaces those of the scenarios.
    pub deviations: Option<usize>,
    /// The injected bug, if any.
    pub bug: Option<Bug>,
    /// The number of threads.
    pub jobs: u64,
}

impl Exhaust {
    /// Prints the counts or the first failure of each scenario.
    pub fn run(&self) -> ExitCode {
        // The report shows a failed assertion.
        std::panic::set_hook(Box::new(|_| {}));
        let (mut schedules, mut failures) = (0, 0);
        for scenario in self.scenarios {
            match self.search(scenario, self.bound(scenario)) {
                Ok(counts) => {
                    schedules += counts.iter().sum::<usize>();
                    println!("{:20} schedules by deviations: {counts:?}", scenario.name);
                }
                Err(failure) => {
                    failures += 1;
                    let command =
                        format!("exhaust --scenario {} --schedule {}", scenario.name, failure.schedule);
                    println!("FAILED {}: {}", scenario.name, failure.violation);
                    match self.bug {
                        Some(bug) => println!("replay: cargo planted {command} --bug {bug}"),
                        None => println!("replay: cargo sim {command}"),
                    }
                }
            }
        }
        println!("{schedules} schedules, {failures} failures");
        ExitCode::from(u8::from(failures > 0))
    }

    /// Prints the trace of one schedule.
    pub fn replay(&self, schedule: &Schedule) -> ExitCode {
        let [scenario] = self.scenarios else {
            eprintln!("--schedule needs --scenario.");
            return ExitCode::from(2);
        };
        let Err(violation) = run(scenario, schedule, self.bug, true) else { return ExitCode::SUCCESS };
        println!("FAILED {}: {violation}", scenario.name);
        ExitCode::FAILURE
    }

    /// Prints the outcome in one line. Fails unless a schedule fails with the bug and passes without it.
    pub fn find(&self) -> ExitCode {
        std::panic::set_hook(Box::new(|_| {}));
        // A low bound costs little, so all scenarios get it before any gets a higher one.
        let highest = self.scenarios.iter().map(|scenario| self.bound(scenario)).max().unwrap_or(0);
        for bound in 0..=highest {
            for scenario in self.scenarios.iter().filter(|scenario| bound <= self.bound(scenario)) {
                let Err(failure) = self.search(scenario, bound) else { continue };
                // A bug can renumber the deviations, so the control is the whole search.
                if (Self { bug: None, ..*self }).search(scenario, bound).is_err() {
                    println!("{} also fails without the bug", scenario.name);
                    return ExitCode::FAILURE;
                }
                let Failure { schedule, violation: Violation { rule, what, .. } } = *failure;
                let summary = what.lines().next().unwrap_or_default();
                println!("{}, schedule {schedule}, {rule}: {summary:.90}", scenario.name);
                return ExitCode::SUCCESS;
            }
        }
        println!("no schedule fails");
        ExitCode::FAILURE
    }

    fn bound(&self, scenario: &Scenario) -> usize {
        self.deviations.unwrap_or(if self.is_full { scenario.full_bound } else { scenario.quick_bound })
    }

    fn search(&self, scenario: &Scenario, bound: usize) -> Result<Vec<usize>, Box<Failure>> {
        exhaustive::search(bound, self.jobs, |schedule| run(scenario, schedule, self.bug, false))
    }
}

fn run(
    scenario: &Scenario,
    schedule: &Schedule,
    bug: Option<Bug>,
    is_verbose: bool,
) -> Result<Range<u32>, Violation> {
    planted::plant(bug);
    catch_panic(|| exhaustive::replay(scenario, schedule, is_verbose))?
}
