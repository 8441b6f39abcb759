//! Checks the scheduler of a process's reads against its own count of the jobs: the bounds of each lane, that no slot stays
//! unused, and that clients and their connections take turns.

use std::collections::{BTreeMap, BTreeSet};

use cairn_checkers::Violation;
use cairn_core::scheduler::{Budgets, Lane};

use crate::rule::Rule;

/// A client and one of its connections.
pub(crate) type Sender = (u64, u64);

/// The jobs of one process.
#[derive(Debug, Default)]
pub(crate) struct Turns(BTreeMap<Lane, Jobs>);

#[derive(Debug, Default)]
struct Jobs {
    clients: Queue,
    connections: BTreeMap<u64, Queue>,
    running: usize,
    computing: usize,
}

/// For each party with queued jobs: their number, and the parties that were served since its last turn.
#[derive(Debug, Default)]
struct Queue(BTreeMap<u64, (usize, BTreeSet<u64>)>);

impl Queue {
    fn add(&mut self, party: u64) {
        self.0.entry(party).or_default().0 += 1;
    }

    /// Records a party's turn. Returns another party that has waited since before its previous turn.
    fn serve(&mut self, party: u64) -> Option<u64> {
        let (count, _) = self.0.remove(&party).expect("a job starts after it was queued");
        let starved =
            self.0.iter_mut().find_map(|(other, (_, served))| (!served.insert(party)).then_some(*other));
        if count > 1 {
            self.0.insert(party, (count - 1, BTreeSet::new()));
        }
        starved
    }
}

impl Turns {
    pub(crate) fn record_queued(&mut self, lane: Lane, (client, connection): Sender) {
        let jobs = self.0.entry(lane).or_default();
        jobs.clients.add(client);
        jobs.connections.entry(client).or_default().add(connection);
    }

    /// Checks the start of a job, which either waits for the disk or computes until its end.
    pub(crate) fn check_start(
        &mut self,
        budgets: Budgets,
        lane: Lane,
        (client, connection): Sender,
        waits: bool,
    ) -> Result<(), Violation> {
        let jobs = self.0.entry(lane).or_default();
        if !jobs.has_slots(budgets, lane) {
            return Rule::Scheduling.fail(format!("a job starts beyond the budget of {lane:?}: {jobs:?}"));
        }
        jobs.running += 1;
        jobs.computing += usize::from(!waits);
        if let Some(other) = jobs.clients.serve(client) {
            return Rule::Scheduling
                .fail(format!("client {client} has two turns in {lane:?} while client {other} waits"));
        }
        match jobs.connections.entry(client).or_default().serve(connection) {
            Some(other) => Rule::Scheduling.fail(format!(
                "connection {connection} has two turns in {lane:?} while connection {other} waits"
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn record_end(&mut self, lane: Lane, has_waited: bool) {
        let jobs = self.0.entry(lane).or_default();
        jobs.running -= 1;
        jobs.computing -= usize::from(!has_waited);
    }

    /// Checks that each queued job waits for a slot of its own lane, whatever hangs in the other lanes.
    pub(crate) fn check_busy(&self, budgets: Budgets) -> Result<(), Violation> {
        match self.0.iter().find(|(lane, jobs)| !jobs.clients.0.is_empty() && jobs.has_slots(budgets, **lane))
        {
            Some((lane, jobs)) => {
                Rule::Scheduling.fail(format!("a job waits although {lane:?} has slots: {jobs:?}"))
            }
            None => Ok(()),
        }
    }
}

impl Jobs {
    fn has_slots(&self, budgets: Budgets, lane: Lane) -> bool {
        self.running < budgets.disk_slots(lane) && self.computing < budgets.cpu_slots
    }
}
