//! The result of a run.

use std::fmt;

use cairn_checkers::recording::Clocks;
use cairn_checkers::{History, Verdict, Verdicts, Violation, lease};

use super::Simulation;
use crate::coverage::Coverage;
use crate::rule::Rule;
use crate::search::Moment;
use crate::world::Stats;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The run's seed.
    pub seed: u64,
    /// The trace hash. Two runs with the same hash behaved identically.
    pub hash: u64,
    /// The simulated time, in nanoseconds.
    pub simulated: u64,
    /// The store's last revision.
    pub revision: i64,
    /// The run's counters.
    pub stats: Stats,
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
    /// The faults and states that the run reached.
    pub coverage: Coverage,
    /// The moments with new pairs, if the run was observed.
    pub moments: Vec<Moment>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.simulated as f64 / 1e9;
        write!(f, "seed {} hash {:016x} simulated {seconds:.1} s ", self.seed, self.hash)?;
        write!(f, "revision {} {:?}", self.revision, self.stats)
    }
}

/// Returns the report of a finished run, and adds the verdicts to its recording.
pub(super) fn finish(sim: Simulation) -> Report {
    sim.world.trace.record(|recorded| {
        recorded.verdicts = verdicts(&sim);
        complete_history(&sim, &mut recorded.history);
    });
    let Simulation { world, cluster, checks, observer, .. } = sim;
    let mut coverage = world.coverage;
    for member in cluster.members.values() {
        coverage.merge(&member.disk.coverage());
    }
    Report {
        seed: world.options.seed,
        hash: world.trace.hash(),
        simulated: world.now,
        revision: checks.model.revision,
        stats: Stats { elections: checks.raft.elections(), ..world.stats },
        violation: world.violation,
        coverage,

        moments: observer.unwrap_or_default().moments,
    }
}

/// Adds what the checkers need besides the operations.
fn complete_history(sim: &Simulation, history: &mut History) {
    let scripts = &sim.clients.script_history;
    history.changes = Some(sim.checks.model.replay.changes().to_vec());
    history.appends.clone_from(&scripts.appends);
    history.locks.insert("lock".to_owned(), scripts.lock.in_order());
    history.locks.insert("election".to_owned(), scripts.election.in_order());
    history.clocks = Clocks { drift: sim.world.options.drift, stepped: sim.checks.leases.stepped };
}

/// Returns the verdicts of the checks after each step, followed by the verdicts on the whole history.
pub(super) fn verdicts(sim: &Simulation) -> Vec<Verdict> {
    let entries = sim.checks.raft.commit_index();
    let rows = [
        (Rule::ElectionSafety.name(), sim.checks.raft.elections(), "leaders"),
        (Rule::StateMachineSafety.name(), entries.0, "log entries"),
        (Rule::AppliedState.name(), entries.0, "log entries"),
        (Rule::Linearizability.name(), sim.checks.responses_checked(), "responses, on arrival"),
        ("watch", sim.watchers.events, "events"),
        (lease::RULE, sim.checks.leases.count() as u64, "leases"),
        (Rule::Liveness.name(), sim.cluster.members.len() as u64, "members"),
    ];
    // A violation in the whole history already has its own verdict.
    let history = &sim.history_verdicts.0;
    let mut violation = sim.world.violation.as_ref().filter(|_| history.iter().all(|verdict| verdict.holds));
    let mut verdicts = Verdicts::default();
    for (name, checked, unit) in rows {
        // The row "watch" covers all rules of the watch checker, such as "watch ordered".
        match violation.take_if(|violation| violation.rule.starts_with(name)) {
            Some(_) => verdicts.fails(name, unit),
            None => verdicts.holds(name, checked, unit),
        }
    }
    if let Some(violation) = violation {
        verdicts.fails(&violation.rule, "");
    }
    verdicts.0.extend(history.iter().cloned());
    verdicts.0
}
