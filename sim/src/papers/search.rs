//! Random against guided search: the pairs that each reaches.

use std::fmt::Write as _;

use super::plot::{self, Panel};
use super::{Outcome, Pages};
use crate::options::{Options, Route};
use crate::parallel::map_in_parallel;
use crate::search::{Explorer, Method};
use crate::simulation;

const TRIALS: u64 = 3;
/// The cost between two points of a curve, and the number of points. See [`Stats::cost`](crate::world::Stats::cost).
const COST_STEP: u64 = 500_000;
const STEPS: u64 = 20;
/// The duration of the faults in a run of `swarm`.
const SWARM_SECONDS: u64 = 20;

/// Returns the numbers of pairs of both sorts after each step.
fn curve(method: Method, trial: u64) -> Outcome<Vec<[usize; 2]>> {
    let start = trial * 1_000_000;
    let (mut explorer, mut seeds) = (Explorer::new(start, method == Method::Explore), start..);
    let (mut cost, mut points) = (0, Vec::new());
    for step in 0..=STEPS {
        while cost < step * COST_STEP {
            let (route, options) = if method == Method::Swarm {
                let seed = seeds.next().unwrap_or_default();
                (Route { seed, detours: Vec::new() }, Options::draw(seed, SWARM_SECONDS))
            } else {
                let route = explorer.next_route();
                (route.clone(), Options::of_route(&route))
            };
            let report = simulation::run(Options { observed: true, ..options });
            if let Some(violation) = report.violation {
                return Err(format!("{route}: {violation}").into());
            }
            cost += report.stats.cost();
            explorer.add(route, &report.moments);
        }
        points.push(explorer.pairs());
    }
    Ok(points)
}

pub(super) fn coverage(pages: Pages<'_>, jobs: u64) -> Outcome {
    let searches: Vec<_> =
        Method::ALL.into_iter().flat_map(|method| (1..=TRIALS).map(move |trial| (method, trial))).collect();
    let curves = map_in_parallel(&searches, jobs, |(method, trial)| curve(*method, *trial));
    let curves = curves.into_iter().collect::<Outcome<Vec<_>>>()?;
    let mut data = String::from("method,trial,cost,changes,steps\n");
    for ((method, trial), curve) in searches.iter().zip(&curves) {
        for (step, [changes, steps]) in (0..).zip(curve) {
            writeln!(data, "{method},{trial},{},{changes},{steps}", step * COST_STEP)?;
        }
    }
    let mut table =
        String::from("| Method | Pairs with a change | Pairs with an input or output |\n|---|---|---|\n");
    let mut panels = ["pairs with a change", "pairs with an input or output"]
        .map(|title| Panel { title: title.to_owned(), series: Vec::new() });
    for (method, trials) in Method::ALL.into_iter().zip(curves.chunks(TRIALS as usize)) {
        let mean = |step: u64, kind: usize| {
            trials.iter().map(|curve| curve[step as usize][kind]).sum::<usize>() as f64 / TRIALS as f64
        };
        for (kind, panel) in panels.iter_mut().enumerate() {
            let points = (0..=STEPS).map(|step| ((step * COST_STEP) as f64 / 1e6, mean(step, kind)));
            panel.series.push((method.to_string(), points.collect()));
        }
        writeln!(table, "| {method} | {:.0} | {:.0} |", mean(STEPS, 0), mean(STEPS, 1))?;
    }
    pages.write("data/coverage.csv", &data)?;
    pages.write("coverage.svg", &plot::lines(&panels, "cost (millions of events)", "distinct")?)?;
    pages.write_table("search.md", "coverage", &table)
}
