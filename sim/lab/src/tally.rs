//! Counts what has happened in runs. A pass is worth only as much as its runs have shown to the program.

use std::collections::{BTreeMap, BTreeSet};

use crate::fault::Kind;
use crate::lab::Lab;
use crate::seconds;
use crate::step::{Method, Side};

/// A sentence names this many TTLs, counted from the longest.
const TTLS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Incident {
    Request,
    Response,
    /// A key was written or deleted.
    Write,
    Expiry,
    FailedComparison,
    CompactedWatch,
    /// A copy was started again.
    Restart,
    Election,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) incidents: BTreeMap<Incident, usize>,
    pub(crate) faults: BTreeMap<Kind, usize>,
    /// The requests and responses before SIGTERM.
    pub(crate) steps: BTreeMap<(Method, Side), u64>,
    pub(crate) ttls: BTreeSet<u64>,
    /// The TTLs of the leases that have expired.
    pub(crate) expired_ttls: BTreeSet<u64>,
    /// What the copies have needed, although it is not simulated.
    pub(crate) refusals: BTreeSet<String>,
}

impl Tally {
    pub(crate) fn count(&mut self, incident: Incident) {
        *self.incidents.entry(incident).or_default() += 1;
    }

    pub(crate) fn of(&self, incident: Incident) -> usize {
        self.incidents.get(&incident).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        add_counts(&mut self.incidents, &other.incidents);
        add_counts(&mut self.faults, &other.faults);
        add_counts(&mut self.steps, &other.steps);
        self.ttls.extend(&other.ttls);
        self.expired_ttls.extend(&other.expired_ttls);
        self.refusals.extend(other.refusals.iter().cloned());
    }

    /// Returns the lines that say what the runs had, and what they lacked.
    pub(crate) fn summary(&self, lab: &Lab) -> Vec<String> {
        let seen = [
            (Incident::Request, "request"),
            (Incident::Write, "write"),
            (Incident::Expiry, "expired lease"),
            (Incident::Restart, "restart"),
            (Incident::Election, "new leader"),
        ];
        let seen = seen.map(|(incident, noun)| counted(self.of(incident), noun));
        let mut lines = vec![format!("Seen: {}.", seen.join(", "))];
        let missing = self.missing(lab);
        if !missing.is_empty() {
            lines.push("Never seen, and therefore not tested:".to_owned());
            lines.extend(missing.iter().map(|line| format!("  {line}")));
        }
        lines
    }

    /// Leaves out what cannot happen to this program, such as an expiry without a lease.
    fn missing(&self, lab: &Lab) -> Vec<String> {
        let uses = |method| self.steps.contains_key(&(method, Side::Before));
        let incidents = [
            (Incident::Request, true, "a request of a copy to the cluster"),
            (Incident::Write, true, "a write to the store"),
            (Incident::FailedComparison, uses(Method::Txn), "a transaction with a false comparison"),
            (Incident::CompactedWatch, uses(Method::Watch), "a watch whose revision was compacted"),
            (Incident::Restart, true, "a restart of a copy"),
            (Incident::Election, lab.options.members > 1, "a new leader of the cluster"),
        ];
        let unexpired: BTreeSet<u64> = self.ttls.difference(&self.expired_ttls).copied().collect();
        let mut missing = Vec::new();
        if !unexpired.is_empty() {
            missing.push(format!("the expiry of a lease with a TTL of {}", list_ttls(&unexpired)));
        }
        for (incident, is_possible, text) in incidents {
            if is_possible && self.of(incident) == 0 {
                missing.push(text.to_owned());
            }
        }
        missing
    }
}

pub(crate) fn list_ttls(ttls: &BTreeSet<u64>) -> String {
    let longest = ttls.iter().skip(ttls.len().saturating_sub(TTLS_MAX));
    longest.map(|ttl| format!("{} s", seconds::short(*ttl))).collect::<Vec<_>>().join(" or ")
}

fn add_counts<K: Ord + Copy, V: Copy + Default + std::ops::AddAssign>(
    sum: &mut BTreeMap<K, V>,
    more: &BTreeMap<K, V>,
) {
    for (key, count) in more {
        *sum.entry(*key).or_default() += *count;
    }
}

pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
