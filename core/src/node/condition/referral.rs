//! The requests that a member refers to the other members, instead of refusing them or keeping them waiting.

use crate::api::{AlarmAction, AuthRequest, Request, V2Request};
use crate::error::Error;
use crate::mvcc;

/// Which requests a member cannot serve for the moment. Each answer includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refer {
    /// The member is healthy.
    Nothing,
    /// The member may still serve. It passes requests on, and refers none.
    PassOnly,
    /// The member refers every request that needs a quorum, such as a write, a linearizable read or a watch.
    Quorum,
    /// The member also refers the reads of its local state.
    Everything,
}

/// A member's decision that other members serve its clients better. The driver passes their requests on to a peer, and
/// refers them only if no peer accepts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Referral {
    /// The requests that the member refers.
    pub refer: Refer,
    /// The name of the mode that is the cause.
    pub mode: &'static str,
    /// Whether a member of etcd exits in this mode: its disk is full or damaged, or it has been removed. No client waits
    /// for such a member of etcd, so the referral applies to all clients.
    pub stops_etcd: bool,
}

impl Referral {
    /// The decision of a member whose peers seem to be down. A firewall that rejects connections looks the same.
    pub const NO_QUORUM: Self = Self { refer: Refer::Quorum, mode: "no_quorum", stops_etcd: false };
    /// The decision of a learner that does not know a client's token yet.
    pub const LEARNER: Self = Self { refer: Refer::Quorum, mode: "learner", stops_etcd: false };

    /// Returns whether the member takes the fault to be its own, rather than the cluster's.
    pub fn is_own_fault(self) -> bool {
        self != Self::NO_QUORUM
    }

    /// Returns the error of a referred request.
    pub fn error(self) -> Error {
        Error::Referred(self.mode.to_owned())
    }
}

/// What a request needs from its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The list of alarms, which would call a sick member healthy.
    Alarms,
    /// A command, or a change of the membership.
    Write,
    /// A current state.
    Read,
    /// A response of the leader.
    Renewal,
    /// The local state, however old.
    LocalRead,
    /// The member's own status, which no peer can give.
    Status,
}

impl Need {
    /// Returns the need of a request, or `None` for a request that is meant for this very member.
    pub fn of(request: &Request) -> Option<Self> {
        let read = |is_local| if is_local { Self::LocalRead } else { Self::Read };
        Some(match request {
            Request::Range(range) if range.serializable => Self::LocalRead,
            Request::Txn(txn) if mvcc::is_read_only(txn) => read(mvcc::is_serializable(txn)),
            Request::MemberList { linearizable } => read(!linearizable),
            Request::V2(V2Request::Get { quorum, .. }) => read(!quorum),
            Request::Alarm(alarm) if alarm.action == AlarmAction::Get => Self::Alarms,
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::Compact { .. }
            | Request::LeaseGrant { .. }
            | Request::LeaseRevoke { .. }
            | Request::Alarm(_)
            | Request::EnableFeature(_)
            | Request::Downgrade { .. }
            | Request::Auth(AuthRequest::Change(_))
            | Request::V2(V2Request::Change(_))
            | Request::MemberAdd { .. }
            | Request::MemberRemove { .. }
            | Request::MemberUpdate { .. }
            | Request::MemberPromote { .. } => Self::Write,
            Request::Range(_) | Request::Auth(_) | Request::V2(V2Request::Wait(_)) => Self::Read,
            Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } => Self::Renewal,
            Request::LeaseLeases | Request::V2(V2Request::Find(_)) => Self::LocalRead,
            Request::Status | Request::V2(V2Request::Stats) => Self::Status,
            Request::HashKv { .. }
            | Request::Hash
            | Request::Snapshot
            | Request::Defragment
            | Request::MoveLeader { .. }
            | Request::Migrate(_)
            | Request::Prefix(_) => return None,
        })
    }

    /// Returns whether the request may be passed on or referred even after the node has received it.
    pub fn is_repeatable(self) -> bool {
        self != Self::Write
    }
}
