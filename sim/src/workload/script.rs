//! Clients whose next request depends on the reply to the previous one.
//!
//! **Invariant:** a script that gets no reply makes no assumption about the outcome.

use std::fmt::Debug;

use cairn_checkers::append::Txn;
use cairn_checkers::lock::LockEvent;
use cairn_core::api::Request;

use super::Generator;
use super::identity::Identity;
use crate::history::Reply;

/// The events that scripts record for the checks at the end of a run.
#[derive(Clone, Debug, Default)]
pub struct ScriptHistory {
    /// Transactions that append to lists.
    pub appends: Vec<Txn>,
    /// The events of the lock.
    pub lock: Claims,
    /// The events of the election.
    pub election: Claims,
}

/// The events of a lock or an election, which has at most one holder at a time.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    events: Vec<LockEvent>,
    accepted: Vec<(i64, LockEvent)>,
}

impl Claims {
    /// Records a grant or a release.
    pub fn push(&mut self, event: LockEvent) {
        self.events.push(event);
    }

    /// Records an accepted write. Writes are ordered by `revision`, because their replies may arrive in any
    /// order.
    pub fn accept(&mut self, revision: i64, event: LockEvent) {
        self.accepted.push((revision, event));
    }

    /// Returns the grants and releases, followed by the writes in the order in which they took effect.
    pub fn in_order(&self) -> Vec<LockEvent> {
        let mut accepted = self.accepted.clone();
        accepted.sort_by_key(|(revision, _)| *revision);
        let accepted = accepted.into_iter().map(|(_, event)| event);
        self.events.iter().copied().chain(accepted).collect()
    }
}

/// The end of an operation as its client sees it.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'a> {
    /// The client's number.
    pub client: u64,
    /// The operation's number in the history.
    pub number: u64,
    /// When the request was sent.
    pub call: u64,
    /// When the operation ended.
    pub at: u64,
    /// The reply, or `None` if the outcome is unknown.
    pub reply: Option<&'a Reply>,
}

/// The behavior of one client.
pub trait Script: Debug {
    /// Returns the next request.
    fn next(&mut self, generator: &mut Generator<'_>) -> Request;

    /// Returns the identity for the request that [`Script::next`] has just returned. It matters only while
    /// authentication is enabled.
    fn identity(&self) -> Identity {
        Identity::Root
    }

    /// Handles the outcome of the last request.
    fn complete(&mut self, completion: Completion<'_>, history: &mut ScriptHistory);
}
