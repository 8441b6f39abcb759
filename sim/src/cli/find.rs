//! Runs simulations with one injected bug until a check or an assertion finds it. `cargo planted` calls this command
//! for each bug.

use std::ops::Range;
use std::process::ExitCode;

use cairn_checkers::Violation;

use super::budget::Budget;
use super::run_catching_panics;
use crate::options::{Options, Route};
use crate::planted::Bug;
use crate::search::Explorer;
use crate::{accidents, archive, migration, tenants};

/// The runs that a search tries.
#[derive(Clone, Copy, Debug)]
pub enum Runs {
    /// Consecutive seeds.
    Swarm,
    /// Consecutive seeds of the simulation of a migration.
    Migration,
    /// Consecutive seeds of the simulation of the archive.
    Archive,
    /// Consecutive seeds of the simulation of accidents.
    Accidents,
    /// Consecutive seeds of the simulation of tenants.
    Tenants,
    /// The routes of the guided search, for a limited time.
    Explore(Budget),
}

/// A search for one injected bug.
#[derive(Clone, Debug)]
pub struct Find {
    /// The bug.
    pub bug: Bug,
    /// The runs to try.
    pub runs: Runs,
    /// A run that has found the bug before. It goes first, and saves the search unless the random draws have changed.
    pub recorded: Option<Route>,
    /// The seeds. The guided search uses only the start.
    pub seeds: Range<u64>,
    /// The simulated seconds of faults in each seed.
    pub seconds: u64,
}

impl Find {
    /// Prints the outcome in one line. Fails unless a run fails with the bug and passes without it.
    pub fn run(&self) -> ExitCode {
        // The line shows a failed assertion.
        std::panic::set_hook(Box::new(|_| {}));
        let recorded = self.recorded.clone().and_then(|route| self.try_route(route));
        let Some((route, Violation { rule, what, .. })) = recorded.or_else(|| self.search()) else {
            println!("no run fails");
            return ExitCode::FAILURE;
        };
        if self.violation(&route, None).is_some() {
            println!("{route} also fails without the bug");
            return ExitCode::FAILURE;
        }
        let run = match self.runs {
            Runs::Migration => "migration",
            Runs::Archive => "archive",
            Runs::Accidents => "accidents",
            Runs::Tenants => "tenants",
            _ if route.detours.is_empty() => "seed",
            _ => "route",
        };
        let summary: String = what.lines().next().unwrap_or_default().chars().take(90).collect();
        println!("{run} {route}, {rule}: {}", summary.trim());
        ExitCode::SUCCESS
    }

    fn search(&self) -> Option<(Route, Violation)> {
        let Runs::Explore(budget) = self.runs else {
            return self.seeds.clone().find_map(|seed| self.try_route(Route { seed, detours: Vec::new() }));
        };
        let mut explorer = Explorer::new(self.seeds.start, true);
        while !budget.is_spent() {
            let route = explorer.next_route();
            let options = Options { bug: Some(self.bug), observed: true, ..Options::of_route(&route) };
            match run_catching_panics(options, None) {
                Ok(report) => explorer.add(route, &report.moments),
                Err(violation) => return Some((route, violation)),
            }
        }
        None
    }

    fn try_route(&self, route: Route) -> Option<(Route, Violation)> {
        self.violation(&route, Some(self.bug)).map(|violation| (route, violation))
    }

    fn violation(&self, route: &Route, bug: Option<Bug>) -> Option<Violation> {
        let options = match self.runs {
            Runs::Archive => return archive::run(route.seed, bug, false).err(),
            Runs::Accidents => return accidents::run(route.seed, bug, false).err(),
            Runs::Tenants => return tenants::run(route.seed, bug, false).err(),
            Runs::Migration => return migration::run(route.seed, bug, false).err(),
            _ if route.detours.is_empty() => Options::draw(route.seed, self.seconds),
            _ => Options::of_route(route),
        };
        run_catching_panics(Options { bug, ..options }, None).err()
    }
}
