//! Simulates tenants who share a cluster, and an operator who limits and reverts their prefixes, while members restart, are cut
//! off and receive snapshots.
//!
//! `load` draws the requests. `ledger` checks each committed entry against the model, and `clients` checks what the clients see.

mod clients;
mod ledger;
mod load;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_checkers::Violation;
use cairn_core::api::{PrefixOp, PrefixRequest, Request};
use cairn_core::feature::Feature;
use cairn_core::node::{Config, NodeEvent};
use cairn_core::rng::Rng;
use cairn_core::testing::{Task, TestCluster};

use self::clients::Clients;
use self::ledger::Ledger;
use self::load::Load;
use crate::planted::{self, Bug};
use crate::random::pick;
use crate::rule::Rule;

const STEP: Duration = Duration::from_millis(20);
const STEPS_WITH_FAULTS: usize = 600;
/// This time outlasts an election, a lost count and the timeout of every request.
const RECOVERY: Duration = Duration::from_secs(12);

/// The notable situations of a run.
type Reached = BTreeSet<&'static str>;

struct Run {
    rng: Rng,
    cluster: TestCluster,
    load: Load,
    ledger: Ledger,
    clients: Clients,
    reached: Reached,
    is_verbose: bool,
}

/// Runs one seed, and returns the notable situations that it reached.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, bug: Option<Bug>, verbose: bool) -> Result<Reached, Violation> {
    planted::plant(bug);
    let mut rng = Rng::derive(seed, &[0x7465_6e61]);
    let cluster = TestCluster::new(3, configure);
    let (load, ledger) = (Load::new(&mut rng), Ledger::new(&cluster.membership));
    let mut run = Run {
        rng,
        cluster,
        load,
        ledger,
        clients: Clients::default(),
        reached: Reached::new(),
        is_verbose: verbose,
    };
    match run.with_faults().and_then(|()| run.recover()) {
        Ok(()) => Ok(run.reached),
        Err(problem) => Rule::History.fail(format!("{problem} at {:?}", run.cluster.now)),
    }
}

fn configure(config: &mut Config) {
    config.common_features.insert(Feature::Prefixes);
    (config.heartbeat, config.election_ticks) = (Duration::from_millis(100), 4);
    (config.snapshot_count, config.catchup_entries) = (20, 5);
    config.log_shared_bytes_max = 5_000;
    (config.flush_entries_max, config.apply_rows_max, config.inline_rows_max) = (15, 3, 5);
}

impl Run {
    fn with_faults(&mut self) -> Result<(), String> {
        for _ in 0..STEPS_WITH_FAULTS {
            self.inject_fault();
            if self.rng.chance(1, 30) {
                let at = pick(&mut self.rng, &self.cluster.ids());
                self.clients.watch(&mut self.cluster, at, load::watcher(&mut self.rng));
            }
            // The requests of one step meet in the log, and none of their members has applied the others.
            for _ in 0..self.rng.below(4) {
                let request = self.load.draw(&mut self.rng, &self.ledger.model);
                self.submit(request);
            }
            self.step()?;
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        let member = pick(&mut self.rng, &self.cluster.ids());
        match self.rng.below(200) {
            0 => {
                self.cluster.restart(member);
                self.clients.forget(member);
            }
            1 | 2 => self.cluster.faults.isolated = [member].into(),
            3..=5 => self.cluster.faults.isolated.clear(),
            6 => self.cluster.stall(member, Task::Background),
            7..=30 => self.cluster.resume(member),
            _ => {}
        }
    }

    fn recover(&mut self) -> Result<(), String> {
        self.cluster.faults.isolated.clear();
        self.cluster.ids().into_iter().for_each(|member| self.cluster.resume(member));
        for _ in 0..RECOVERY.div_duration_f32(STEP) as usize {
            for prefix in Vec::from_iter(self.ledger.model.prefixes.holds.keys().cloned()) {
                self.submit(Request::Prefix(PrefixRequest::Change(PrefixOp::Release { prefix, id: None })));
            }
            self.step()?;
        }
        if self.cluster.events.iter().any(|(_, event)| matches!(event, NodeEvent::SnapshotInstalled { .. })) {
            self.reached.insert("snapshot");
        }
        self.ledger.check_end(&self.cluster)?;
        self.clients.check_end(&self.ledger)
    }

    fn submit(&mut self, request: Request) {
        let at = pick(&mut self.rng, &self.cluster.ids());
        if self.is_verbose {
            println!("{:?} {at:x} {:.200}", self.cluster.now, format!("{request:?}"));
        }
        self.clients.submit(&mut self.cluster, at, request);
    }

    fn step(&mut self) -> Result<(), String> {
        self.cluster.step(STEP);
        self.ledger.follow(&self.cluster, &mut self.reached)?;
        self.clients.collect(&mut self.cluster, &self.ledger, &mut self.reached)
    }
}
