//! etcd's client-side election. Candidates claim a key as they would for a lock, and the leader writes
//! proclamations while it leads.

use cairn_core::api::Request;

use super::Generator;
use super::lock::Claim;
use super::script::{Completion, Script, ScriptHistory};

/// The number of proclamations after which a leader resigns.
const PROCLAMATIONS: u64 = 8;

/// A candidate in the election.
#[derive(Clone, Debug, Default)]
pub struct Election(Claim);

impl Script for Election {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        self.0.next("election", generator)
    }

    fn complete(&mut self, completion: Completion<'_>, history: &mut ScriptHistory) {
        self.0.complete(completion, PROCLAMATIONS, &mut history.election);
    }
}
