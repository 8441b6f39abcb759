//! The three partial partitions of Omni-Paxos, with and without relaying.

use std::fmt::Write as _;

use super::{Outcome, Pages, percentile, plot};
use crate::coverage::Point;
use crate::disk::Engine;
use crate::options::Options;
use crate::parallel::map_in_parallel;
use crate::simulation::experiments::{Availability, partition};
use crate::time::{MS, SECOND};

const TRIALS: u64 = 50;
/// Each scenario with its name and its number of members in the paper.
const SCENARIOS: [(Point, &str, usize); 3] = [
    (Point::QuorumLoss, "quorum loss", 5),
    (Point::ConstrainedElection, "constrained election", 5),
    (Point::Chained, "chained", 3),
];

fn trial(scenario: Point, members: usize, can_relay: bool, seed: u64) -> Outcome<Availability> {
    let steady = Options::steady(seed, 0, 1);
    let options =
        Options { members, can_relay, clients: 0, watchers: 0, engine: Engine::Memory, drift: 0, ..steady };
    Ok(partition(options, scenario).map_err(|violation| format!("seed {seed}: {violation}"))?)
}

pub(super) fn run(pages: Pages<'_>, jobs: u64) -> Outcome {
    let mut data = String::from("scenario,relay,seed,downtime_ms,serving_members\n");
    let mut table = String::from(
        "| Scenario | Relay | Median downtime | Longest downtime | Members that serve in the end |\n|---|---|---|---|---|\n",
    );
    let mut series = ["without a relay", "with a relay"].map(|name| plot::Dots::new(name.to_owned()));
    let seconds = |time: u64| time as f64 / SECOND as f64;
    for (row, (scenario, name, members)) in SCENARIOS.into_iter().enumerate() {
        for (can_relay, relay) in [(false, "no"), (true, "yes")] {
            let results = map_in_parallel(&Vec::from_iter(0..TRIALS), jobs, |seed| {
                trial(scenario, members, can_relay, *seed)
            });
            let results = results.into_iter().collect::<Outcome<Vec<_>>>()?;
            for (seed, Availability { downtime, serving }) in results.iter().enumerate() {
                writeln!(data, "{name},{relay},{seed},{},{serving}", downtime / MS)?;
                series[usize::from(can_relay)].points.push((seconds(*downtime), row as f64));
            }
            let mut downtimes: Vec<u64> = results.iter().map(|result| result.downtime).collect();
            downtimes.sort_unstable();
            let [median, longest] = [50, 100].map(|percent| seconds(percentile(&downtimes, percent)));
            let serving = results.iter().map(|result| result.serving).sum::<usize>() as f64 / TRIALS as f64;
            writeln!(
                table,
                "| {name} | {relay} | {median:.2} s | {longest:.2} s | {serving:.1} of {members} |"
            )?;
        }
    }
    pages.write("data/partitions.csv", &data)?;
    let rows = SCENARIOS.map(|(_, name, _)| name.to_owned());
    pages.write("partitions.svg", &plot::dots(&rows, &series, "longest time without a write (s)")?)?;
    pages.write_table("partitions.md", "partitions", &table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_relay_ends_a_constrained_election() {
        let serving = [false, true]
            .map(|can_relay| trial(Point::ConstrainedElection, 5, can_relay, 1).unwrap().serving);
        assert_eq!(serving, [0, 4]);
    }
}
