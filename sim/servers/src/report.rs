//! The result of a run.

use std::fmt;

use cairn_checkers::Violation;
use cairn_machine::world::Trace;
use cairn_sim::time::SECOND;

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
    /// How often service was demanded during a fault.
    pub audits: u64,
    pub(crate) pairs: Pairs,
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
