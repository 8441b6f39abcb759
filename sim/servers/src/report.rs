//! The result of a run.

use std::collections::BTreeMap;
use std::fmt;

use cairn_checkers::Violation;
use cairn_machine::world::Trace;
use cairn_sim::time::SECOND;

use crate::judge::Excuse;
use crate::pairs::Pairs;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The digest of all system calls.
    pub trace: Trace,
    /// The simulated nanoseconds.
    pub duration: u64,
    /// The number of successful requests.
    pub responses: u64,
    /// The numbers of audits.
    pub audits: Audits,
    /// Whether the run has ended with all checks, on a whole cluster without faults.
    pub has_final_checks: bool,
    pub(crate) excuses: BTreeMap<Excuse, u64>,
    pub(crate) pairs: Pairs,
}

/// The numbers of audits, by what they have demanded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Audits {
    /// These demanded service from a cluster without faults.
    pub calm: u64,
    /// These demanded service under the faults that they found.
    pub under_faults: u64,
    /// These first ended faults, until a majority was back.
    pub eased: u64,
    /// These demanded no service.
    pub empty: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, trace: Trace { hash, calls }, responses, .. } = self;
        write!(
            f,
            "seed {seed}: {} s, {responses} responses, {calls} calls, trace {hash:016x}: ",
            self.duration / SECOND
        )?;
        match &self.violation {
            Some(violation) => write!(f, "FAILED: {violation}"),
            None => write!(f, "ok"),
        }
    }
}
