//! Random against guided search: the abstract states that each reaches, and the time to find the hard bugs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::plot::{self, Dots, Panel};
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

/// Returns the numbers of pairs and of states after each step.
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
        points.push([explorer.pairs(), explorer.states()]);
    }
    Ok(points)
}

pub(super) fn coverage(pages: Pages<'_>, jobs: u64) -> Outcome {
    let searches: Vec<_> =
        Method::ALL.into_iter().flat_map(|method| (1..=TRIALS).map(move |trial| (method, trial))).collect();
    let curves = map_in_parallel(&searches, jobs, |(method, trial)| curve(*method, *trial));
    let curves = curves.into_iter().collect::<Outcome<Vec<_>>>()?;
    let mut data = String::from("method,trial,cost,pairs,states\n");
    for ((method, trial), curve) in searches.iter().zip(&curves) {
        for (step, [pairs, states]) in (0..).zip(curve) {
            writeln!(data, "{method},{trial},{},{pairs},{states}", step * COST_STEP)?;
        }
    }
    let mut table = String::from("| Method | Pairs | States |\n|---|---|---|\n");
    let mut panels = ["pairs of facts", "abstract states"]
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

/// A row of `data/hard_bugs.csv`.
struct Attempt {
    seconds: f64,
    is_found: bool,
}

/// The attempts by half, bug and method.
type Attempts<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeMap<&'a str, Vec<Attempt>>>>;

fn parse(data: &str) -> Outcome<Attempts<'_>> {
    let mut attempts = Attempts::new();
    for line in data.lines().skip(1) {
        let [bug, half, method, _, seconds, _, rule, _] = line.split(',').collect::<Vec<_>>()[..] else {
            return Err(format!("data/hard_bugs.csv has a malformed line: {line}").into());
        };
        let attempt = Attempt { seconds: seconds.parse()?, is_found: !rule.is_empty() };
        attempts.entry(half).or_default().entry(bug).or_default().entry(method).or_default().push(attempt);
    }
    Ok(attempts)
}

fn geometric_mean<'a>(attempts: impl Iterator<Item = &'a Attempt>) -> f64 {
    let logarithms: Vec<f64> = attempts.map(|attempt| attempt.seconds.ln()).collect();
    (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp()
}

/// Presents the results of `cargo planted benchmark`.
pub(super) fn hard_bugs(pages: Pages<'_>, _jobs: u64) -> Outcome {
    let data = pages.read("data/hard_bugs.csv")?;
    for (half, bugs) in parse(&data)? {
        let mut methods = Method::ALL.map(|method| method.to_string()).to_vec();
        methods.retain(|method| bugs.values().all(|attempts| attempts.contains_key(&**method)));
        let mut table =
            format!("| Bug | {} | Speed-up |\n|{}\n", methods.join(" | "), "---|".repeat(methods.len() + 2));
        // A method without trials keeps its place, so that each method has one colour in all plots.
        let mut series = Method::ALL.map(|method| Dots::new(method.to_string()));
        for (row, (bug, attempts)) in bugs.iter().enumerate() {
            write!(table, "| `{bug}` |")?;
            for dots in series.iter_mut().filter(|dots| methods.contains(&dots.name)) {
                let trials = &attempts[&*dots.name];
                let cell = |Attempt { seconds, is_found }: &Attempt| {
                    if *is_found { format!("{seconds:.1}") } else { "miss".to_owned() }
                };
                write!(table, " {} |", trials.iter().map(cell).collect::<Vec<_>>().join(", "))?;
                for Attempt { seconds, is_found } in trials {
                    let marks = if *is_found { &mut dots.points } else { &mut dots.misses };
                    marks.push((*seconds, row as f64));
                }
            }
            let mean =
                |method: Method| geometric_mean(attempts.get(&*method.to_string()).into_iter().flatten());
            writeln!(table, " {:.1} |", mean(Method::Swarm) / mean(Method::Explore))?;
        }
        let mean = |method: &str| {
            geometric_mean(bugs.values().filter_map(|attempts| attempts.get(method)).flatten())
        };
        let means: Vec<String> = methods.iter().map(|method| format!("{:.1}", mean(method))).collect();
        let speed_up = mean(&Method::Swarm.to_string()) / mean(&Method::Explore.to_string());
        writeln!(table, "| geometric mean | {} | **{speed_up:.1}** |", means.join(" | "))?;
        let rows: Vec<String> = bugs.keys().map(ToString::to_string).collect();
        pages.write(&format!("{half}.svg"), &plot::dots(&rows, &series, "CPU time to find the bug (s)")?)?;
        pages.write_table("search.md", half, &table)?;
    }
    Ok(())
}
