//! The interface between a [`super::Switch`] and its driver: calls, their results, and the outcome.
//!
//! Invariant: every call is safe to repeat, and safe to deliver after any delay.

use super::Attempt;
use crate::api::{MigrationStatus, SourceAuth, SwitchOp};
use crate::types::{LeaseId, MemberId};
use crate::v2::CopiedNode;

/// A request to the source or the target. All reads are linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Reads the target's [`Reply::Status`].
    Status,
    /// Applies a command at the target, which returns [`Reply::Status`].
    Apply(SwitchOp),
    /// Reads the source's [`Reply::Alarms`].
    Alarms,
    /// Raises the attempt's CORRUPT alarm at the source.
    Fence(Attempt),
    /// Clears that alarm.
    Unfence(Attempt),
    /// Reads the source's [`Reply::Revision`].
    Revision,
    /// Copies changes until the target has this revision.
    CatchUp(i64),
    /// Compares `HashKV` at this revision. A difference is a [`Failure::Permanent`].
    Compare(i64),
    /// Reads the source's [`Reply::Unwatched`].
    ReadUnwatched,
}

/// The result of a successful [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The call returns no data.
    Done,
    /// The target's progress.
    Status(MigrationStatus),
    /// The member IDs of all CORRUPT alarms.
    Alarms(Vec<MemberId>),
    /// The current revision.
    Revision(i64),
    /// The state that a watch does not carry.
    Unwatched(Unwatched),
}

/// The parts of the source's state that a watch does not report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unwatched {
    /// Leases with their granted TTLs.
    pub leases: Vec<(LeaseId, i64)>,
    /// The v2 index and nodes, each node after its directory.
    pub v2: Option<(u64, Vec<CopiedNode>)>,
    /// Users and roles.
    pub auth: Option<SourceAuth>,
}

/// Why a call failed. The call may still take effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A retry may succeed.
    Transient(String),
    /// The request was refused, or the user interrupted the command.
    Permanent(String),
}

/// How a switch ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The target is open, by this command or another one.
    Open(MigrationStatus),
    /// The command did not touch the source.
    NotStarted,
    /// The target is closed and the source has no CORRUPT alarm.
    RolledBack,
    /// The command's fence is lifted, but the source has another CORRUPT alarm.
    BlockedByOther,
    /// The attempt cannot open the target, but lifting its fence failed for this reason.
    StillFenced(String),
    /// The target may be open, so the fence stays. The abort failed for this reason.
    Unconfirmed(String),
}
