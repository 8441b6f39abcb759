//! What the checks after each step have judged, for the report of a run. Decides nothing.

use cairn_checkers::{Verdict, Verdicts};

use crate::cli::planted::finder;
use crate::simulation::Cluster;

/// An answer is judged when it comes, and again with the whole history.
const EACH_ANSWER: &str = "linearizability, as answers come";

impl Cluster {
    /// The verdicts of the checks after each step, then those of the whole history.
    pub(crate) fn all_verdicts(&self) -> Vec<Verdict> {
        let entries = self.committed.last();
        let steps = [
            ("election safety", self.election.elections() as u64, "leaders"),
            ("state machine safety", entries, "log entries"),
            ("equal applies", entries, "log entries"),
            (EACH_ANSWER, self.linearizability.checked, "answers"),
            ("watch", self.watched, "events"),
            ("lease", self.granted.len() as u64, "leases"),
            ("liveness", self.members.len() as u64, "members"),
        ];
        // What the whole history contradicts was found by its own checkers.
        let is_from_history = self.verdicts.0.iter().any(|verdict| !verdict.holds);
        let found = self.violation.as_deref().filter(|_| !is_from_history).map(finder);
        let found = found.map(|name| if name == "linearizability" { EACH_ANSWER } else { name });
        let mut all = Verdicts::default();
        for (name, judged, what) in steps {
            match found == Some(name) {
                true => all.fails(name, what),
                false => all.holds(name, judged, what),
            }
        }
        if let Some(other) = found.filter(|found| steps.iter().all(|(name, ..)| name != found)) {
            all.fails(other, "");
        }
        all.0.extend(self.verdicts.0.iter().cloned());
        all.0
    }
}
