//! The switch of a live migration, as a state machine without IO. `cairnctl migrate` and the
//! simulator drive it.
//!
//! The target numbers the attempts, and only its latest attempt can open it. An attempt fences the source
//! with its own alarm, copies the remaining data, checks the fence again and opens the target. The state
//! machine persists nothing: after a crash, the next command starts a new attempt.
//!
//! **Invariant:** a fence is lifted only if its attempt can never open the target. Either the target has
//! committed an abort or a later attempt, or the attempt's owner gives up before it has sent `Open`.

mod call;
mod expiry;

use std::collections::VecDeque;
use std::time::Duration;

pub use crate::api::Attempt;
use crate::api::{SourceAuth, SwitchOp};
use crate::time::Time;
use crate::types::MemberId;

pub use call::{Call, End, Failure, Reply, Unwatched};
pub use expiry::{LeaseReading, SourceLeases};

/// How long a call is retried after its first transient failure.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause that a driver makes after a transient failure.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The size that a lease or a v2 node adds to a command, in addition to its path and value.
const ITEM_BYTES: usize = 50;

/// The driver's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Make the call and pass its result to [`Switch::handle_result`].
    Call(Call),
    /// Stop.
    End(End),
}

#[derive(Clone, Debug)]
enum Phase {
    Status,
    Start,
    CheckAlarms,
    Fence,
    Revision,
    CatchUp,
    Compare,
    Read,
    Send,
    VerifyFence,
    VerifyRevision,
    Open,
    FindAttempt,
    Abort,
    FindFences,
    Unfence(Attempt),
    Ended(End),
}

/// One run of `migrate --switch` or `migrate --abort`.
#[derive(Debug)]
pub struct Switch {
    phase: Phase,
    token: u64,
    command_bytes_max: usize,
    /// The target's latest attempt until `Start` succeeds, then this command's attempt.
    attempt: Attempt,
    revision: i64,
    unsent: VecDeque<SwitchOp>,
    auth: Option<SourceAuth>,
    failing_since: Option<Time>,
    error: Option<String>,
}

impl Switch {
    /// Creates a switch. `token` is a random number that identifies the command.
    pub fn new(token: u64, command_bytes_max: usize) -> Self {
        Self {
            phase: Phase::Status,
            token,
            command_bytes_max,
            attempt: Attempt::NONE,
            revision: 0,
            unsent: VecDeque::new(),
            auth: None,
            failing_since: None,
            error: None,
        }
    }

    /// Creates a rollback of all attempts so far. It has no effect if the target is open.
    pub fn abort() -> Self {
        Self { phase: Phase::FindAttempt, ..Self::new(0, 0) }
    }

    /// Returns the failure that stopped the switch.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the next step, which stays the same until a result is handled.
    pub fn poll(&self) -> Next {
        let Self { attempt, token, revision, .. } = *self;
        Next::Call(match &self.phase {
            Phase::Status | Phase::FindAttempt => Call::Status,
            Phase::CheckAlarms | Phase::VerifyFence | Phase::FindFences => Call::Alarms,
            Phase::Start => Call::Apply(SwitchOp::Start { previous: attempt, token }),
            Phase::Fence => Call::Fence(attempt),
            Phase::Revision | Phase::VerifyRevision => Call::Revision,
            Phase::CatchUp => Call::CatchUp(revision),
            Phase::Compare => Call::Compare(revision),
            Phase::Read => Call::ReadUnwatched,
            Phase::Send => Call::Apply(self.unsent[0].clone()),
            Phase::Open => Call::Apply(SwitchOp::Open { attempt, revision, auth: self.auth.clone() }),
            Phase::Abort => Call::Apply(SwitchOp::Abort { attempt }),
            Phase::Unfence(fence) => Call::Unfence(*fence),
            Phase::Ended(end) => return Next::End(end.clone()),
        })
    }

    /// Takes the result of the call that [`Switch::poll`] returned.
    ///
    /// # Panics
    /// The reply does not belong to that call.
    pub fn handle_result(&mut self, now: Time, result: Result<Reply, Failure>) {
        let next = match result {
            Ok(reply) => self.advance(reply),
            Err(Failure::Transient(_)) if self.may_retry(now) => return,
            Err(Failure::Transient(error) | Failure::Permanent(error)) => Err(error),
        };
        self.failing_since = None;
        self.phase = next.unwrap_or_else(|error| self.give_up(error));
    }

    fn may_retry(&mut self, now: Time) -> bool {
        now.since(*self.failing_since.get_or_insert(now)) < RETRY_TIMEOUT
    }

    fn advance(&mut self, reply: Reply) -> Result<Phase, String> {
        Ok(match (&self.phase, reply) {
            (_, Reply::Status(status)) if status.open => Phase::Ended(End::Open(status)),
            (Phase::Status, Reply::Status(status)) => {
                self.attempt = status.attempt;
                Phase::Start
            }
            (Phase::Start, Reply::Status(status)) => {
                self.attempt = status.attempt;
                Phase::CheckAlarms
            }
            (Phase::CheckAlarms, Reply::Alarms(alarms)) => {
                self.attempt.check_alarms(&alarms)?;
                Phase::Fence
            }
            (Phase::Fence, Reply::Done) => Phase::Revision,
            (Phase::Revision, Reply::Revision(revision)) => {
                self.revision = revision;
                Phase::CatchUp
            }
            (Phase::CatchUp, Reply::Done) => Phase::Compare,
            (Phase::Compare, Reply::Done) => Phase::Read,
            (Phase::Read, Reply::Unwatched(unwatched)) => {
                self.queue(unwatched);
                Phase::Send
            }
            (Phase::Send, Reply::Status(_)) => {
                self.unsent.pop_front();
                if self.unsent.is_empty() { Phase::VerifyFence } else { Phase::Send }
            }
            (Phase::VerifyFence, Reply::Alarms(alarms)) if alarms.contains(&MemberId(self.attempt.0)) => {
                self.attempt.check_alarms(&alarms)?;
                Phase::VerifyRevision
            }
            (Phase::VerifyRevision, Reply::Revision(revision)) if revision == self.revision => Phase::Open,
            (Phase::VerifyFence | Phase::VerifyRevision, _) => {
                return Err("the source was unblocked during the switch".to_owned());
            }
            (Phase::FindAttempt, Reply::Status(status)) => {
                self.attempt = status.attempt;
                Phase::Abort
            }
            (Phase::Abort, Reply::Status(_)) | (Phase::Unfence(_), Reply::Done) => Phase::FindFences,
            (Phase::FindFences, Reply::Alarms(alarms)) => self.next_fence(&alarms),
            (phase, _) => unreachable!("the reply does not belong to the call of {phase:?}"),
        })
    }

    fn give_up(&mut self, error: String) -> Phase {
        let next = match self.phase {
            Phase::Abort => return Phase::Ended(End::Unconfirmed(error)),
            Phase::FindFences | Phase::Unfence(_) => return Phase::Ended(End::StillFenced(error)),
            Phase::Ended(_) => return self.phase.clone(),
            Phase::Status | Phase::FindAttempt | Phase::Start => Phase::Ended(End::NotStarted),
            Phase::Open => Phase::Abort,
            // `Open` was never sent, so the source can be released even if the target is lost.
            _ => Phase::FindFences,
        };
        self.error = Some(error);
        next
    }

    fn next_fence(&self, alarms: &[MemberId]) -> Phase {
        match alarms.iter().map(|id| Attempt(id.0)).find(|fence| fence.is_up_to(self.attempt)) {
            Some(fence) => Phase::Unfence(fence),
            None if alarms.is_empty() => Phase::Ended(End::RolledBack),
            None => Phase::Ended(End::BlockedByOther),
        }
    }

    fn queue(&mut self, Unwatched { leases, v2, auth }: Unwatched) {
        let Self { attempt, command_bytes_max, .. } = *self;
        self.auth = auth;
        let parts = split(leases, command_bytes_max, |_| 0);
        self.unsent.extend(parts.map(|leases| SwitchOp::Leases { attempt, leases }));
        if let Some((index, nodes)) = v2 {
            let parts = split(nodes, command_bytes_max, crate::v2::CopiedNode::bytes);
            self.unsent.extend(parts.map(|nodes| SwitchOp::V2 { attempt, index, nodes, now: 0 }));
        }
    }
}

/// Splits `items` into at least one part. Only a part with a single item can exceed `bytes_max`.
fn split<T>(items: Vec<T>, bytes_max: usize, bytes: fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let (mut parts, mut part, mut used) = (Vec::new(), Vec::new(), 0);
    for item in items {
        let size = bytes(&item) + ITEM_BYTES;
        if used > 0 && used + size > bytes_max {
            parts.push(std::mem::take(&mut part));
            used = 0;
        }
        used += size;
        part.push(item);
    }
    parts.into_iter().chain([part])
}
